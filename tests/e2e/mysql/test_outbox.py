"""Outbox behaviour that needs concurrent transactions. `make thorough PART=extras` also runs the
unit tests on MySQL.
"""

import pytest

from tests.unit.sdk import outbox_app
from tests.unit.sdk.outbox_app import commit, outbox, payloads, ship

pytestmark = pytest.mark.thorough

anvil, engine, mysql_url, relay = (
    outbox_app.anvil,
    outbox_app.engine,
    outbox_app.mysql_url,
    outbox_app.relay,
)


def test_open_transaction_neither_blocks_the_relay_nor_loses_its_row(engine, relay):
    with engine.begin() as connection:
        connection.execute(outbox.insert(ship, 0))
        commit(engine, *(outbox.insert(ship, number) for number in range(1, 50)))
        assert relay.flush() == 49
    assert (relay.flush(), payloads(ship)) == (1, [*range(1, 50), 0])
