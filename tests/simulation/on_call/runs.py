"""Follows the jobs of each run through the event log, without reading the history of ticks."""

import enum
import math
from dataclasses import dataclass, field
from typing import NamedTuple

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.events import Kind
from anvilmq_broker.domain.state import TERMINAL, FinishReason, State
from tests.simulation.on_call.deployment import DEAD_LETTERS


class Origin(enum.Enum):
    """The ways in which a run begins."""

    SCHEDULE = "the schedule"
    REPAIR = "a repair"
    RETRY = "a retry"
    BACKFILL = "a backfill"
    TRIGGER = "Run now"
    TEMPLATE = "a run of the template"
    APPLICATION = "the application"


@dataclass(eq=False)
class Request:
    """A command that may start runs, and the repeats that its user accepted beforehand.

    Attributes:
        period: The period of its new run, if that run does not carry the time of a tick.
        time: The time that the user typed as a parameter.
        accepted: By the key of finished work that its runs may repeat, what the user had read.
        adds_run: What the user had read, if they want a whole run beside the period's others.
        overtakes: What the user had read, if they backfill a tick that waits for its regular run.
            That run is still needed, and may repeat steps, only if the backfill does not complete.
    """

    origin: Origin
    at: float
    period: int | None = None
    time: str = ""
    accepted: dict[tuple[int, str], str] = field(default_factory=dict)
    adds_run: str = ""
    overtakes: str = ""


class PendingJob(NamedTuple):
    queue: str
    state: State
    has_started: bool


@dataclass(eq=False, repr=False)
class Run:
    """A job or flow, from its creation or retry until all of its jobs have finished.

    Attributes:
        tick: The time for which the scheduler created it, or None if no scheduler did.
        started: When a worker first took one of its jobs.
        endings: The reasons for which its jobs did not complete, with the first time of each.
        states: Its unfinished jobs after each change.
    """

    id: str
    origin: Origin
    request: Request | None
    tick: float | None
    start: float
    started: float = math.inf
    end: float = math.inf
    endings: dict[FinishReason, float] = field(default_factory=dict)
    states: list[tuple[float, tuple[PendingJob, ...]]] = field(default_factory=list)

    def __repr__(self):
        return f"run {self.id}, begun by {self.origin.value} at {self.start:.3f}"

    def spans(self, first, last):
        """Return whether it was unfinished at some time from `first` to `last`."""
        return self.start <= last and first <= self.end

    def jobs_at(self, moment):
        """Return its unfinished jobs at a time, or those that it had last."""
        earlier = [jobs for at, jobs in self.states if at <= moment and jobs]
        return earlier[-1] if earlier else ()


class Ending(NamedTuple):
    """One of the reasons for which a run did not complete."""

    run: Run
    reason: FinishReason

    def __repr__(self):
        return f"{self.run}, which ended with {self.reason.name}"


class RunLog:
    """Turns the broker's events into runs.

    Attributes:
        request: The command in progress. The runs that begin meanwhile are its own.
        repair: The latest repair, whose runs begin later.
    """

    def __init__(self, scenario):
        self.runs = []
        self.request = None
        self.repair = None
        self._scenario = scenario
        self._latest = {}
        self._pending = {}
        self._roots = {}
        self._started_jobs = set()

    def latest(self, run_id):
        return self._latest[run_id]

    def unfinished(self):
        return [run for run in self.runs if run.end == math.inf]

    def observe(self, now, events):
        """Apply the events that have just been committed."""
        of_jobs = [one for one in events if one.job and one.details.queue != DEAD_LETTERS]
        # Only these events have the tick of a run that the same transaction has removed.
        ticked = [one for one in of_jobs if one.details.kind == Kind.SCHEDULER_TICKED]
        fired = {one.job: one.details.tick_ms for one in ticked}
        changed = set()
        for event in of_jobs:
            if event.details.state and event.details.kind != Kind.SCHEDULER_TICKED:
                fired_ms = fired.get(event.job) or fired.get(event.details.flow)
                changed.add(self._apply(now, event, fired_ms))
        for run_id in changed & self._latest.keys():
            run = self._latest[run_id]
            jobs = tuple(self._pending[run_id].values())
            run.states.append((now, jobs))
            if not jobs:
                run.end = min(run.end, now)

    def _apply(self, now, event, fired_ms):
        details = event.details
        root = self._roots.setdefault(event.job, details.flow or event.job)
        run_id = ids.encode(root.created_ms, root.number)
        pending = self._pending.setdefault(run_id, {})
        if details.kind == Kind.REMOVED or details.state in TERMINAL:
            was_pending = pending.pop(event.job, None) is not None
            if was_pending and details.state != State.COMPLETED:
                reason = FinishReason(details.finish_reason or FinishReason.CANCEL_REQUESTED)
                self._latest[run_id].endings.setdefault(reason, now)
            return run_id
        run = self._latest.get(run_id)
        is_retried = details.previous_state in TERMINAL and self.request is not None
        if run is None or run.end <= now or (is_retried and run.request is not self.request):
            run = self._begin(now, run_id, details, fired_ms)
        if details.state == State.ACTIVE:
            self._started_jobs.add(event.job)
            run.started = min(run.started, now)
        has_started = event.job in self._started_jobs
        pending[event.job] = PendingJob(details.queue, State(details.state), has_started)
        return run_id

    def _begin(self, now, run_id, details, fired_ms):
        earlier = self._latest.get(run_id)
        if earlier is not None:
            earlier.end = min(earlier.end, now)
        tick = self._scenario.moment_of(details.tick_ms) if details.scheduler else None
        request = None
        if fired_ms is not None:
            origin = Origin.SCHEDULE
            tick = self._scenario.moment_of(fired_ms)
        elif self.request is not None:
            request = self.request
            origin = request.origin
        elif tick is not None:
            request = self.repair
            origin = Origin.REPAIR
        else:
            origin = Origin.APPLICATION
        run = Run(run_id, origin, request, tick, now)
        self.runs.append(run)
        self._latest[run_id] = run
        return run
