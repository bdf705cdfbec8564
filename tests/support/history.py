"""Checks events observed by clients against the broker's guarantees, without using its internals.

A test records adds and their responses, handler starts and ends, parent-child relationships, and
the final state of each job. `History.violations` then lists every broken guarantee.
"""

import dataclasses
import enum
import functools
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

_IN_TIME = 0.8
"""The part of a timeout that is certainly available, because it begins before the job reaches its
handler.
"""


class AddOutcome(enum.Enum):
    """The outcome of an add as seen by its caller."""

    ACKNOWLEDGED = "acknowledged"
    UNKNOWN = "unknown"
    REJECTED = "rejected"


@dataclasses.dataclass(frozen=True)
class Add:
    """A request to add one job, identified by its unique payload.

    Attributes:
        job_id: The ID from the response, or an empty string if it is unknown.
        unit: Identifies a group of jobs that must be added atomically. It is empty for a single
            job.
        ends: The job's expected final state.
    """

    payload: str
    outcome: AddOutcome
    job_id: str = ""
    unit: str = ""
    ends: str = "completed"


@dataclasses.dataclass(frozen=True)
class Edge:
    """A dependency of a parent on a child, both identified by payload.

    Attributes:
        since_s: When the caller learned that the child was accepted. It is 0 if the child was added
            with its parent, and infinite if the response was lost.
        on_failure: The child's failure policy.
    """

    parent: str
    child: str
    since_s: float = 0.0
    on_failure: str = "ignore"


@dataclasses.dataclass(frozen=True)
class Start:
    """The start of a handler. The pair (job_id, starts) identifies the attempt."""

    payload: str
    job_id: str
    starts: int
    attempt: int
    at_s: float


@dataclasses.dataclass(frozen=True)
class End:
    """The end of a handler, recorded before the result is sent to the broker."""

    payload: str
    job_id: str
    starts: int
    completed: bool
    at_s: float


@dataclasses.dataclass(frozen=True)
class Final:
    """A job's state at the end of the test."""

    payload: str
    job_id: str
    state: str
    attempt: int
    max_attempts: int
    stalled_count: int = 0
    timeout_s: float = math.inf
    timeouts: int = 0
    """The number of attempts that the broker recorded as timed out."""


@dataclasses.dataclass
class History:
    """The recorded events, in any order."""

    adds: list[Add] = dataclasses.field(default_factory=list)
    edges: list[Edge] = dataclasses.field(default_factory=list)
    starts: list[Start] = dataclasses.field(default_factory=list)
    ends: list[End] = dataclasses.field(default_factory=list)
    finals: list[Final] = dataclasses.field(default_factory=list)

    def violations(self) -> list[str]:
        """Return one message for each violated guarantee."""
        return [
            *self._lost(),
            *self._unexpected(),
            *self._duplicated(),
            *self._started_twice(),
            *self._completed_twice(),
            *_Flows(self).started_early(),
            *self._not_finished(),
            *self._attempts(),
            *self._punished_for_downtime(),
        ]

    def _lost(self) -> Iterable[str]:
        kept = {final.payload for final in self.finals}
        units: dict[str, set[bool]] = defaultdict(set)
        for add in self.adds:
            if add.outcome is AddOutcome.ACKNOWLEDGED and add.payload not in kept:
                yield f"lost: {add.payload} {add.job_id} was acknowledged but is missing"
            if add.unit:
                units[add.unit].add(add.payload in kept)
        yield from (
            f"lost: {unit} was only partly stored"
            for unit, present in units.items()
            if len(present) > 1
        )

    def _unexpected(self) -> Iterable[str]:
        added = {add.payload for add in self.adds if add.outcome is not AddOutcome.REJECTED}
        seen = {start.payload for start in self.starts} | {final.payload for final in self.finals}
        return (
            f"unexpected: {payload} exists but was never added" for payload in sorted(seen - added)
        )

    def _duplicated(self) -> Iterable[str]:
        jobs: dict[str, set[str]] = defaultdict(set)
        seen: Iterable[Add | Start | Final] = (*self.adds, *self.starts, *self.finals)
        for event in seen:
            if event.job_id:
                jobs[event.payload].add(event.job_id)
        many = {payload: ids for payload, ids in jobs.items() if len(ids) > 1}
        return (
            f"duplicated: {payload} is {len(ids)} jobs: {sorted(ids)}"
            for payload, ids in many.items()
        )

    def _started_twice(self) -> Iterable[str]:
        counted = Counter((start.job_id, start.starts) for start in self.starts)
        return (
            f"token: start {starts} of {job_id} reached {times} handlers"
            for (job_id, starts), times in counted.items()
            if times > 1
        )

    def _completed_twice(self) -> Iterable[str]:
        stalls = {final.job_id: final.stalled_count for final in self.finals}
        counted = Counter(end.job_id for end in self.ends if end.completed)
        return (
            # A handler may succeed again only if its earlier result was discarded because the lease
            # expired.
            f"completion: {job_id} completed {times} times, its lease was lost {stalls.get(job_id, 0)} times"
            for job_id, times in counted.items()
            if times > 1 + stalls.get(job_id, 0)
        )

    def _not_finished(self) -> Iterable[str]:
        due = {add.payload: add.ends for add in self.adds}
        return (
            f"end: {final.payload} {final.job_id} is {final.state} after the drain"
            for final in self.finals
            if final.state != due.get(final.payload, "completed")
        )

    def _attempts(self) -> Iterable[str]:
        return (
            f"attempts: {final.job_id} counts {final.attempt} of {final.max_attempts}"
            for final in self.finals
            if final.attempt > final.max_attempts
        )

    def _punished_for_downtime(self) -> Iterable[str]:
        """Check that a job with a timeout neither times out nor runs again once its handler has
        returned in time.
        """
        finals = {final.job_id: final for final in self.finals if final.timeout_s < math.inf}
        began = {(start.job_id, start.starts): start.at_s for start in self.starts}
        for end in self.ends:
            final = finals.get(end.job_id)
            if (
                final
                and end.completed
                and end.at_s - began[end.job_id, end.starts] < final.timeout_s * _IN_TIME
            ):
                overran = sum(
                    job_id == end.job_id and starts < end.starts for job_id, starts in began
                )
                ran_again = any(
                    job_id == end.job_id and starts > end.starts for job_id, starts in began
                )
                if ran_again or final.timeouts > overran:
                    yield f"timeout: start {end.starts} of {end.job_id} finished in time, but its result was discarded"


class _Flows:
    """Checks that a parent starts only after its accepted children finish, unless a failure policy
    releases it.
    """

    def __init__(self, history: History) -> None:
        self._children: Mapping[str, list[Edge]] = defaultdict(list)
        for edge in history.edges:
            self._children[edge.parent].append(edge)
        self._fails = {add.payload for add in history.adds if add.ends == "failed"}
        self._starts: Mapping[str, list[Start]] = defaultdict(list)
        for start in history.starts:
            self._starts[start.payload].append(start)
        self._ends = {(end.job_id, end.starts): end.at_s for end in history.ends}
        self._ended = functools.cache(self._ended_s)

    def started_early(self) -> Iterable[str]:
        for parent, edges in self._children.items():
            released = self._first_failure(parent, "continue_parent")
            for edge in edges:
                began = min(
                    [edge.since_s, *(start.at_s for start in self._starts.get(edge.child, ()))]
                )
                if edge.on_failure == "fail_parent" and edge.child in self._fails:
                    until = math.inf
                else:
                    until = min(self._ended(edge.child), released)
                for start in self._starts.get(parent, ()):
                    if began <= start.at_s < until:
                        yield f"parent: start {start.starts} of {parent} came before {edge.child} finished"

    def _ended_s(self, payload: str) -> float:
        """Return when the job finished according to its handlers, or infinity if unobserved."""
        starts = self._starts.get(payload, ())
        if not starts:
            # A job that never ran can only have finished because a child failed.
            return self._first_failure(payload, "fail_parent")
        newest = max(starts, key=lambda start: start.starts)
        return self._ends.get((newest.job_id, newest.starts), math.inf)

    def _first_failure(self, parent: str, on_failure: str) -> float:
        failures = (
            self._ended(edge.child)
            for edge in self._children.get(parent, ())
            if edge.on_failure == on_failure and edge.child in self._fails
        )
        return min(failures, default=math.inf)
