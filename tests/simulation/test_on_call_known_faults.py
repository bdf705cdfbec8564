"""Pins each known fault of schedules with a short history, which fails once the fault is fixed."""

import pytest

from tests.simulation.on_call import history
from tests.simulation.on_call.known_faults import KnownFault
from tests.simulation.on_call.scenario import DAY, HOUR, WEEK, Incident, Scenario

FORBID = {"policy": "Forbid"}
CATCHES_UP = FORBID | {"catch_up": "All", "run_length": 0.64}
SECOND_RUN_FAILS = Incident(1, "dependency", length=0.9, place="last")
DOWNTIME = Incident(0.9, "broker", length=2.4)


def scenario(period_s, kind, options, *incidents):
    return Scenario(0, period_s, 3, kind, options, incidents)


HISTORIES = {
    KnownFault.RETRY_COSTS_TICK: scenario(
        HOUR,
        "plain",
        FORBID | {"run_length": 0.64},
        SECOND_RUN_FAILS,
        Incident(1.95, "retry_by_id"),
    ),
    KnownFault.EDIT_DROPS_WAITING_TICK: scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "move_earlier")
    ),
    KnownFault.SILENT_SUSPENSION: scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "suspension", length=0.001)
    ),
    KnownFault.NESTED_OLD_QUEUE: scenario(
        HOUR, "graph", FORBID | {"nested": True}, Incident(1, "wrong_queue", 0.5, "nested")
    ),
    KnownFault.REPAIR_HIDES_OLD_QUEUE: scenario(
        HOUR,
        "plain",
        {"policy": "Coalesce", "run_length": 0.64},
        Incident(1, "wrong_queue", length=1.9),
        Incident(2.95, "repair", seed=0),
    ),
    KnownFault.OLD_QUEUE_CANCELS_OTHER_RUN: scenario(
        HOUR,
        "tree",
        {"policy": "Coalesce", "on_failure": "BlockParent"},
        Incident(1, "wrong_queue", length=0.5),
        Incident(2, "dependency", length=0.2, place="first"),
        Incident(2.5, "repair", seed=0),
        Incident(3.5, "edit_data"),
    ),
    KnownFault.COALESCE_BLAMES_STARTED_FLOW: scenario(
        HOUR,
        "graph",
        {"policy": "Coalesce", "run_length": 0.64},
        Incident(1.4, "workers", length=0.8),
    ),
    KnownFault.OLD_QUEUE_KEEPS_SLOT: scenario(
        HOUR, "graph", {"slots": 1}, Incident(1, "wrong_queue", length=0.5)
    ),
    KnownFault.SILENT_LATER_TIME: scenario(DAY, "plain", {}, Incident(1.5, "move_later")),
    KnownFault.WAITING_TICK_REPEATS_BACKFILL: scenario(
        HOUR,
        "plain",
        FORBID | {"waiting_runs": "Latest", "run_length": 0.64, "attempts": 2},
        Incident(1, "dependency", length=0.9, place="last"),
        Incident(2.2, "backfill"),
    ),
    KnownFault.TIME_SPELLING: scenario(
        HOUR, "graph", {}, Incident(1, "dependency", 0.5, "all"), Incident(1.6, "run_at", seed=1)
    ),
    KnownFault.RUN_NOW_ON_LATER_DATE: scenario(
        WEEK, "plain", {}, Incident(1, "dependency", 0.2, "all"), Incident(1.5, "trigger")
    ),
    KnownFault.REDRIVE_LOSES_TIME: scenario(
        WEEK,
        "plain",
        {"letters": True},
        Incident(1, "dependency", 0.6, "all"),
        Incident(1.5, "trigger"),
        Incident(3.5, "redrive_by_filter"),
    ),
    KnownFault.RUN_NOW_REPEATS_STEPS: scenario(
        DAY, "graph", {}, Incident(1, "dependency", 0.2, "last"), Incident(1.3, "trigger")
    ),
}


REMAINING = {
    KnownFault.SILENT_SUSPENSION: KnownFault.SILENT_SUSPENSION,
    KnownFault.SILENT_LATER_TIME: KnownFault.SILENT_LATER_TIME,
    KnownFault.COALESCE_BLAMES_STARTED_FLOW: KnownFault.COALESCE_BLAMES_STARTED_FLOW,
    KnownFault.OLD_QUEUE_CANCELS_OTHER_RUN: KnownFault.REPAIR_HIDES_OLD_QUEUE,
}
"""The histories that still have a violation, each with the fault that explains it."""


@pytest.mark.parametrize("fault", KnownFault, ids=lambda fault: fault.name.lower())
async def test_history_has_only_its_remaining_fault(fault):
    played = await history.run(HISTORIES[fault])
    expected = {REMAINING[fault]} if fault in REMAINING else set()
    assert played.violations().keys() == expected, "\n".join(played.effects.trace)
