"""The job model. A store loads a `Job`, passes it to a rule in this package, and saves the
resulting `Change`.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from anvilmq_broker.domain import events
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
)
from anvilmq_broker.domain.messages.jobs import AttemptRecord, Policy
from anvilmq_broker.domain.state import (
    AttemptOutcomeOrZero,
    FinishReasonOrZero,
    SettleOutcome,
    SettleOutcomeOrZero,
    State,
    StateOrZero,
)

FRONT_READY_AT: Final = 0
"""The `ready_at_ms` that puts a job ahead of others with the same priority.

Such jobs get decreasing `ready_seq` values, so the one that was moved last starts first.
"""

# Bits of `Job.graph_flags`.
IN_GRAPH: Final = 1
"""The job is the root of a graph, a step or an item."""
HELD: Final = 2
"""The graph decides when the job proceeds. The hold counts as one pending child, so real children
cannot end it.
"""
CONTROL_NODE: Final = 4
"""The broker completes this node. It stays held until then, so it is never delivered."""
UNRESOLVED: Final = 8
"""The results or the item that the node refers to have not been applied yet."""
OWNER: Final = 16
"""The node's children wait until it has started and is no longer UNRESOLVED. A graph's root is an
owner only if it is nested, or has a deadline, clean-up steps or a concurrency limit.
"""
CLEANING: Final = 32
"""The owner has let its clean-up steps start."""
CLEANUP: Final = 64
"""The node is a clean-up step."""


class Context(msgspec.Struct, frozen=True):
    """The outside inputs to a state transition.

    Attributes:
        now_ms: The time of the transaction.
        spread: Returns a random number in [0, 1) for jitter.
        front: Returns the next `ready_seq` for a job that goes to the front of the ready queue.
    """

    now_ms: int
    spread: Callable[[], float]
    front: Callable[[], int]


NO_SCHEDULER: Final = 0
"""The number in a backfill's Origin. Results and open runs are matched by row ID, whereas listings
use the name.
"""


class Origin(msgspec.Struct, frozen=True):
    """The scheduler and fire time that created a job. `number` is the scheduler's row ID, which is
    never reused.

    Attributes:
        date: The run's `$(run.date)`, or None if it is unknown.
        has_other_inputs: 1 if the run has other data or parameters than its scheduler (rule 6.10).
        previous_ms: The tick before this one, if there is one (rule 6.22).
        previous_date: The date of that tick.
    """

    number: int
    scheduler: str
    tick_ms: int
    date: str | None = None
    has_other_inputs: int | None = None
    previous_ms: int | None = None
    previous_date: str | None = None


class FlowPosition(msgspec.Struct, frozen=True, gc=False):
    """A new job's position in its flow. The root has level 1. `children` counts direct children."""

    flow: JobRef
    level: int
    children: int
    graph_flags: int = 0
    called: bool = False


class Gate(msgspec.Struct, frozen=True):
    """Options of a parent job that apply once, when it first stops waiting for children."""

    delay_ms: int = 0
    expires_after_ms: int = 0
    lifo: bool = False


class Job(msgspec.Struct, frozen=True):
    """The state of a job, without its payload or result. Unset times are 0.

    Attributes:
        run_at_ms: When the job is due, or when it was queued if it has no delay.
        ready_at_ms: Together with `ready_seq`, the job's position in the ready queue. None if it is
            not queued.
        token: The lease token, which is set only while the job is active.
        last_token: Together with `last_outcome` and `last_state`, the latest settlement, which is
            kept for replay.
        caused_by: The scheduled run that replaced this job, or the child that caused it to fail.
        flow: The root job of the flow that contains this job.
        level: Depth in the flow, where the root is 1.
        pending: Number of children that the job is waiting for.
        past_starts: Number of starts before the last manual retry or suspension.
        excused_starts: Number of later starts that the broker has exempted from `max_starts`.
            Workers recognize a manual retry by `past_starts`, so that cannot include them.
        absolute_start: Whether the producer gave the due time as a date. A change of the clock does
            not move it.
        absolute_expiry: The same for the expiry time.
        successor: Whether the job is waiting for another job with the same deduplication ID to
            finish (keep-last mode). Until then, it stays out of the ready queue and its group.
        durable: Whether the job has checkpoints or signals.
        compensates: Whether the handler has asked to run again if the job is cancelled (rule
            10.10).
        compensating: Whether the job has been cancelled, and is finishing its compensation.
        on_hold: Whether the job is waiting for code that fits its checkpoints (rule 10.11).
        timed_out: Whether this graph has passed its deadline, and is waiting for clean-up before it
            fails. For an active job, whether its attempt has timed out, and is waiting for the
            handler to stop (rule 9.14).
        called: Whether the job's parent called it, and must be woken when it finishes.
        group_id: The job's group, if any. The group then decides the job's position in the ready
            queue, so the store ignores any position that a transition sets.
    """

    number: int
    created_ms: int
    queue: str
    name: str
    state: State
    priority: int
    run_at_ms: int
    ready_at_ms: int | None = None
    ready_seq: int | None = None
    policy: Policy = Policy()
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
    finish_reason: FinishReasonOrZero = 0
    finish_message: str = ""
    cancel_requested: bool = False
    last_token: str = ""
    last_outcome: SettleOutcomeOrZero = 0
    last_state: StateOrZero = 0
    key: str = ""
    singleton: bool = False
    revision: int = 0
    origin: Origin | None = None
    caused_by: JobRef | None = None
    flow: JobRef | None = None
    level: int = 0
    pending: int = 0
    gate: Gate | None = None
    past_starts: int = 0
    excused_starts: int = 0
    absolute_start: bool = False
    absolute_expiry: bool = False
    group_id: str = ""
    order_key: int = 0
    deduplication: Deduplication | None = None
    successor: bool = False
    graph_flags: int = 0
    durable: bool = False
    called: bool = False
    custom_id: str = ""
    compensates: bool = False
    compensating: bool = False
    timed_out: bool = False
    on_hold: bool = False

    @property
    def scheduler(self) -> str:
        """The name of the scheduler that created the job, or an empty string."""
        return self.origin.scheduler if self.origin else ""

    @property
    def links(self) -> events.Links | None:
        """The job's scheduler, fire time, group and flow, for events that may outlive its row."""
        if self.origin is None and self.flow is None and not self.group_id:
            return None
        return self.scheduler, self.origin.tick_ms if self.origin else 0, self.group_id, self.flow

    @property
    def completed_on_first_start(self) -> bool:
        """Whether the job's only attempt completed it. Such an attempt is not in the history."""
        return (
            self.starts == 1
            and self.last_outcome == SettleOutcome.COMPLETE
            and self.last_state == State.COMPLETED
        )

    @property
    def starts_exhausted(self) -> bool:
        """Whether the job has reached `max_starts` (rule 1.7)."""
        return self.starts - self.past_starts - self.excused_starts >= self.policy.max_starts

    @property
    def returned_after_cancellation(self) -> bool:
        """Whether the job is cancelled, although its last handler reported a success (rule 1.9)."""
        return (
            self.state is State.CANCELLED
            and self.last_outcome == SettleOutcome.COMPLETE
            and self.last_state == State.CANCELLED
            and not self.compensating
        )

    @property
    def undoes_cancellation(self) -> bool:
        """Whether a manual retry goes back to before the cancellation. After a failed compensation,
        it continues that.
        """
        return self.compensating and self.state is State.CANCELLED

    def is_suspended(self, now_ms: int) -> bool:
        """Return whether the handler suspended the job in its last run, and nothing has woken it
        yet (rule 10.2).
        """
        was_suspended = (
            self.last_outcome == SettleOutcome.SUSPEND and self.starts == self.past_starts
        )
        return was_suspended and not (self.terminal or self.on_hold) and self.run_at_ms > now_ms

    @property
    def terminal(self) -> bool:
        """Whether the job has finished."""
        return self.state >= State.COMPLETED

    @property
    def is_held(self) -> bool:
        """Whether the job is waiting for its graph to release or complete it."""
        return bool(self.graph_flags & HELD) and self.state is State.WAITING_CHILDREN

    @property
    def is_graph_root(self) -> bool:
        """Whether this is the root of a graph that is its own flow, or that a handler called."""
        return bool(self.graph_flags) and (self.level == 1 or self.called)

    @property
    def is_control_node(self) -> bool:
        """Whether this is a node of a graph that the broker completes without a worker."""
        return bool(self.graph_flags & CONTROL_NODE)

    @property
    def is_stopping(self) -> bool:
        """Whether this node without a job was cancelled or timed out, and is waiting for the
        clean-up below it.
        """
        return (
            self.is_control_node and not self.terminal and (self.cancel_requested or self.timed_out)
        )

    @property
    def is_unopened(self) -> bool:
        """Whether this is an owner that has yet to let its children proceed."""
        return self.is_held and self.graph_flags & (OWNER | UNRESOLVED) == OWNER | UNRESOLVED

    @property
    def awaits_slot(self) -> bool:
        """Whether this graph is waiting for a slot. Only that wait and stopping give an unopened
        owner a timer.
        """
        return self.is_unopened and bool(self.expires_at_ms) and not self.is_stopping

    @property
    def due_at_ms(self) -> int:
        """When the job is due, or 0 if it has never been delayed or requeued."""
        return (
            self.run_at_ms if self.state is State.DELAYED or self.run_at_ms > self.created_ms else 0
        )

    @property
    def ref(self) -> JobRef:
        return JobRef(self.number, self.created_ms)


class AttemptEnd(msgspec.Struct, frozen=True):
    """An attempt that ended without completing the job.

    `settle_outcome` and `settled_state` hold the worker's settlement and the response to it, for
    replay. Both are 0 if the worker did not settle the attempt.
    """

    record: AttemptRecord
    token: str
    settle_outcome: SettleOutcomeOrZero = 0
    settled_state: StateOrZero = 0


class Change(msgspec.Struct, frozen=True):
    """A job before and after a transition, the event to log, and any attempt that ended."""

    before: Job
    job: Job
    event: events.Kind
    attempt_end: AttemptEnd | None = None
    attempt_outcome: AttemptOutcomeOrZero = 0
    result: bytes = b""
    result_content_type: str = ""

    @property
    def ended(self) -> bool:
        """Whether this change moved the job to a terminal state."""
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
            links=job.links if job.finished_at_ms else None,
        )


def log_removal(job: Job, log: events.Log) -> None:
    """Append a REMOVED event to the transaction's log."""
    log.add(
        events.Kind.REMOVED, job.queue, job.name, job.state, job.state, job.number, job.created_ms, job.attempt,
        job.worker_id if job.token else "", links=job.links,
    )  # fmt: skip


def truncate_message(message: str) -> str:
    """Shorten an error to 1,000 characters for `finish_message`. The attempt keeps all of it."""
    return message if len(message) <= 1_000 else f"{message[:999]}…"
