"""A test's record of its actions and observations. The judge reads nothing else.

Times are in periods.
"""

import math
from collections import defaultdict
from dataclasses import dataclass
from typing import NamedTuple

from anvilmq_broker.domain.state import State
from tests.simulation.on_call.deployment import POLLS_PER_PERIOD, QUEUE
from tests.simulation.on_call.runs import Origin, Run, RunLog
from tests.simulation.on_call.scenario import DAY

INSTANT = 1e-6
"""Two times that are closer than this are the same."""


class Tick(NamedTuple):
    """A time at which the test's own definition of the schedule was due."""

    at: float

    @property
    def period(self):
        return int(self.at)

    def __repr__(self):
        return f"the tick at {self.at:.3f}"


@dataclass(frozen=True)
class Edit:
    """A version of the schedule, from the time at which the test applied it.

    Attributes:
        offset: The time of a tick within its period.
        holidays: The periods that the calendar excludes.
        is_recreated: Whether the test deleted the schedule first.
        response: What the commands printed.
    """

    at: float
    offset: float
    queues: frozenset[str]
    is_suspended: bool = False
    is_recreated: bool = False
    response: str = ""
    holidays: frozenset[int] = frozenset()


@dataclass
class Outage:
    start: float
    end: float = math.inf


@dataclass(frozen=True, eq=False)
class Work:
    """An effect of a handler, or of a person if `run` is None."""

    key: tuple[int, str]
    at: float
    run: Run | None


class Evidence:
    """The record of one history.

    Attributes:
        outages: The outages of the "broker" and of the "workers".
        failures: By run ID, the times at which the test made a handler fail.
        cancellations: By run ID, the times at which the person cancelled it.
        repair_cancellations: The times at which the person cancelled a repair.
        done_since: By period, when all of its work was first done.
        rows: By period, every row that the schedule's history has shown. These are only claims.
        slack: How late a poll and jitter can make a decision.
    """

    def __init__(self, scenario):
        self.scenario = scenario
        self.options = scenario.options
        self.policy = scenario.options.get("policy", "Allow")
        self.log = RunLog(scenario)
        self.edits = []
        self.outages = {"broker": [], "workers": []}
        self.work = []
        self.failures = defaultdict(list)
        self.cancellations = defaultdict(list)
        self.repair_cancellations = []
        self.done_since = {}
        self.rows = defaultdict(list)
        self.jitter = scenario.options.get("jitter", 0) / scenario.period_s + INSTANT
        self.slack = 1 / POLLS_PER_PERIOD + self.jitter

    @property
    def runs(self):
        return self.log.runs

    def set_running(self, part, now, *, is_running):
        outages = self.outages[part]
        is_down = bool(outages) and outages[-1].end == math.inf
        if is_down and is_running:
            outages[-1].end = now
        elif not is_down and not is_running:
            outages.append(Outage(now))

    def is_done(self, period, moment):
        return self.done_since.get(period, math.inf) <= moment

    def edit_at(self, moment):
        """Return the version of the schedule that applied just before a time."""
        earlier = [edit for edit in self.edits if edit.at < moment - INSTANT]
        return earlier[-1] if earlier else self.edits[0]

    def changes(self, first, last):
        """Return each edit from `first` to `last`, after the version that it replaced."""
        pairs = zip(self.edits, self.edits[1:], strict=False)
        return [(old, new) for old, new in pairs if first - INSTANT <= new.at <= last]

    def ticks(self, first, last):
        """Return the ticks after `first` and up to `last`. Moving one can give a period two."""
        offsets = sorted({edit.offset for edit in self.edits})
        return [
            Tick(period + offset)
            for period in range(max(int(first), 0), int(last) + 1)
            for offset in offsets
            if first + INSTANT < period + offset <= last + INSTANT
            and self.edit_at(period + offset).offset == offset
            and period not in self.edit_at(period + offset).holidays
        ]

    def is_holiday(self, period):
        """Return whether a period had no tick, and the calendar excluded it at a tick's time."""
        is_excluded = any(
            period in self.edit_at(period + one.offset).holidays for one in self.edits
        )
        return is_excluded and all(map(self.is_postponed, self.ticks(period, period + 1)))

    def is_postponed(self, tick):
        """Return whether an edit moved a waiting tick into the future."""
        changes = self.changes(tick.at, self.waits_until(tick))
        is_moved = any(new.at < tick.period + new.offset for _, new in changes)
        return is_moved and self.regular_run(tick) is None

    def period_at(self, moment):
        """Return the period whose work a run for this time does.

        A daily job works on its date. Any other job works on the interval of the latest tick.
        """
        period = int(moment + INSTANT)
        if self.scenario.period_s == DAY:
            return period
        if any(abs(period + edit.offset - moment) < INSTANT for edit in self.edits):
            return period
        has_begun = period + self.edit_at(moment).offset <= moment or self.ticks(period, moment)
        return period if has_begun else period - 1

    def first_start(self, run):
        """Return the run as it first began, before any retry."""
        return next(one for one in self.runs if one.id == run.id)

    def period_of(self, run):
        """Return the period that a run works on, or None for an order."""
        first = self.first_start(run)
        if first.request is not None and first.request.period is not None:
            return first.request.period
        return None if run.tick is None else self.period_at(run.tick)

    def regular_run(self, tick):
        """Return the run that the schedule started for a tick, or None."""
        for run in self.runs:
            if run.origin is Origin.SCHEDULE and abs(run.tick - tick.at) < INSTANT:
                return run
        return None

    def scheduled_runs(self, first, last):
        """Return the scheduler's runs that were unfinished at some time in a range."""
        return [run for run in self.runs if run.tick is not None and run.spans(first, last)]

    def downtime_at(self, moment):
        """Return the broker's outage in which a tick at this time may have become due, or None."""
        for outage in self.outages["broker"]:
            if outage.start < moment + self.jitter and moment < outage.end + INSTANT:
                return outage
        return None

    def is_abandoned(self, run, moment):
        """Return whether a run waits only in queues that the schedule no longer uses."""
        used = set(self.edit_at(moment + 2 * INSTANT).queues)
        if not any(outage.start <= moment < outage.end for outage in self.outages["workers"]):
            used.add(QUEUE)  # Its workers finish the jobs that are left there.
        jobs = run.jobs_at(moment)
        can_proceed = any(job.queue in used and job.state != State.WAITING_CHILDREN for job in jobs)
        return not can_proceed and any(job.queue not in used for job in jobs)

    def waits_until(self, tick):
        """Return the last time at which downtime or other runs can have kept a tick waiting."""
        moment = tick.at
        while moment < math.inf:
            ends = [moment]
            for at in (moment, moment + self.slack):
                if (downtime := self.downtime_at(at)) is not None:
                    ends.append(downtime.end)
            if self.policy in ("Forbid", "Replace"):
                ends += [run.end for run in self.scheduled_runs(moment, moment + self.slack)]
            if max(ends) == moment:
                break
            moment = max(ends)
        regular = [run for run in self.runs if run.origin is Origin.SCHEDULE]
        overtaken = [run.start for run in regular if run.tick > tick.at + INSTANT]
        return min([moment + self.slack, *overtaken])
