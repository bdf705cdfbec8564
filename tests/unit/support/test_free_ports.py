"""Port reservations for tests that start servers."""

import random

from tests.support.broker_process import free_ports


def test_reserved_port_is_not_returned_again_while_nothing_listens_on_it():
    state = random.getstate()
    first = free_ports(2)
    random.setstate(state)
    assert set(first).isdisjoint(free_ports(2))
