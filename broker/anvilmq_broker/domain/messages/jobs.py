"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.messages.attempts import (
    ErrorInfo,
    LogLine,
)
from anvilmq_broker.domain.messages.common import JobRef, Node, Value


class CancelJob(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Cancel from any state [1.9]; a terminal job is left as it is. allowed: as in CancelFlow.

    Answer: CancelledJob, or Rejection JOB_NOT_FOUND, SCOPE_MISSING.
    """

    ref: JobRef
    reason: str = ""
    cascade: bool = False
    allowed: list[str] | None = None


class CancelledJob(msgspec.Struct, frozen=True, array_like=True, tag=108):
    """State after the commit. signalled: it is active, and its worker is told. ended_before: it was terminal already."""

    state: int
    signalled: bool
    ended_before: bool = False


class RetryJob(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Run a job that has ended once more [1.5]; with at least one attempt. reset_attempts: from attempt 1.

    It waits for its children that have not ended, and its parent, as far as that waits for children, for it [5.7].
    Answer: RetriedJob, or Rejection JOB_NOT_FOUND, JOB_STATE, KEY_HELD.
    """

    ref: JobRef
    reset_attempts: bool = False


class RetriedJob(msgspec.Struct, frozen=True, array_like=True, tag=118):
    """State after the commit."""

    state: int


class DeleteJob(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Remove a job and its descendants, or nothing when one of them is active, unless forced [5.7].

    allowed: as in CancelFlow. Answer: DeletedJobs, or Rejection JOB_ACTIVE, JOB_NOT_FOUND (unless allow_missing),
    SCOPE_MISSING.
    """

    ref: JobRef
    force: bool = False
    allow_missing: bool = False
    allowed: list[str] | None = None


class DeletedJobs(msgspec.Struct, frozen=True, array_like=True, tag=120):
    """Jobs removed."""

    count: int


class Policy(Value, frozen=True):
    """Options of a job in effect: job, queue and defaults merged at the add [9.23].

    retain_*_ms: None = the queue's retention, live.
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


class AttemptRecord(Value, frozen=True):
    """One ended attempt. outcome: state.AttemptOutcome, 0 = still running. start: the job's start counter then."""

    number: int
    start: int
    worker_id: str
    started_at_ms: int
    ended_at_ms: int
    outcome: int
    error: ErrorInfo | None = None


class Wait(Value, frozen=True):
    """Why a job that is neither active nor terminal does not run. reason: state.WaitReason.

    holder_state: of a child that has ended and blocks the job; 0 for any other holder.
    """

    reason: int
    holder: JobRef | None = None
    holder_worker_id: str = ""
    since_at_ms: int = 0
    until_at_ms: int = 0
    jobs_ahead: int = 0
    pending_children: int = 0
    by_group: bool = False
    holder_state: int = 0


class JobRecord(Value, frozen=True):
    """A job as the store shows it. `state` is the stored one; a due delayed job is reported as waiting by the reader.

    full-only fields are empty in lists: data, content_type, headers, policy, result*, progress_json, attempts, wait.
    lease_expires_at_ms is filled in by the engine. scheduler, tick_at_ms: as in Delivery, in lists too.
    caused_by: of a run that REPLACE cancelled, the run that took its place; of a parent that failed by it, the child.
    node: of a job in a flow.
    """

    number: int
    created_ms: int
    queue: str
    name: str
    state: int
    priority: int
    attempt: int
    starts: int
    stalled: int
    due_at_ms: int
    started_at_ms: int
    finished_at_ms: int
    expires_at_ms: int
    worker_id: str
    finish_reason: int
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


class GetJob(msgspec.Struct, frozen=True, array_like=True, tag=50):
    """Answer: JobFound or Rejection JOB_NOT_FOUND. full: with data, result, attempts, policy. wait: with the wait reason."""

    ref: JobRef
    full: bool = True
    wait: bool = False


class JobFound(msgspec.Struct, frozen=True, array_like=True, tag=150):
    """The job."""

    job: JobRecord


class WaitJob(msgspec.Struct, frozen=True, array_like=True, tag=51):
    """Answered with JobFound when the job is terminal or after wait_ms (0..60000), whichever comes first."""

    ref: JobRef
    wait_ms: int
    full: bool = True


class JobFilter(Value, frozen=True):
    """Joined by AND; empty matches all. states: reported states. allowed: queue patterns of the token, None = all.

    search: substring of the text id, the name or the key. scheduler: name of the definition that made the job,
    exact; jobs of an earlier definition of that name match too.
    """

    queue: str = ""
    states: list[int] = []
    name: str = ""
    labels: dict[str, str] = {}
    created_after_ms: int = 0
    created_before_ms: int = 0
    finished_before_ms: int = 0
    finish_reason: int = 0
    search: str = ""
    group_id: str = ""
    allowed: list[str] | None = None
    scheduler: str = ""
    flow: JobRef | None = None


class ListJobs(msgspec.Struct, frozen=True, array_like=True, tag=52):
    """One keyset page of at most `limit` (1..1000) jobs by number; walks at most 10 000 rows. Answer: JobPage.

    after: number of the last row looked at, None = first page, which also counts the matches up to 10 000.
    """

    filter: JobFilter
    limit: int = 100
    after: int | None = None
    oldest_first: bool = False
    full: bool = False


class JobPage(msgspec.Struct, frozen=True, array_like=True, tag=152):
    """next: `after` of the next page, None at the end. total: of the first page, else 0."""

    jobs: list[JobRecord]
    next: int | None
    total: int = 0
    total_is_capped: bool = False


class ListJobLogs(msgspec.Struct, frozen=True, array_like=True, tag=53):
    """Lines oldest first, after line number `after` (0 = from the start). Answer: LogPage or Rejection JOB_NOT_FOUND."""

    ref: JobRef
    limit: int = 100
    after: int = 0


class LogPage(msgspec.Struct, frozen=True, array_like=True, tag=153):
    """next: `after` of the next page, None at the end."""

    lines: list[LogLine]
    next: int | None
