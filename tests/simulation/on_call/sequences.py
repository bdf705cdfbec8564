"""Numbers every sequence of actions after two failed nights, shortest first.

The first action comes shortly before the third tick, and each run takes two thirds of a day. A few
actions are therefore enough to make ticks wait.
"""

from tests.simulation.on_call.scenario import DAY, Incident, Scenario

SCHEDULES = (
    ("graph", {"policy": "Forbid", "catch_up": "All"}),
    ("plain", {"policy": "Forbid", "waiting_runs": "Latest"}),
    ("plain", {"policy": "Replace"}),
    ("graph", {}),
)
ACTIONS = {
    "wait": 0.5,
    "repair": 0,
    "cancel_repair": 0,
    "retry_by_id": 0,
    "retry_by_filter": 0,
    "backfill": 0,
    "trigger": 0,
    "broker": 1.6,
    "suspension": 0.01,
    "move_later": 0,
    "move_earlier": 0,
}
"""Each action with its duration."""

_FAILURES = Incident(1, "dependency", length=1.8, place="last")
_FIRST_ACTION = 2.9
_PAUSE = 0.14


def count(depth):
    """Return the number of sequences that have up to `depth` actions."""
    return sum(len(SCHEDULES) * len(ACTIONS) ** length for length in range(1, depth + 1))


def numbered(number):
    """Return the scenario of a sequence."""
    length = 1
    while number >= count(length):
        length += 1
    rest, schedule = divmod(number - count(length - 1), len(SCHEDULES))
    incidents = [_FAILURES]
    at = _FIRST_ACTION
    for position in range(length):
        rest, index = divmod(rest, len(ACTIONS))
        name, duration = list(ACTIONS.items())[index]
        if name != "wait":
            incidents.append(Incident(round(at, 3), name, duration, seed=position))
        at += duration + _PAUSE
    kind, options = SCHEDULES[schedule]
    return Scenario(0, DAY, 3, kind, options | {"run_length": 0.64}, tuple(incidents))
