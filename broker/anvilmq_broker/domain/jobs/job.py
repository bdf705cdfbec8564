"""A job's hot state and every decision about it: pure functions from (job, what happened, moment) to a Change.

The stores load a Job, ask here, and save the Change; what a rule means stands once, in this file.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.state import State

FRONT_READY_AT: Final = 0
"""`ready_at_ms` of a job at the front of its class; its `ready_seq` then falls with each such placement."""


class Context(msgspec.Struct, frozen=True):
    """What a decision may draw on: the batch's time in ms, jitter in [0, 1), the next falling number for the front."""

    now_ms: int
    spread: Callable[[], float]
    front: Callable[[], int]


class Origin(msgspec.Struct, frozen=True):
    """The definition whose tick or trigger made a job. number: the store's own, never used again."""

    number: int
    scheduler: str
    tick_ms: int


class FlowPosition(msgspec.Struct, frozen=True):
    """Where a new job stands in its flow. level: the root's is 1. children: its own."""

    flow: commands.JobRef
    level: int
    children: int


class Gate(msgspec.Struct, frozen=True):
    """What a node with children asked for and what counts from its first release, once [9.18]."""

    delay_ms: int = 0
    expires_after_ms: int = 0
    lifo: bool = False


class Job(msgspec.Struct, frozen=True):
    """The narrow row of a job.

    run_at_ms: due or arrival time. ready_at_ms, ready_seq: place in the queue's line, None = out of it (active,
    terminal, parked). token: set exactly while active. last_*: the settlement that ended the last settled attempt, for
    its replay. expires_at_ms, timeout_at_ms, started_at_ms, finished_at_ms, finish_reason: 0 = none. caused_by: the run
    that took the place of this one, or the child by which it failed.

    flow: the root of the flow it is part of. level: the root's is 1. pending: children it waits for, only while it is
    active or waiting_children. past_starts: those before its last retry by hand. dated: it was given a time of day.
    """

    number: int
    created_ms: int
    queue: str
    name: str
    state: State
    priority: int
    run_at_ms: int
    ready_at_ms: int | None
    ready_seq: int | None
    policy: commands.Policy
    expires_at_ms: int = 0
    attempt: int = 0
    starts: int = 0
    stalled: int = 0
    token: str | None = None
    worker_id: str = ""
    claim_id: str = ""
    started_at_ms: int = 0
    timeout_at_ms: int = 0
    finished_at_ms: int = 0
    finish_reason: int = 0
    finish_message: str = ""
    cancel_requested: bool = False
    last_token: str = ""
    last_outcome: int = 0
    last_state: int = 0
    key: str = ""
    singleton: bool = False
    revision: int = 0
    origin: Origin | None = None
    caused_by: commands.JobRef | None = None
    flow: commands.JobRef | None = None
    level: int = 0
    pending: int = 0
    gate: Gate | None = None
    past_starts: int = 0
    dated: bool = False

    @property
    def scheduler(self) -> str:
        """Name of the definition that made it, "" when none did."""
        return self.origin.scheduler if self.origin else ""

    @property
    def used_up(self) -> bool:
        """Whether it may not start again, however its attempts ended [1.7]."""
        return self.starts - self.past_starts >= self.policy.max_starts

    @property
    def terminal(self) -> bool:
        """Whether the job has ended."""
        return self.state >= State.COMPLETED

    @property
    def due_at_ms(self) -> int:
        """The job's own due time, 0 when it has none."""
        return self.run_at_ms if self.state is State.DELAYED or self.run_at_ms > self.created_ms else 0

    @property
    def ref(self) -> commands.JobRef:
        """Its name inside the broker."""
        return commands.JobRef(self.number, self.created_ms)


class AttemptEnd(msgspec.Struct, frozen=True):
    """An attempt that ended other than by completion. settle_outcome: 0 when no worker settled it."""

    record: commands.AttemptRecord
    token: str
    settle_outcome: int = 0
    answer_state: int = 0


class Change(msgspec.Struct, frozen=True):
    """What a decision came to: the job afterwards, the attempt that ended with it, the event to log."""

    before: Job
    job: Job
    event: events.Kind
    attempt_end: AttemptEnd | None = None
    attempt_outcome: int = 0
    result: bytes = b""
    result_content_type: str = ""

    @property
    def ended(self) -> bool:
        """Whether the job became terminal by it."""
        return self.job.terminal and not self.before.terminal

    def log_event(self, log: events.Log) -> None:
        """Append the event to the transaction's log."""
        job, end = self.job, self.attempt_end
        error = end.record.error if end else None
        log.add(
            self.event,
            job.queue,
            job.name,
            job.state,
            self.before.state,
            job.number,
            job.created_ms,
            self.before.attempt if end else job.attempt,
            self.before.worker_id if self.before.token else "",
            job.finish_reason,
            job.run_at_ms if job.state is State.DELAYED else 0,
            error=(error.type, error.message) if error else None,
        )


def log_removal(it: Job, log: events.Log) -> None:
    """Append the removal of a job to the log."""
    log.add(
        events.Kind.REMOVED, it.queue, it.name, it.state, it.state, it.number, it.created_ms, it.attempt,
        it.worker_id if it.token else "",
    )  # fmt: skip


def truncate_message(message: str) -> str:
    """At most 1 000 characters of an error, for lists and for parents; the whole of it stands with its attempt."""
    return message if len(message) <= 1_000 else f"{message[:999]}…"
