"""Messages for inspecting, cancelling, retrying and deleting jobs."""

import msgspec

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.messages.attempts import (
    ErrorInfo,
    LogLine,
    Retention,
)
from anvilmq_broker.domain.messages.checkpoints import Checkpoint
from anvilmq_broker.domain.messages.common import Blocked, Confirmation, JobRef, Node, Value
from anvilmq_broker.domain.state import (
    AttemptOutcomeOrZero,
    FinishReasonOrZero,
    State,
    StateOrZero,
    WaitReason,
)


class CancelJob(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Cancel a job unless it has already finished (rule 1.9).

    Returns CancelledJob, or rejects with JOB_NOT_FOUND or SCOPE_MISSING.
    """

    ref: JobRef
    reason: str = ""
    cascade: bool = False
    allowed: list[str] | None = None
    force: bool = False
    token_name: str = ""
    handler_removed: bool = False


class CancelledJob(msgspec.Struct, frozen=True, array_like=True, tag=108):
    """The job's state after CancelJob.

    Attributes:
        signalled: Whether the job is active and its worker was asked to stop.
        ended_before: Whether the job had already finished.
    """

    state: State
    signalled: bool
    ended_before: bool = False
    warnings: tuple[str, ...] = ()


class RetryJob(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Run a finished job again, with at least one attempt (rule 1.5).

    The job waits for its unfinished children. If its parent is still waiting for children, the
    parent also waits for this job (rule 5.7). With `restart`, its checkpoints and called children
    are deleted first (rule 10.6). `include_overtaken` is the part of `force` for rule 3.9.

    Returns RetriedJob, or rejects with JOB_NOT_FOUND, JOB_STATE or KEY_HELD.
    """

    ref: JobRef
    reset_attempts: bool = False
    restart: bool = False
    allowed: list[str] | None = None
    if_state: StateOrZero = 0
    keep_attempts: bool = False
    lifo: bool = False
    force: bool = False
    include_overtaken: bool = False
    confirmed: Confirmation | None = None


class RetriedJob(msgspec.Struct, frozen=True, array_like=True, tag=118):
    """The job's state after RetryJob, and the steps that had run after a failure that it discarded
    (rule 10.6).
    """

    state: State
    later_steps: tuple[str, ...] = ()
    pinned_templates: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class DeleteJob(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Delete a job and its descendants. Unless `force` is set, none of them can be active (rule
    5.7).

    Returns DeletedJobs, or rejects with JOB_ACTIVE, JOB_NOT_FOUND or SCOPE_MISSING.
    """

    ref: JobRef
    force: bool = False
    allow_missing: bool = False
    allowed: list[str] | None = None
    keep_for_parent: bool = False


class DeletedJobs(msgspec.Struct, frozen=True, array_like=True, tag=120):
    """The number of jobs that were deleted."""

    count: int


class Policy(Value, frozen=True):
    """A job's effective options, resolved when it was added (rule 1.6).

    If a retention field is None, the queue's current retention applies.

    Attributes:
        own_max_attempts: Whether the job set its own attempt limit. None means that it did if the
            limit differs from the default.
        own_attempt_timeout: Whether the job set its own attempt timeout, with the same meaning for
            None.
    """

    max_attempts: int = 3
    backoff: Backoff = Backoff()
    lease_ms: int = 30_000
    attempt_timeout_ms: int = 0
    max_stalled: int = 3
    max_starts: int = 100
    retain_completed_ms: int | None = None
    retain_failed_ms: int | None = None
    receipt_ttl_ms: int = 86_400_000
    own_max_attempts: bool | None = None
    own_attempt_timeout: bool | None = None
    keep_completed: int | None = None
    keep_failed: int | None = None

    def retention(self, state: int) -> Retention:
        """Return the job's own retention for a terminal state."""
        if state == State.COMPLETED:
            return Retention(self.retain_completed_ms, self.keep_completed)
        return Retention(self.retain_failed_ms, self.keep_failed)


class AttemptRecord(Value, frozen=True):
    """One attempt in a job's history.

    Attributes:
        start: The job's start count when the attempt began.
        handler_returned: Whether the handler reported a success after the job was cancelled.
    """

    number: int
    start: int
    worker_id: str
    started_at_ms: int
    ended_at_ms: int
    outcome: AttemptOutcomeOrZero
    error: ErrorInfo | None = None
    handler_returned: bool = False


class Wait(Value, frozen=True):
    """Explains why an unfinished job is not running.

    `holder` is the job that it is waiting for. `holder_state` is set only if that is a finished
    child that blocks it.

    Attributes:
        running_suspects: For a suspect, the other suspects that are running, by worker (rule 1.14).
        behind_suspect: Whether `running_suspects` applies to the head of the job's group instead of
            the job itself.
    """

    reason: WaitReason
    holder: JobRef | None = None
    holder_worker_id: str = ""
    since_at_ms: int = 0
    until_at_ms: int = 0
    jobs_ahead: int = 0
    pending_children: int = 0
    by_group: bool = False
    holder_state: StateOrZero = 0
    running_suspects: dict[str, JobRef] | None = None
    behind_suspect: bool = False
    steps: tuple[str, ...] = ()
    checkpoints: list[Checkpoint] = []
    unread: tuple[str, ...] = ()
    share_holders: tuple[JobRef, ...] = ()


class JobRecord(Value, frozen=True):
    """A job as returned by queries.

    The payload, headers, policy, result, progress and attempts are included only in the full view.

    Attributes:
        state: The stored state. The reader must report a delayed job as waiting once it is due.
        lease_expires_at_ms: When the lease expires. The engine sets this.
        in_restart_grace: Whether a restart grace period extends the lease. The engine sets this.
        is_old_failure: Whether the job is an old failure or is kept for one.
        former_custom_id: The custom ID of a finished job that no longer holds it.
        caused_by: The scheduled run that replaced this job, or the child that caused it to fail.
        node: The job's position in its flow, if it is part of one.
    """

    number: int
    created_ms: int
    queue: str
    name: str
    state: State
    priority: int
    attempt: int
    starts: int
    stalled: int
    due_at_ms: int
    started_at_ms: int
    finished_at_ms: int
    expires_at_ms: int
    worker_id: str
    finish_reason: FinishReasonOrZero
    finish_message: str
    cancel_requested: bool
    revision: int
    labels: dict[str, str] | None = None
    key: str = ""
    singleton: bool = False
    group_id: str = ""
    order_key: int = 0
    data: bytes = b""
    content_type: str = ""
    headers: dict[str, str] | None = None
    policy: Policy | None = None
    result: bytes = b""
    result_content_type: str = ""
    progress_json: str = ""
    attempts: list[AttemptRecord] = []
    wait: Wait | None = None
    lease_expires_at_ms: int = 0
    scheduler: str = ""
    tick_at_ms: int = 0
    caused_by: JobRef | None = None
    node: Node | None = None
    pending_children: int = 0
    deduplication_id: str = ""
    last_error: str = ""
    data_preview: bytes = b""
    custom_id: str = ""
    past_starts: int = 0
    checkpoints: list[Checkpoint] | None = None
    is_control_node: bool = False
    blocked: Blocked | None = None
    waiting_approvals: int = 0
    pinned_spec_hashes: dict[str, str] | None = None
    in_restart_grace: bool = False
    is_old_failure: bool = False
    former_custom_id: str = ""


class GetJob(msgspec.Struct, frozen=True, array_like=True, tag=50):
    """Get a job. Returns JobFound, or rejects with JOB_NOT_FOUND.

    Attributes:
        full: Whether to include the payload, result, attempts and policy.
        wait: Whether to include the reason that the job is not running and, with `full`, its
            checkpoints.
        allowed: The caller's queue patterns, which decide whether that reason names the holder of a
            slot.
    """

    ref: JobRef
    full: bool = True
    wait: bool = False
    allowed: list[str] | None = None


class JobFound(msgspec.Struct, frozen=True, array_like=True, tag=150):
    """The result of GetJob or WaitJob."""

    job: JobRecord


class WaitJob(msgspec.Struct, frozen=True, array_like=True, tag=51):
    """Return JobFound when the job finishes or after `wait_ms` (at most 60,000), whichever comes
    first.

    Attributes:
        allowed: The caller's queue patterns. A job in any other queue is returned at once, so that
            the gateway can reject the call.
    """

    ref: JobRef
    wait_ms: int
    full: bool = True
    allowed: list[str] | None = None


class JobFilter(Value, frozen=True):
    """Conditions that a job must all meet. An empty field matches every job.

    Attributes:
        states: States as reported to clients, so a delayed job that is due counts as waiting.
        search: Text to find in a job, as `domain/search.py` defines it. Only listings apply it.
        scheduler: The exact scheduler name. Jobs from a deleted scheduler with that name also
            match.
        before_ms: Leaves out the jobs that were added, became due or finished at or after then.
    """

    queue: str = ""
    states: list[State] = []
    name: str = ""
    labels: dict[str, str] = {}
    created_after_ms: int = 0
    created_before_ms: int = 0
    finished_before_ms: int = 0
    finish_reason: FinishReasonOrZero = 0
    search: str = ""
    group_id: str = ""
    allowed: list[str] | None = None
    scheduler: str = ""
    flow: JobRef | None = None
    search_contents: bool = False
    error: str = ""
    error_group: str = ""
    retrying: bool = False
    finished_after_ms: int = 0
    worker_id: str = ""
    custom_id: str = ""
    prioritized: bool | None = None
    priority: int | None = None
    due_before_ms: int = 0
    custom_ids: frozenset[str] = frozenset()
    jobs: frozenset[JobRef] = frozenset()
    error_message: str = ""
    before_ms: int = 0


class ListJobs(msgspec.Struct, frozen=True, array_like=True, tag=52):
    """List up to `limit` jobs by number, scanning at most `scan_limit` rows, or 10,000. Returns
    JobPage.

    Attributes:
        after_finished_ms: When the job numbered `after` finished, or 0 if it had not. Orders by
            finish time use it.
        group_errors: Summarize retrying and failed jobs instead of listing jobs.
        skip: Number of matching jobs to leave out at the start of the page.
    """

    filter: JobFilter
    limit: int = 100
    after: int | None = None
    oldest_first: bool = False
    full: bool = False
    skip_total: bool = False
    scan_limit: int = 0
    by_finish_time: bool = False
    after_finished_ms: int = 0
    previews: bool = False
    group_errors: bool = False
    skip: int = 0
    split_messages: bool = False


class ErrorGroup(msgspec.Struct, array_like=True):
    """The failed and retrying jobs whose errors have the same pattern."""

    pattern: str
    first_at_ms: int
    last_at_ms: int
    last_error: str
    last_job: JobRef
    failed: int = 0
    retrying: int = 0
    queues: set[str] = set()
    names: set[str] = set()
    messages: set[str] = set()


class JobPage(msgspec.Struct, frozen=True, array_like=True, tag=152):
    """A page of jobs. `total` is set only on the first page and is capped at 10,000."""

    jobs: list[JobRecord]
    next: int | None
    total: int = 0
    total_is_capped: bool = False
    next_finished_ms: int = 0
    error_groups: list[ErrorGroup] = []
    skipped: int = 0


class ListJobLogs(msgspec.Struct, frozen=True, array_like=True, tag=53):
    """List a job's log lines, oldest first. Returns LogPage, or rejects with JOB_NOT_FOUND."""

    ref: JobRef
    limit: int = 100
    after: int = 0


class LogPage(msgspec.Struct, frozen=True, array_like=True, tag=153):
    """A page of log lines."""

    lines: list[LogLine]
    next: int | None
