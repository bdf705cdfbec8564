"""Short histories that once repeated or dropped work."""

import pytest

from tests.simulation.on_call import history
from tests.simulation.on_call.scenario import DAY, HOUR, Incident, Scenario

FORBID = {"policy": "Forbid"}
CATCHES_UP = FORBID | {"catch_up": "All", "run_length": 0.64}
SECOND_RUN_FAILS = Incident(1, "dependency", length=0.9, value="last")
DOWNTIME = Incident(0.9, "broker", length=2.4)


def scenario(period_s, kind, options, *incidents):
    return Scenario(0, period_s, kind, options, incidents)


HISTORIES = {
    "later_hour": scenario(DAY, "plain", {}, Incident(1.5, "edit_hour", value=16)),
    "later_hour_after_completed_steps": scenario(
        DAY, "graph", {}, SECOND_RUN_FAILS, Incident(1.5, "edit_hour", value=16)
    ),
    "earlier_hour": scenario(DAY, "plain", {}, Incident(1.1, "edit_hour", value=1)),
    "edit_during_a_catch_up": scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "edit_hour", value=1)
    ),
    "retry_spans_a_tick": scenario(
        HOUR,
        "plain",
        FORBID | {"run_length": 0.64},
        SECOND_RUN_FAILS,
        Incident(1.95, "retry_by_id"),
    ),
    "suspension_during_a_catch_up": scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "suspension", length=0.001)
    ),
    "repair_beside_a_run_in_an_old_queue": scenario(
        HOUR,
        "plain",
        {"policy": "Coalesce", "run_length": 0.64},
        Incident(1, "wrong_queue", length=1.9),
        Incident(2.95, "repair"),
    ),
    "coalesce_with_a_started_flow": scenario(
        HOUR,
        "graph",
        {"policy": "Coalesce", "run_length": 0.64},
        Incident(1.4, "workers", length=0.8),
    ),
    "run_in_an_old_queue_holds_a_slot": scenario(
        HOUR, "graph", {"slots": 1}, Incident(1, "wrong_queue", length=0.5)
    ),
    "redrive_after_run_now": scenario(
        DAY,
        "plain",
        {"letters": True},
        Incident(1, "dependency", 0.3, "all"),
        Incident(1.5, "run_now"),
        Incident(3.5, "redrive_by_filter"),
    ),
    "filter_after_a_backfill": scenario(
        DAY,
        "graph",
        {},
        Incident(1, "dependency", 0.3, "all"),
        Incident(1.5, "backfill"),
        Incident(1.7, "retry_by_filter"),
    ),
}


@pytest.mark.parametrize("name", HISTORIES)
async def test_each_period_completes_once(name):
    played = await history.run(HISTORIES[name])
    assert not played.ledger.broken, "\n".join(played.ledger.trace)
