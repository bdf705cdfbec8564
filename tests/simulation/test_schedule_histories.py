"""Runs the first histories of a scheduler, and checks that its ledger finds planted faults."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.schedules import tick_records
from anvilmq_broker.store.handlers.schedulers import repair_plans
from anvilmq_broker.store.handlers.ticks import tick_outcomes
from anvilmq_broker.store.rows.tick_rows import TickWriter
from tests.simulation import schedules
from tests.support import databases
from tests.support.rules import rule

pytestmark = rule("6.15")

_ENDED = tick_records.ended


async def run(seeds, database="memory"):
    calls = []
    for seed in seeds:
        try:
            await schedules.run(seed, database, calls)
        except AssertionError as error:
            error.add_note(
                f'Run `make simulation ARGS="--schedules --first {seed} --seeds 1 --calls"` to see it.'
            )
            raise
    return {name for name, _, _ in calls}


@pytest.mark.thorough
async def test_records_agree_with_the_ledger_through_every_operation():
    assert await run(range(20)) >= schedules.WEIGHTS.keys()


async def test_records_agree_with_the_ledger_on_a_persistent_database():
    assert await run(range(20, 23), databases.SELECTED[-1])


def _let_a_cancellation_replace_a_completion(record, *args, **kwargs):
    ended = _ENDED(replace(record, outcome=0), *args, **kwargs)
    return replace(ended, outcome=ended.outcome or record.outcome)


def _do_nothing(*_):
    return None


@pytest.mark.parametrize(
    ("target", "name", "fault", "message"),
    [
        (
            tick_records,
            "ended",
            _let_a_cancellation_replace_a_completion,
            "is cancelled, but the ledger",
        ),
        (tick_records, "dropped", _do_nothing, "is absent, but the ledger"),
        (tick_outcomes, "record_removals", _do_nothing, "is unfinished, but the ledger"),
        (tick_outcomes, "after_restore", _do_nothing, "has restored=False, but the ledger"),
        (TickWriter, "_count", _do_nothing, "the daily counts are"),
        (repair_plans, "_INCLUSIONS", {}, "the ledger selects"),
    ],
)
async def test_ledger_finds_a_planted_fault(monkeypatch, target, name, fault, message):
    monkeypatch.setattr(target, name, fault)
    with pytest.raises(AssertionError, match=message):
        await run(range(200))
