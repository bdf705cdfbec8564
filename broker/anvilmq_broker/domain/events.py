"""The durable event log. Each event is written in the transaction of its change (rule 1.13)."""

from enum import IntEnum
from typing import Final

import msgspec

from anvilmq_broker.domain.messages.common import JobRef

MAX_PROGRESS_CHARS: Final = 1_024
"""Larger progress values are left out of the log, which could grow by 64 KiB per event."""

Links = tuple[str, int, str, JobRef | None]
"""The scheduler that created a job, its fire time, its group ID and the root job of its flow."""


class Kind(IntEnum):
    """The type of an event. The values match the gRPC API."""

    ADDED = 1
    DUPLICATE = 2
    STARTED = 3
    PROGRESS = 4
    COMPLETED = 5
    RETRYING = 6
    FAILED = 7
    CANCELLED = 8
    STALLED = 9
    RELEASED = 10
    AWAITS_CHILDREN = 11
    CHILDREN_DONE = 12
    PROMOTED = 13
    UPDATED = 14
    RETRIED = 15
    CANCEL_REQUESTED = 16
    REMOVED = 17
    QUEUE_PAUSED = 18
    QUEUE_RESUMED = 19
    QUEUE_UPDATED = 20
    GROUP_PAUSED = 21
    GROUP_HALTED = 22
    GROUP_RESUMED = 23
    SCHEDULER_TICKED = 24
    SCHEDULER_SKIPPED = 25
    SCHEDULER_CHANGED = 26


class EventSeries(msgspec.Struct, array_like=True):
    """Consecutive events that differ only in their job. Fields that do not apply are zero or empty.

    Attributes:
        jobs: A flat list with the number, creation time and attempt of each job. A scheduler event
            that created no job has three zeros.
        error: The error type and message, for RETRYING and FAILED events.
        scheduler: Together with the next three fields, the job's `Links`. To keep writes cheap,
            most job events omit them, and readers take them from the job's row.
    """

    kind: int
    queue: str
    name: str
    state: int
    previous_state: int
    jobs: list[int]
    worker_id: str = ""
    finish_reason: int = 0
    due_at_ms: int = 0
    matched_by: int = 0
    error: tuple[str, str] | None = None
    scheduler: str = ""
    tick_ms: int = 0
    group_id: str = ""
    flow: JobRef | None = None
    progress_json: str = ""


class Log:
    """Collects a transaction's events in order, merging similar consecutive ones into a series."""

    __slots__ = ("_last", "count", "runs")

    def __init__(self) -> None:
        self.runs: list[EventSeries] = []
        self.count = 0
        self._last: tuple[object, ...] = ()

    def add(
        self,
        kind: Kind,
        queue: str,
        name: str,
        state: int,
        previous_state: int,
        number: int,
        created_ms: int,
        attempt: int,
        worker_id: str = "",
        finish_reason: int = 0,
        due_at_ms: int = 0,
        matched_by: int = 0,
        error: tuple[str, str] | None = None,
        links: Links | None = None,
    ) -> None:
        """Append one event. See `EventSeries` for the fields."""
        self.add_run(
            kind, queue, name, state, previous_state, [number, created_ms, attempt], worker_id, finish_reason, due_at_ms,
            matched_by, error, links,
        )  # fmt: skip

    def add_run(
        self,
        kind: Kind,
        queue: str,
        name: str,
        state: int,
        previous_state: int,
        jobs: list[int],
        worker_id: str = "",
        finish_reason: int = 0,
        due_at_ms: int = 0,
        matched_by: int = 0,
        error: tuple[str, str] | None = None,
        links: Links | None = None,
    ) -> None:
        """Append the same event for several jobs. The log takes ownership of the `jobs` list."""
        signature = (
            kind,
            queue,
            name,
            state,
            previous_state,
            worker_id,
            finish_reason,
            due_at_ms,
            matched_by,
            error,
        )
        self.count += len(jobs) // 3
        if signature == self._last and links is None:
            self.runs[-1].jobs += jobs
            return
        self._last = signature
        run = EventSeries(
            kind,
            queue,
            name,
            state,
            previous_state,
            jobs,
            worker_id,
            finish_reason,
            due_at_ms,
            matched_by,
            error,
        )
        if links is not None:
            run.scheduler, run.tick_ms, run.group_id, run.flow = links
            self._last = ()
        self.runs.append(run)

    def add_single(self, run: EventSeries) -> None:
        """Append one event that is never merged with its neighbours."""
        self.count += 1
        self._last = ()
        self.runs.append(run)

    def add_tick(
        self,
        kind: Kind,
        scheduler: str,
        tick_ms: int = 0,
        queue: str = "",
        name: str = "",
        job: tuple[int, int] = (0, 0),
    ) -> None:
        """Append a scheduler event. `job` is the number and creation time of the created job."""
        self.add_single(
            EventSeries(kind, queue, name, 0, 0, [*job, 0], scheduler=scheduler, tick_ms=tick_ms)
        )

    def add_control(
        self, kind: Kind, queue: str, group_id: str = "", job: tuple[int, int] = (0, 0)
    ) -> None:
        """Append an event about a queue or group. `job` is the number and creation time of the job
        that caused it.
        """
        self.add_single(EventSeries(kind, queue, "", 0, 0, [*job, 0], group_id=group_id))

    def mark(self) -> tuple[int, int, int]:
        """Return a savepoint that can be passed to `reset`."""
        return len(self.runs), len(self.runs[-1].jobs) if self.runs else 0, self.count

    def reset(self, mark: tuple[int, int, int]) -> None:
        """Discard the events added since `mark`."""
        runs, jobs, self.count = mark
        del self.runs[runs:]
        if self.runs:
            del self.runs[-1].jobs[jobs:]
        self._last = ()
