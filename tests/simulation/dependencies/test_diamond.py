"""Dependent schedules never start early, and do each date once."""

import os

import pytest

from anvilmq_broker.domain.schedules import decision, facts, inputs
from anvilmq_broker.engine import inproc
from anvilmq_broker.engine.timers.scheduler import Scheduler
from anvilmq_broker.store.rows import tick_inputs
from tests.simulation.dependencies import ledger
from tests.simulation.dependencies.diamond import Diamond
from tests.support import databases
from tests.support.rules import rule

pytestmark = rule("6.23")

SEEDS = int(os.environ.get("ANVILMQ_TEST_DIAMONDS", "12"))


@pytest.fixture(autouse=True)
def settle_quickly(monkeypatch):
    monkeypatch.setattr(inproc, "_IDLE_ITERATIONS", 2)  # No other task needs a turn.


async def live(seed):
    with databases.temporary("memory") as connect:
        diamond = Diamond(seed, connect)
        await diamond.live()
    return diamond


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_no_run_is_early_repeated_or_lost(seed):
    diamond = await live(seed)
    assert list(ledger.violations(diamond)) == [], diamond.story


def match_daily_ticks_by_time(monkeypatch):
    monkeypatch.setattr(inputs, "compares_dates", lambda *_: False)


def count_a_failure_as_done(monkeypatch):
    monkeypatch.setattr(tick_inputs, "_is_done", lambda record: not record.open_runs)


def wake_no_dependent(monkeypatch):
    monkeypatch.setattr(Scheduler, "wake_dependents", lambda *_: None)


def repair_completed_ticks(monkeypatch):
    responses = (decision.Verb.SKIP, *[decision.Verb.IGNORE] * 3)
    monkeypatch.setitem(decision._TABLE, facts.Kind.DONE, responses)


@pytest.mark.parametrize(
    ("plant", "statement"),
    [
        (match_daily_ticks_by_time, "early"),
        (count_a_failure_as_done, "early"),
        (wake_no_dependent, "lost"),
        (repair_completed_ticks, "repeated"),
    ],
)
async def test_planted_fault_breaks_a_statement(monkeypatch, plant, statement):
    plant(monkeypatch)
    for seed in range(0, 24, 2):
        if statement in [violation[0] for violation in ledger.violations(await live(seed))]:
            return
    pytest.fail(f"no history broke {statement!r}")
