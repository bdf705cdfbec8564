"""In a group with one place, effects never overlap and never go backwards.

The exceptions are a worker that is frozen or cut off for longer than its lease, and a person who
forces a retry or a cancellation. Set ANVILMQ_TEST_HISTORIES to change the number of histories.
"""

import os

import pytest

from tests.e2e.node.group_order import ledger
from tests.e2e.node.group_order.history import History
from tests.e2e.node.group_order.ledger import Entry
from tests.support.rules import rule

FIRST_SEED = int(os.environ.get("ANVILMQ_TEST_SEED", "0"))
HISTORIES = int(os.environ.get("ANVILMQ_TEST_HISTORIES", "1"))


@rule("3.1")
@rule("3.6")
@rule("3.9")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + HISTORIES))
def test_effects_never_overlap_and_never_go_backwards(tmp_path, seed):
    with History(tmp_path, seed) as history:
        entries = history.run()
    groups = sorted({entry.group for entry in entries})
    print(
        f"{len(entries) // 2} effects of {len({one.position for one in entries})} jobs in {groups}"
    )
    assert ledger.violations(entries) == []
    assert {group.partition("-")[0] for group in groups} == {"node", "python"}


@pytest.mark.parametrize(
    ("effects", "expected"),
    [
        ("1 x begin, 1 x end, 1 y begin, 1 y end, 2 z begin, 2 z end", []),
        ("1 x begin, 1 y begin, 1 y end", []),
        ("1 x begin, 1 y begin, 1 y end, 1 x end", ["a: job 1 ran beside job 1"]),
        ("2 x begin, 2 x end, 1 y begin, 1 y end", ["a: job 1 ran after job 2"]),
    ],
    ids=["repeat", "killed worker", "overlap", "backwards"],
)
def test_ledger_reports_only_overlaps_and_steps_backwards(effects, expected):
    lines = (line.split() for line in effects.split(", "))
    entries = [Entry("a", int(position), effect, edge) for position, effect, edge in lines]
    assert ledger.violations(entries) == expected
