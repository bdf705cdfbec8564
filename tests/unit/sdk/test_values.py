"""Rules of the broker that are checked without one."""

from collections.abc import Callable

import pytest

from anvilmq import _values
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.errors import Rejected

NAMES = ["a", "", "a b", "_a.b:c-d", ".a", "-a", "a\n", "ä", "a" * 128, "a" * 129, "ä" * 64, "ä" * 65, "\x7f", "\x85"]


@pytest.mark.parametrize("name", [*NAMES, "\u2028"], ids=ascii)
def test_queues_and_jobs_may_be_called_as_the_broker_has_it(name: str) -> None:
    assert _values.is_queue_name(name) == is_taken(validate.queue, name)
    assert _values.is_job_name(name) == is_taken(validate.name, name)


def is_taken(check: Callable[[str], object], name: str) -> bool:
    """Whether the broker's check lets it pass."""
    try:
        check(name)
    except Rejected:
        return False
    return True
