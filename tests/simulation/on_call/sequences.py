"""Numbers every sequence of actions after two failed nights, shortest first.

The first action comes shortly before the third tick, and each run takes two thirds of a day. A few
actions are therefore enough to make ticks wait.
"""

from functools import cache
from itertools import product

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
    "run_now": 0,
    "broker": 1.6,
    "suspension": 0.01,
    "later_hour": 0,
    "earlier_hour": 0,
}
"""Each action with its duration."""

_HOURS = {"later_hour": 23, "earlier_hour": 1}
_FAILURES = Incident(1, "dependency", length=1.8, value="last")
_FIRST_ACTION = 2.9
_PAUSE = 0.14


@cache
def _of_length(length):
    """Return the sequences of a length, without those that have an action with no effect."""
    return [
        (schedule, actions)
        for actions in product(ACTIONS, repeat=length)
        if actions[-1] != "wait" and _cancels_only_repairs(actions)
        for schedule in SCHEDULES
    ]


def _cancels_only_repairs(actions):
    return "cancel_repair" not in actions or "repair" in actions[: actions.index("cancel_repair")]


def count(depth):
    """Return the number of sequences that have up to `depth` actions."""
    return sum(len(_of_length(length)) for length in range(1, depth + 1))


def numbered(number):
    """Return the scenario of a sequence."""
    length = 1
    while number >= count(length):
        length += 1
    (kind, options), actions = _of_length(length)[number - count(length - 1)]
    incidents = [_FAILURES]
    at = _FIRST_ACTION
    for position, name in enumerate(actions):
        if name in _HOURS:
            incidents.append(Incident(round(at, 3), "edit_hour", value=_HOURS[name]))
        elif name != "wait":
            incidents.append(Incident(round(at, 3), name, ACTIONS[name], seed=position))
        at += ACTIONS[name] + _PAUSE
    return Scenario(0, DAY, kind, options | {"run_length": 0.64}, tuple(incidents))
