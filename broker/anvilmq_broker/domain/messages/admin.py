"""Messages for editing jobs, and for acting on all jobs that match a filter (rule 1.11)."""

from enum import StrEnum

import msgspec

from anvilmq_broker.domain.messages.common import Confirmation, JobRef, Value
from anvilmq_broker.domain.messages.jobs import JobFilter, JobRecord
from anvilmq_broker.domain.state import State


class UpdateJob(msgspec.Struct, frozen=True, array_like=True, tag=400):
    """Edit an unfinished job. Fields left as None are unchanged. Editing an active job requires its
    lease token.

    Returns EditedJob, or rejects with JOB_NOT_FOUND, JOB_STATE, LEASE_LOST, REVISION_MISMATCH or
    INVALID_FIELD.
    """

    ref: JobRef
    data: bytes | None = None
    content_type: str | None = None
    priority: int | None = None
    lifo: bool = False
    delay_ms: int | None = None
    run_at_ms: int | None = None
    if_revision: int = 0
    token: str = ""


class PromoteJob(msgspec.Struct, frozen=True, array_like=True, tag=401):
    """Make a delayed job due now. Returns Done, or rejects with JOB_NOT_FOUND or JOB_STATE.

    Attributes:
        continue_held: Whether the job must be held, and need no longer reach its saved work.
    """

    ref: JobRef
    continue_held: bool = False


class RedriveJob(msgspec.Struct, frozen=True, array_like=True, tag=403):
    """Send a dead letter back to the queue in which its cause failed (rule 1.22). Returns
    RedrivenJob. In a redrive by filter, `force` does not imply `include_overtaken`.
    """

    ref: JobRef
    allowed: list[str] | None = None
    dry_run: bool = False
    force: bool = False
    include_overtaken: bool = False
    confirmed: Confirmation | None = None


class RedrivenJob(msgspec.Struct, frozen=True, array_like=True, tag=412):
    """The job that was retried or added in place of a dead letter.

    Attributes:
        state: None if the job has already been retried, and has since been removed.
        later_steps: As in RetriedJob.
        already_retried: Whether only the dead letter was deleted, and nothing runs.
    """

    ref: JobRef
    queue: str
    state: State | None
    later_steps: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    already_retried: bool = False


class EditedJob(msgspec.Struct, frozen=True, array_like=True, tag=410):
    """The job after UpdateJob."""

    job: JobRecord


class BulkAction(StrEnum):
    """An operation on matching jobs. The values are used as metric labels."""

    RETRY = "retry"
    REDRIVE = "redrive"
    PROMOTE = "promote"
    CANCEL = "cancel"
    DELETE = "delete"
    DRAIN = "drain"
    CLEAN = "clean"
    OBLITERATE = "obliterate"


class BulkCursor(Value, frozen=True):
    """The position of a bulk action that takes several batches.

    Attributes:
        after: Number of the last job that was examined.
        last: Number of the last job to examine. Leaving out newer jobs ensures that the action
            terminates.
        started_ms: Time of the first batch.
        verified: Whether OBLITERATE has finished checking that it can delete every job.
    """

    after: int
    last: int
    started_ms: int
    verified: bool = False


class BulkBatch(msgspec.Struct, frozen=True, array_like=True, tag=402):
    """Apply an action to at most `limit` matching jobs, oldest first. The store may process fewer
    to bound its work.

    Returns BulkResult. The three queue actions can reject with QUEUE_NOT_FOUND, and OBLITERATE can
    also reject with JOB_ACTIVE, OWNED_BY_CRD or SCOPE_MISSING.

    Attributes:
        cursor: The `next` of the previous batch.
        reason: The reason for a cancellation.
        force: Whether to delete jobs that are active or that a workflow needs, to cancel without
            compensation, or to promote sleeping handlers.
        older_than_ms: The minimum age for CLEAN.
        include_started: Whether DRAIN also removes jobs that have started before.
        remove_parents: Whether to also remove the parents in the queue that lose all of their
            pending children.
        remove_schedulers: Whether OBLITERATE also deletes the queue's schedulers.
        include_ids: Whether to list the removed jobs in the result.
        failed_in: If set, REDRIVE applies only to the dead letters of failures in this queue.
        keep_for_parent: Whether to put off removing the children whose outcomes their parents may
            still read.
        skip_compensated: Whether RETRY and REDRIVE skip the jobs that would resume compensated work
            (rule 10.6).
        include_old: Whether RETRY and REDRIVE also apply to old failures (rule 1.12).
        include_overtaken: Whether they also apply to the jobs that a later job of their group may
            have overtaken (rule 3.9).
    """

    action: BulkAction
    filter: JobFilter
    limit: int = 1_000
    cursor: BulkCursor | None = None
    dry_run: bool = False
    reset_attempts: bool = False
    reason: str = ""
    force: bool = False
    older_than_ms: int = 0
    keep_attempts: bool = False
    include_started: bool = False
    remove_parents: bool = False
    remove_schedulers: bool = False
    include_ids: bool = False
    failed_in: str = ""
    keep_for_parent: bool = False
    skip_compensated: bool = False
    include_old: bool = False
    include_overtaken: bool = False


class PlannedRun(Value, frozen=True):
    """The plan of a retry by filter for one graph's run.

    Attributes:
        steps: The paths of the first of the `step_count` steps that would run.
        skip_reason: Why the run would be skipped, or empty if it would be retried.
    """

    flow: JobRef
    name: str
    run_time_ms: int
    time_zone: str
    steps: tuple[str, ...] = ()
    step_count: int = 0
    skip_reason: str = ""


class BulkResult(msgspec.Struct, frozen=True, array_like=True, tag=411):
    """The result of a BulkBatch.

    Attributes:
        changed: Number of changed jobs, including descendants. In a dry run, it is the number of
            matches, except that RETRY counts the jobs that it would change.
        signalled: Number of active jobs whose workers were asked to stop.
        skipped: Number of matching jobs that were left unchanged.
        skip_reasons: One example message for each error reason that caused a job to be skipped.
        next: The position to continue from, or None if the action is complete.
        ids: The custom ID, or else the job ID, of each match that was removed, if they were
            requested. For RETRY and REDRIVE, the IDs of the failed jobs that were skipped because
            of `skip_compensated`.
        handled: In a dry run of RETRY or REDRIVE, the IDs of the failed jobs whose workflows have
            handled the failure.
        warnings: The distinct warnings of the retries.
        flows: The flows whose jobs were changed, for the audit log.
        runs: In a dry run of RETRY, the selected runs of graphs.
        already_retried: For REDRIVE, how many of the changed dead letters were only deleted.
        old_failures: How many of the skipped jobs are old failures.
        overtaken: How many were skipped for lack of `include_overtaken`.
    """

    changed: int = 0
    signalled: int = 0
    skipped: int = 0
    skip_reasons: dict[str, str] = {}
    next: BulkCursor | None = None
    ids: list[str] = []
    handled: list[str] = []
    warnings: tuple[str, ...] = ()
    flows: tuple[JobRef, ...] = ()
    runs: tuple[PlannedRun, ...] = ()
    already_retried: int = 0
    old_failures: int = 0
    overtaken: int = 0
