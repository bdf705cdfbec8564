"""Chooses a schedule, its incidents and the commands of the person on call.

Times are in periods, and each period's work is due once. The generator produces only histories for
which the statements in `ledger` must hold:

- Workers stop before the broker does. The histories of restarts cover the other order.
- No backup is restored, no failed run expires, and the schedule is not deleted.
- A handler stops when it is cancelled, and never undoes its work.
- A wrong queue is never in a nested template, so it stops a run before its first step.
- A healthy run takes at most two thirds of its period.
- Only the hour of a daily schedule is edited, because other schedules follow new times literally.
- No two of the hours and time zones put different dates at the same instant.
"""

import math
import random
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

HOUR = 3_600
DAY = 24 * HOUR
WEEK = 7 * DAY
START = datetime.fromtimestamp(3_131 * WEEK, UTC)
"""A time in January 2030 at which a period of any length begins."""
ITEMS = ["x", "y"]

OUTAGES = ("dependency", "slowness", "workers", "broker", "suspension", "wrong_queue")
EDITS = ("edit_data", "add_step")
_HOURS = (0, 2, 10, 22)
_ZONES = ("UTC", "Europe/Paris", "America/New_York", "Asia/Tokyo")
_IN_LINE_COMMANDS = ("repair", "cancel_repair", "cancel", "mark_done", "promote")
_IMMEDIATE_COMMANDS = (
    "retry_by_filter",
    "retry_by_id",
    "redrive_by_filter",
    "backfill",
    "run_again",
    "run_now",
)
"""The commands that start a run at once, whatever the concurrency policy."""
COMMANDS = frozenset({*_IN_LINE_COMMANDS, *_IMMEDIATE_COMMANDS})

# Each option has its probability and its values.
_OPTIONS = {
    "policy": (0.8, ["Forbid", "Forbid", "Forbid", "Replace", "Coalesce"]),
    "catch_up": (0.5, ["None", "All", "All"]),
    "deadline": (0.15, [0.1]),
    "jitter": (0.3, [0.02, 0.125]),
    "run_length": (0.5, [0.2, 0.64, 0.64]),
    "attempts": (0.3, [2, 3]),
    "group": (0.1, [True]),
    "letters": (0.4, [True]),
    "delay": (0.1, [5]),
    "max_active": (0.1, [1]),
    "calendar": (0.2, [True]),
}
_JOB_OPTIONS = {"waiting_runs": (0.2, ["Latest"])}
_FLOW_OPTIONS = {"no_parameter": (0.3, [True])}
_DURABLE_STEPS = ("sleep", "call", "loop")
_GRAPH_STEPS = ("loop", "nested", "optional", "finally", "when", "durable_step")
_OPTIONS_BY_KIND = {
    "plain": _JOB_OPTIONS,
    "durable": _JOB_OPTIONS | dict.fromkeys(_DURABLE_STEPS, (0.3, [True])),
    "tree": _FLOW_OPTIONS,
    "graph": _FLOW_OPTIONS
    | {"slots": (0.2, [1]), "update_policy": (0.3, ["NewRuns"])}
    | dict.fromkeys(_GRAPH_STEPS, (0.2, [True])),
}


@dataclass(frozen=True)
class Incident:
    """An outage, an edit or a command.

    Attributes:
        length: The duration of an outage.
        value: The steps that an outage of the dependency breaks: first, middle, last or all. For
            an edit of the timing, it is the new hour or time zone.
        seed: The seed of the person's choices within a command.
    """

    at: float
    name: str
    length: float = 0
    value: str | int = ""
    seed: int = 0


@dataclass(frozen=True)
class Scenario:
    """A history as plain data. It stays valid without any of its options or incidents."""

    seed: int
    period_s: int
    kind: str
    options: dict
    incidents: tuple[Incident, ...] = ()

    @property
    def is_flow(self):
        return self.kind in ("tree", "graph")

    @property
    def forbids_overlap(self):
        """Whether the policy is Forbid, and only the schedule and its repairs start runs."""
        is_overridden = any(incident.name in _IMMEDIATE_COMMANDS for incident in self.incidents)
        return self.options.get("policy") == "Forbid" and not is_overridden

    @property
    def steps(self):
        """The steps that make up a period's work."""
        if self.kind == "plain":
            return ["last"]
        steps = ["first"]
        steps += [name for name in ("call", "nested", "when") if name in self.options]
        if self.kind == "tree" or "loop" in self.options:
            steps += [f"loop-{item}" for item in ITEMS]
        if "durable_step" in self.options:
            steps += [f"saved-{item}" for item in ITEMS]
        return [*steps, "last"]

    def time_of(self, period):
        return START + timedelta(seconds=period * self.period_s)

    def period_of(self, text):
        """Return the period of an ISO 8601 date or time. A day's period is its local date."""
        time = datetime.fromisoformat(text)
        if self.period_s == DAY:
            return (time.date() - START.date()).days
        return math.floor((time - START).total_seconds() / self.period_s)

    def without(self, unwanted):
        """Return the scenario without an incident, or an option or all incidents of that name."""
        options = {name: value for name, value in self.options.items() if name != unwanted}
        incidents = tuple(one for one in self.incidents if unwanted not in (one, one.name))
        return replace(self, options=options, incidents=incidents)


def generate(seed):
    rng = random.Random(seed)
    period_s = rng.choice([HOUR, DAY, DAY])
    kind = rng.choice(list(_OPTIONS_BY_KIND))
    options = {}
    for name, (probability, values) in (_OPTIONS | _OPTIONS_BY_KIND[kind]).items():
        if rng.random() < probability:
            options[name] = rng.choice(values)
    if options.get("catch_up") == "All":
        options.pop("waiting_runs", None)  # The broker refuses this combination.

    first_outage = _outage(rng, "dependency")
    incidents = [first_outage]
    for name in rng.choices([*OUTAGES, "slowness", "broker"], k=rng.randint(0, 3)):
        incidents.append(_outage(rng, name))
    for _ in range(rng.randint(0, 5)):
        incidents.append(_edit(rng, period_s, rng.choice(incidents)))
    incidents += _commands(rng, first_outage)
    incidents.sort(key=lambda incident: incident.at)
    return Scenario(seed, period_s, kind, options, tuple(incidents))


def _outage(rng, name):
    place = rng.choice(["first", "middle", "last", "last", "all"]) if name == "dependency" else ""
    length = rng.choice([0.01, 0.4, 1.1, 1.6, 2.2, 3.3])
    if name == "dependency":
        length = max(length, 1.1)
    return Incident(round(rng.uniform(0.5, 3), 3), name, length, place)


def _edit(rng, period_s, earlier):
    """Return an edit, which often comes soon after another incident."""
    soon = earlier.at + earlier.length + rng.choice([0.001, 0.05, 0.3])
    at = round(rng.choice([soon, rng.uniform(0.5, 5)]), 3)
    if period_s != DAY or rng.random() < 0.25:
        return Incident(at, rng.choice(EDITS))
    if rng.random() < 0.7:
        return Incident(at, "edit_hour", value=rng.choice(_HOURS))
    return Incident(at, "edit_zone", value=rng.choice(_ZONES))


def _commands(rng, outage):
    # A few commands meet each other far more often than all of them would.
    names = ["repair", rng.choice(_IN_LINE_COMMANDS)]
    commands = []
    if rng.random() < 0.6:
        names += ["retry_by_filter", *rng.sample(_IMMEDIATE_COMMANDS, 2)]
        # Someone starts a new run around the fix, so that one period has two runs.
        at = round(outage.at + outage.length + rng.choice([-0.1, 0.001, 0.001]), 3)
        commands.append(Incident(at, rng.choice(["backfill", "run_again", "run_now"])))
    earliest = outage.at + outage.length * rng.choice([0.6, 1])
    at = earliest
    for _ in range(rng.randint(3, 10)):
        if rng.random() < 0.75:
            at += rng.choice([0.002, 0.05, 0.5])
        else:
            at = rng.uniform(earliest, earliest + 2)
        commands.append(Incident(round(at, 3), rng.choice(names), seed=rng.randrange(1_000)))
    return commands
