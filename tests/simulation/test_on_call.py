"""Runs the first histories of a person on call, and checks that they find planted faults."""

from collections import Counter

import pytest

from tests.simulation.on_call import history, planted, sequences
from tests.simulation.on_call.ledger import Statement
from tests.simulation.on_call.scenario import generate
from tests.support import databases

FIRST_SEEDS = range(40)
SINGLE_ACTIONS = range(sequences.count(1))


async def play(scenario, database="memory"):
    """Return a history, for which every statement must hold."""
    played = await history.run(scenario, database)
    assert not played.ledger.broken, "\n".join(played.ledger.trace)
    return played


async def run(seeds, database="memory"):
    """Return the counts of the commands that went ahead."""
    counts = Counter()
    for seed in seeds:
        try:
            played = await play(generate(seed), database)
        except AssertionError as error:
            arguments = f"--first {seed} --seeds 1 --explain"
            error.add_note(f"Run `python -m tests.simulation.on_call {arguments}` to shrink it.")
            raise
        counts += played.person.counts
    return counts


async def test_each_period_completes_once_and_forbid_prevents_overlaps():
    counts = await run(FIRST_SEEDS)
    # A person who did nothing would never repeat anything.
    assert counts.keys() >= {"repair", "mark_done", "retry_by_filter", "backfill", "run_now"}


@pytest.mark.parametrize("number", SINGLE_ACTIONS)
async def test_each_single_action_repeats_and_drops_nothing(number):
    await play(sequences.numbered(number))


def test_sequences_are_numbered_without_duplicates():
    scenarios = {repr(sequences.numbered(number)) for number in range(sequences.count(2))}
    assert len(scenarios) == 4 * (9 + 10 * 9 + 1)


async def test_histories_pass_on_a_persistent_database():
    assert await run(range(40, 43), databases.SELECTED[-1])


@pytest.mark.parametrize(
    ("plant", "seed", "statement"),
    [
        (planted.ignore_started_runs_under_forbid, 2, Statement.NO_OVERLAP),
        (planted.repair_out_of_turn, 18, Statement.NO_OVERLAP),
        (planted.repair_from_start, 0, Statement.ONCE),
        (planted.retry_completed_ticks, 37, Statement.ONCE),
        (planted.ignore_manual_runs, 37, Statement.ONCE),
        (planted.leave_out_failed_ticks, 2, Statement.COMPLETE),
        (planted.skip_ticks_after_a_repair, 0, Statement.CONTINUES),
        (planted.swallow_failures_of_saved_steps, 7, Statement.TRUE_HISTORY),
        (planted.lose_results_of_children, 4, Statement.OWN_INPUTS),
    ],
)
async def test_first_seeds_find_a_planted_fault(monkeypatch, plant, seed, statement):
    assert seed in FIRST_SEEDS
    plant(monkeypatch)
    played = await history.run(generate(seed))
    assert statement in played.ledger.broken
