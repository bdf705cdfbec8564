"""Runs the first pairs of histories with and without waiting.
`make simulation ARGS="--pairs --seeds 1000"` runs more.
"""

from collections import Counter

import pytest

from anvilmq_broker.store.handlers.maintenance import kept_jobs
from anvilmq_broker.store.handlers.retries import missing_records
from tests.simulation import waiting
from tests.support import databases
from tests.support.rules import rule

PAIRS = 20


def run(seeds, database="memory"):
    counts = Counter()
    for seed in seeds:
        try:
            counts += waiting.run_pair(seed, database)
        except AssertionError as error:
            error.add_note(
                f'Run `make simulation ARGS="--pairs --first {seed} --seeds 1"` to repeat it.'
            )
            raise
    return counts


@pytest.mark.thorough
@rule("1.12")
def test_waiting_changes_nothing():
    assert run(range(PAIRS)).keys() >= {
        "approve",
        "reject",
        "flow",
        "step",
        "done",
        "filter",
        "refused",
    }


@pytest.mark.thorough
def test_waiting_changes_nothing_on_a_persistent_database():
    assert run(range(2), databases.SELECTED[-1])


def differences(likely_seed):
    """Yield what each failing pair reports. Starting with a known failing seed only saves time."""
    for seed in (*range(likely_seed, 400), *range(likely_seed)):
        try:
            waiting.run_pair(seed)
        except AssertionError as error:
            yield str(error)


def test_pairs_find_a_run_that_loses_its_items_before_an_approval(monkeypatch):
    monkeypatch.setattr(kept_jobs, "keep", lambda _tx, _expiries: set())
    assert any(text.startswith("after a wait, Action(kind='approve'") for text in differences(2))


def test_pairs_find_a_retry_of_one_item_that_repeats_its_loop(monkeypatch):
    monkeypatch.setattr(missing_records, "check", lambda *_, **__: [])
    assert any(text.startswith("after a wait, Action(kind='step'") for text in differences(3))
