"""Migration 45 converts the rows that depended on the earlier rules for schedules."""

import json

import pytest

from anvilmq_broker.domain.messages.repairs import Inclusion
from anvilmq_broker.domain.state import CatchUp, Concurrency
from anvilmq_broker.store.db.conversions import m0045_tick_identity
from tests.unit.conformance.schedules.billing import NOT_RUN, at

IN_TURN = {"catch_up": CatchUp.ALL, "concurrency_policy": Concurrency.FORBID}
_EARLIER_LAYOUT = (
    "ALTER TABLE schedulers ADD COLUMN backlog text",
    "ALTER TABLE manual_runs ADD COLUMN link integer NOT NULL DEFAULT 3",
    "CREATE INDEX ticks_uncounted ON ticks (scheduler_id, tick_ms)",
)


def upgrade(billing, *statements):
    """Give the rows their earlier form with some statements, convert them, and restart."""
    database = billing.store.store.database
    database.begin()
    for statement in (*_EARLIER_LAYOUT, *statements):
        database.execute(statement)
    m0045_tick_identity.convert(database)
    database.commit()
    billing.schedules.down(0)


def daily_counts(billing):
    days = reversed(billing.history(day_count=10).days)
    return [(day.unfinished, day.completed, day.failed, day.skipped) for day in days]


def test_date_that_has_run_does_not_fire_again_at_its_new_hour(nightly):
    nightly.live_until(at(2, 9))
    nightly.edit("0 22 * * *")
    upgrade(nightly, f"UPDATE schedulers SET next_tick = {at(2, 22)}, anchor_ms = {at(2, 9)}")
    nightly.live_until(at(2, 23))
    nightly.live_until(at(3, 23))
    assert nightly.invoiced == [2, 3]


def test_date_that_has_not_run_fires_at_its_new_hour(nightly):
    nightly.edit("0 22 * * *")
    upgrade(nightly)
    nightly.live_until(at(2, 23))
    assert nightly.invoiced == [2]


@pytest.mark.parametrize(("link", "invoiced"), [(2, [2, 3, 4]), (3, [2, 3, 3, 4])])
def test_waiting_tick_is_skipped_only_if_a_manual_run_had_matched_it(nightly, link, invoiced):
    nightly.edit(**IN_TURN)
    nightly.miss_until(at(4, 9))
    nightly.run_template(run_time_ms=at(3, 2))
    upgrade(nightly, f"UPDATE manual_runs SET link = {link}, tick_ms = {at(3, 2)}")
    for minute in range(1, 4):
        nightly.live_until(at(4, 9, minute))
    nightly.repair(include=NOT_RUN)
    assert nightly.invoiced == invoiced
    assert daily_counts(nightly)[1] == ((0, 0, 0, 1) if link == 2 else (0, 1, 0, 0))


def test_backlog_becomes_the_waiting_list(nightly):
    nightly.edit(**IN_TURN)
    nightly.store.clock.advance(at(4, 9) - nightly.store.now_ms)
    backlog = {"ticks": [at(2, 2), at(3, 2), at(4, 2)], "planned_until_ms": at(4, 9)}
    upgrade(nightly, f"UPDATE schedulers SET backlog = '{json.dumps(backlog)}'")
    assert daily_counts(nightly) == [(1, 0, 0, 0)] * 3
    for minute in range(1, 4):
        nightly.live_until(at(4, 9, minute))
    nightly.live_until(at(5, 9))
    assert nightly.invoiced == [2, 3, 4, 5]


def test_record_without_a_date_is_counted_and_repaired(billing):
    upgrade(billing, "UPDATE ticks SET day = NULL", "DELETE FROM tick_days")
    assert daily_counts(billing) == [(0, 0, 1, 0)]
    billing.repair(include=(Inclusion.MISSED,))
    assert daily_counts(billing) == [(0, 1, 0, 0)]


def test_ticks_of_a_damaged_backlog_are_caught_up(nightly):
    nightly.edit(**IN_TURN)
    nightly.store.clock.advance(at(4, 9) - nightly.store.now_ms)
    upgrade(nightly, "UPDATE schedulers SET backlog = 'damaged'")
    for minute in range(1, 4):
        nightly.live_until(at(4, 9, minute))
    assert nightly.invoiced == [2, 3, 4]
