"""Short histories in which version 0.9 repeated or dropped work without a cause."""

import pytest

from tests.simulation.on_call import history
from tests.simulation.on_call.scenario import DAY, HOUR, WEEK, Incident, Scenario

FORBID = {"policy": "Forbid"}
CATCHES_UP = FORBID | {"catch_up": "All", "run_length": 0.64}
SECOND_RUN_FAILS = Incident(1, "dependency", length=0.9, place="last")
DOWNTIME = Incident(0.9, "broker", length=2.4)


def scenario(period_s, kind, options, *incidents):
    return Scenario(0, period_s, 3, kind, options, incidents)


HISTORIES = {
    "redrive_of_a_removed_run_now": scenario(
        DAY,
        "plain",
        {"letters": True, "retention": HOUR},
        Incident(0.9, "suspension", length=1),
        Incident(1, "dependency", 0.6, "all"),
        Incident(1.5, "trigger"),
        Incident(2.5, "redrive_by_filter"),
    ),
    "run_now_before_the_first_tick_after_a_suspension": scenario(
        DAY, "graph", {}, Incident(0.9, "suspension", length=1.1), Incident(2.05, "trigger")
    ),
    "later_time_after_completed_steps": scenario(
        DAY, "graph", {}, SECOND_RUN_FAILS, Incident(1.5, "move_later")
    ),
    "run_now_in_a_suspension": scenario(
        WEEK, "plain", {}, Incident(0.9, "suspension", length=1), Incident(1.5, "trigger")
    ),
    "retry_spans_a_tick": scenario(
        HOUR,
        "plain",
        FORBID | {"run_length": 0.64},
        SECOND_RUN_FAILS,
        Incident(1.95, "retry_by_id"),
    ),
    "edit_during_a_catch_up": scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "move_earlier")
    ),
    "suspension_during_a_catch_up": scenario(
        DAY, "plain", CATCHES_UP, DOWNTIME, Incident(3.35, "suspension", length=0.001)
    ),
    "old_queue_in_a_nested_template": scenario(
        HOUR, "graph", FORBID | {"nested": True}, Incident(1, "wrong_queue", 0.5, "nested")
    ),
    "repair_beside_a_run_in_an_old_queue": scenario(
        HOUR,
        "plain",
        {"policy": "Coalesce", "run_length": 0.64},
        Incident(1, "wrong_queue", length=1.9),
        Incident(2.95, "repair", seed=0),
    ),
    "repair_in_an_old_queue_beside_a_blocked_flow": scenario(
        HOUR,
        "tree",
        {"policy": "Coalesce", "on_failure": "BlockParent"},
        Incident(1, "wrong_queue", length=0.5),
        Incident(2, "dependency", length=0.2, place="first"),
        Incident(2.5, "repair", seed=0),
        Incident(3.5, "edit_data"),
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
    "later_time_of_day": scenario(DAY, "plain", {}, Incident(1.5, "move_later")),
    "backfill_of_a_waiting_tick": scenario(
        HOUR,
        "plain",
        FORBID | {"waiting_runs": "Latest", "run_length": 0.64, "attempts": 2},
        Incident(1, "dependency", length=0.9, place="last"),
        Incident(2.2, "backfill"),
    ),
    "other_spelling_of_a_time": scenario(
        HOUR, "graph", {}, Incident(1, "dependency", 0.5, "all"), Incident(1.6, "run_at", seed=1)
    ),
    "run_now_on_a_later_date": scenario(
        WEEK, "plain", {}, Incident(1, "dependency", 0.2, "all"), Incident(1.5, "trigger")
    ),
    "redrive_after_run_now": scenario(
        WEEK,
        "plain",
        {"letters": True},
        Incident(1, "dependency", 0.6, "all"),
        Incident(1.5, "trigger"),
        Incident(3.5, "redrive_by_filter"),
    ),
    "run_now_after_completed_steps": scenario(
        DAY, "graph", {}, Incident(1, "dependency", 0.2, "last"), Incident(1.3, "trigger")
    ),
    "run_now_twice_before_the_first_tick": scenario(
        WEEK,
        "graph",
        {},
        Incident(1, "dependency", 0.2, "all"),
        Incident(1.3, "recreate"),
        Incident(1.5, "trigger"),
        Incident(1.8, "trigger"),
    ),
}


@pytest.mark.parametrize("name", HISTORIES)
async def test_no_work_is_repeated_or_dropped_without_a_cause(name):
    played = await history.run(HISTORIES[name])
    assert played.violations() == [], "\n".join(played.effects.trace)
