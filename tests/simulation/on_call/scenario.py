"""Chooses a schedule, its incidents and the commands of the person on call.

Times are in periods, and each period's work is due once. The generator has these restrictions:

- Workers stop before the broker does. The histories of restarts cover the other order.
- No backup is restored, and no step is a pod.
- A healthy run takes at most two thirds of its period.
- A backfill covers one period.
- A calendar moves a tick only within its period, so no two ticks merge.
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

OUTAGES = ("dependency", "workers", "broker", "suspension", "wrong_queue")
EDITS = ("edit_data", "edit_steps", "move_later", "move_earlier", "edit_zone", "recreate")
HOLIDAY = 2
"""The day that a daily calendar can exclude."""

# Each option has its probability and its values.
_OPTIONS = {
    "policy": (0.7, ["Forbid", "Forbid", "Replace", "Coalesce"]),
    "catch_up": (0.5, ["None", "All", "All"]),
    "deadline": (0.15, [0.1]),
    "jitter": (0.15, [60]),
    "run_length": (0.5, [0.2, 0.64, 0.64]),
    "attempts": (0.3, [2, 3]),
    "expiry": (0.15, [0.9]),
    "retention": (0.15, [HOUR, DAY]),
    "group": (0.1, [True]),
    "letters": (0.4, [True]),
    "delay": (0.1, [5]),
    "max_active": (0.1, [1]),
    "uninterruptible": (0.3, [True]),
}
_JOB_OPTIONS = {"waiting_runs": (0.2, ["Latest"])}
_FLOW_OPTIONS = {"history": (0.2, [1, 5]), "no_parameter": (0.3, [True])}
_DURABLE_STEPS = ("sleep", "call", "loop", "undo")
_GRAPH_STEPS = ("loop", "nested", "approval", "optional", "finally", "when", "durable_step")
_OPTIONS_BY_KIND = {
    "plain": _JOB_OPTIONS,
    "durable": _JOB_OPTIONS | dict.fromkeys(_DURABLE_STEPS, (0.3, [True])),
    "tree": _FLOW_OPTIONS | {"on_failure": (0.2, ["BlockParent"]), "custom_id": (0.2, [True])},
    "graph": _FLOW_OPTIONS
    | {"slots": (0.2, [1]), "timeout": (0.2, [0.95]), "update_policy": (0.3, ["NewRuns"])}
    | dict.fromkeys(_GRAPH_STEPS, (0.2, [True])),
}
_COMPLICATIONS = ("undo", "finally", "retention", "history", "on_failure", "approval")
"""The options with which even one outage can need a warning or a second command."""

_COMMANDS = (
    "repair",
    "repair_from_start",
    "cancel_repair",
    "retry_by_id",
    "retry_by_filter",
    "backfill",
    "trigger",
    "promote",
    "cancel",
    "mark_done",
)
_REDRIVES = ("redrive_by_id", "redrive_by_filter")
_FLOW_COMMANDS = ("retry_flow", "run_again", "run_again_edited", "run_at")
_COMMANDS_BY_KIND = {
    "plain": (),
    "durable": ("restart",),
    "tree": _FLOW_COMMANDS,
    "graph": (*_FLOW_COMMANDS, "retry_from_step", "mark_step_done"),
}
COMMANDS = frozenset(_COMMANDS).union(_REDRIVES, *_COMMANDS_BY_KIND.values())


@dataclass(frozen=True)
class Incident:
    """An outage, an edit, an order or a command.

    Attributes:
        length: The duration of an outage.
        place: The steps that an outage of the dependency breaks: first, middle, last or all. With
            "nested", a wrong queue is only in the nested template.
        seed: The seed of the person's choices within a command.
    """

    at: float
    name: str
    length: float = 0
    place: str = ""
    seed: int = 0


@dataclass(frozen=True)
class Scenario:
    """A history as plain data. It stays valid without any of its options or incidents.

    Attributes:
        is_plain_outage: Whether one repair must do all of the work without a warning.
    """

    seed: int
    period_s: int
    periods: int
    kind: str
    options: dict
    incidents: tuple[Incident, ...] = ()
    is_plain_outage: bool = False

    @property
    def is_flow(self):
        return self.kind in ("tree", "graph")

    def time_of(self, period):
        return START + timedelta(seconds=period * self.period_s)

    def moment_of(self, time):
        """Convert a datetime, an ISO 8601 time or date, or a time in milliseconds to periods."""
        if isinstance(time, int):
            time = datetime.fromtimestamp(time / 1_000, UTC)
        if isinstance(time, str):
            time = datetime.fromisoformat(time)
        if time.tzinfo is None:
            time = time.replace(tzinfo=UTC)
        return (time - START).total_seconds() / self.period_s

    def period_of(self, time):
        return math.floor(self.moment_of(time))

    def without(self, unwanted):
        """Return the scenario without an incident, or an option or all incidents of that name."""
        options = {name: value for name, value in self.options.items() if name != unwanted}
        incidents = tuple(one for one in self.incidents if unwanted not in (one, one.name))
        return replace(self, options=options, incidents=incidents)


def generate(seed):
    scenario = _without_calendar(seed)
    # A separate generator leaves the rest of a seed's history the same.
    rng = random.Random(f"calendar {seed}")
    return _with_calendar(scenario, rng) if rng.random() < 0.3 else scenario


def _with_calendar(scenario, rng):
    """Express the schedule as a calendar, and edit its excluded dates, often after an incident."""
    options = scenario.options | {"calendar": True}
    names = ["edit_old_holidays"]
    if scenario.period_s == DAY:
        names += ["edit_holiday", "edit_holiday"]
        if rng.random() < 0.5:
            options["holiday"] = True
    if scenario.period_s == WEEK:
        names += ["move_later", "move_earlier"]
        scenario = replace(scenario, period_s=rng.choice([WEEK, 2 * WEEK]))
    incidents = list(scenario.incidents)
    for _ in range(0 if scenario.is_plain_outage else rng.randint(1, 3)):
        earlier = rng.choice(scenario.incidents)
        at = earlier.at + earlier.length + rng.choice([0.001, 0.05, 0.3])
        incidents.append(
            Incident(round(rng.choice([at, rng.uniform(0.5, 3)]), 3), rng.choice(names))
        )
    incidents.sort(key=lambda one: one.at)
    return replace(scenario, options=options, incidents=tuple(incidents))


def _without_calendar(seed):
    rng = random.Random(seed)
    period_s, periods = rng.choice([(HOUR, 5), (HOUR, 7), (DAY, 5), (DAY, 11), (WEEK, 4)])
    kind = rng.choice(list(_OPTIONS_BY_KIND))
    options = {}
    for name, (probability, values) in (_OPTIONS | _OPTIONS_BY_KIND[kind]).items():
        if rng.random() < probability:
            options[name] = rng.choice(values)
    if options.get("catch_up") == "All":
        options.pop("waiting_runs", None)  # The broker refuses this combination.
    scenario = Scenario(seed, period_s, periods, kind, options)
    if rng.random() < 0.1:
        return _with_plain_outage(scenario, rng)

    first_outage = _outage(rng, "dependency")
    incidents = [first_outage]
    for name in rng.choices([*OUTAGES, *OUTAGES, *EDITS], k=rng.randint(0, 3)):
        incidents.append(_outage(rng, name) if name in OUTAGES else _edit(rng, name))
    if scenario.is_flow and period_s == DAY and rng.random() < 0.2:
        incidents.append(_edit(rng, "edit_zone"))
    if "letters" in options:
        incidents.append(Incident(round(first_outage.at + 0.1, 3), "order"))
    incidents += _commands(scenario, rng, first_outage)
    if rng.random() < 0.3:
        incidents += _downtime(rng)
    if rng.random() < 0.2:
        scenario = _with_slow_turns(scenario, rng)
    return replace(scenario, incidents=tuple(sorted(incidents, key=lambda one: one.at)))


def _with_plain_outage(scenario, rng):
    for name in _COMPLICATIONS:
        scenario = scenario.without(name)
    outage = _outage(rng, rng.choice(["dependency", "dependency", "broker", "workers"]))
    period_s = min(scenario.period_s, DAY)
    return replace(
        scenario, period_s=period_s, periods=0, incidents=(outage,), is_plain_outage=True
    )


def _downtime(rng):
    """Stop the broker, and disturb the schedule while it catches up."""
    downtime = _outage(rng, "broker")
    at = round(downtime.at + downtime.length + rng.choice([0.001, 0.05, 0.3]), 3)
    name = rng.choice([*EDITS, "suspension", "trigger", "backfill", "retry_by_id", "repair"])
    length = 0.01 if name == "suspension" else 0
    return [downtime, Incident(at, name, length, seed=rng.randrange(1_000))]


def _with_slow_turns(scenario, rng):
    """Choose options under which ticks often wait, which independent choices rarely give."""
    turns = [{"policy": "Forbid", "catch_up": "All"}, {"policy": "Replace"}]
    if not scenario.is_flow:
        turns.append({"policy": "Forbid", "waiting_runs": "Latest", "attempts": 2})
    options = scenario.without("catch_up").without("waiting_runs").options
    return replace(scenario, options=options | {"run_length": 0.64} | rng.choice(turns))


def _outage(rng, name):
    place = rng.choice(["first", "middle", "last", "last", "all"]) if name == "dependency" else ""
    if name == "wrong_queue":
        place = rng.choice(["all", "nested"])
    return Incident(round(rng.uniform(0.5, 2.5), 3), name, rng.choice([1.1, 1.6, 2.2, 3.3]), place)


def _edit(rng, name):
    return Incident(round(rng.uniform(0.5, 5), 3), name)


def _commands(scenario, rng, outage):
    # A few commands meet each other far more often than all of them would.
    common = ["repair", "repair", "retry_by_id", "retry_by_filter", "backfill", "trigger"]
    names = rng.sample([*_COMMANDS, *common, *_COMMANDS_BY_KIND[scenario.kind]], rng.randint(3, 5))
    if "letters" in scenario.options:
        names.append(rng.choice(_REDRIVES))
    earliest = outage.at + outage.length * rng.choice([0.6, 1])
    at = earliest
    commands = []
    for _ in range(rng.randint(4, 14)):
        if rng.random() < 0.75:
            at += rng.choice([0.002, 0.05, 0.5])
        else:
            at = rng.uniform(earliest, max(scenario.periods, earliest + 1))
        commands.append(Incident(round(at, 3), rng.choice(names), seed=rng.randrange(1_000)))
    if "letters" in scenario.options and rng.random() < 0.7:
        # Long after an incident, someone empties the dead-letter queue.
        latest = max(command.at for command in commands)
        commands.append(Incident(round(latest + 1.2, 3), "redrive_by_filter"))
    if rng.random() < 0.35:
        # Someone starts a new run before the cause is fixed, so that one period has two failures.
        name = rng.choice(["backfill", "backfill", "trigger", "repair_from_start"])
        commands.append(Incident(round(outage.at + outage.length - 0.1, 3), name))
    return commands
