"""One-sentence explanations of a job's state, for error messages and the CLI."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.rpc import paging, proto_values
from anvilmq_common import time_text
from anvilmq_proto.v1 import job_service_pb2, worker_service_pb2
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq.admin import Admin

LOOKUP_TIMEOUT_S: Final = 1.0
"""The lookup is brief because the caller's own timeout has already expired."""
_MAX_LISTED_WAITS: Final = 3
_SILENT_WORKER_MS: Final = 60_000


async def fetch_explanation(admin: Admin, job_id: str, now_ms: int) -> str:
    """Fetch a job and explain its state. Return an empty string if the lookup fails."""
    request = job_service_pb2.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_FULL)
    with contextlib.suppress(errors.AnvilError):
        return explain_state((await admin.get_job(request, timeout_s=LOOKUP_TIMEOUT_S)).job, now_ms)
    return ""


async def fetch_worker_absence(admin: Admin, job: types.Job, now_ms: int) -> str:
    """Say that an active job's worker is not connected, or polls and has been silent.

    Return an empty string if the worker is present, or if the lookup fails.
    """
    if job.state != types.JOB_STATE_ACTIVE:
        return ""
    request = worker_service_pb2.ListWorkersRequest(queue=job.queue, page_size=1_000)
    try:
        pages = paging.all_pages(request, lambda: admin.list_workers(request))
        workers = {item.identity.worker_id: item async for page in pages for item in page.workers}
    except errors.AnvilError:
        return ""
    worker = workers.get(job.worker_id)
    if worker is None:
        return "that worker has no session, so it is frozen, has died or is cut off, unless it polls for jobs"
    silent_ms = now_ms - worker.last_seen_at_ms
    if not worker.session and silent_ms > _SILENT_WORKER_MS:
        return f"that worker polls for jobs, and its last known call was {time_text.short(silent_ms)} ago"
    return ""


def explain_state(job: types.Job, now_ms: int) -> str:
    """Return the job's state followed by the reason for it."""
    state = proto_values.enum_label(types.JobState, job.state)
    if job.in_restart_grace:
        if job.cancel_requested:
            state = "active and being cancelled"
        return (
            f"{state} on worker {job.worker_id}, which has not renewed its lease since the broker's planned restart. "
            f"The job is kept for it until the restart grace period ends {_when(job.lease_expires_at_ms, now_ms)}"
        )
    if job.blocked.reason:
        since = time_text.short(now_ms - job.blocked.since_at_ms)
        if job.state != types.JOB_STATE_ACTIVE:
            return f"{state}: held for {since}, because {job.blocked.message}{_other_obstacle(job, now_ms)}"
        return (
            f"active on worker {job.worker_id}, but blocked for {since}: {_cause_and_remedy(job)}"
        )
    if job.state == types.JOB_STATE_ACTIVE:
        return f"active on worker {job.worker_id}, lease expires {_when(job.lease_expires_at_ms, now_ms)}"
    if job.finished_at_ms:
        reason = proto_values.enum_label(types.FinishReason, job.finish_reason)
        because = f" ({reason})" if reason and reason != state else ""
        text = f": {job.finish_message}" if job.finish_message else ""
        return f"{state} {time_text.short(now_ms - job.finished_at_ms)} ago{because}{text}"
    return f"{state}: {explain_wait(job, now_ms)}"


def describe_blocked(blocked: types.Blocked) -> str:
    """Return a worker's reason for being blocked, followed by its message."""
    return ": ".join(filter(None, (blocked.reason, blocked.message)))


def explain_blocked(job: types.Job) -> str:
    """Return a sentence that names a blocked job and its cause."""
    return f"job {job.job_id} is blocked: {_cause_and_remedy(job)}"


def _cause_and_remedy(job: types.Job) -> str:
    cause = describe_blocked(job.blocked)
    if job.blocked.reason != "PodNotStarting":
        return cause
    remedy = (
        f"If you change the pod's spec, run `anvilmq job cancel {job.job_id}` and start a new run"
    )
    return f"{cause.rstrip('.')}. {remedy}"


def explain_wait(job: types.Job, now_ms: int) -> str:
    """Explain why a job is waiting."""
    if job.blocked.reason:
        return f"held, because {job.blocked.message}{_other_obstacle(job, now_ms)}"
    return _describe_obstacle(job, now_ms)


def _other_obstacle(job: types.Job, now_ms: int) -> str:
    """Return what would stop a held job even if suitable code were running."""
    usual = (types.WAIT_REASON_UNSPECIFIED, types.WAIT_REASON_DELAY, types.WAIT_REASON_NEXT)
    return "" if job.wait.reason in usual else f"; also, {_describe_obstacle(job, now_ms)}"


def _describe_obstacle(job: types.Job, now_ms: int) -> str:
    """Describe what a job is waiting for, from the wait reason that the broker reports."""
    wait = job.wait
    # `holder_state` is set if a child that failed or was cancelled blocks its parent.
    if wait.reason == types.WAIT_REASON_CHILDREN and wait.holder_state:
        return _blocked(wait)
    # A queue can be limited to a share of a runner's slots. If it has used up that share, the
    # broker lists some of the running jobs that hold the slots.
    if wait.share_holder_job_ids:
        return explain_full_share(job)
    message = _format_wait_message(job)
    if wait.until_at_ms:
        message += f" until {time_text.relative(wait.until_at_ms, now_ms)}"
    if wait.since_at_ms:
        message += f", since {time_text.relative(wait.since_at_ms, now_ms)}"
    if wait.unread:
        unread_names = ", ".join(map(repr, wait.unread))
        message += f"; received but not used: {unread_names}"
    if job.cancel_requested:
        message += "; it was cancelled and is compensating"
    return message + _last_release(job)


def _format_wait_message(job: types.Job) -> str:
    """Fill in the message template for a job's wait reason.

    Each template uses only a few of the placeholders. The holder is the job or worker that this job
    is waiting for.
    """
    wait = job.wait
    fallback = proto_values.enum_label(types.WaitReason, wait.reason) or "reason unknown"
    template = _WAIT_MESSAGES.get(wait.reason, fallback)
    stopped = f"halted because job {wait.holder_job_id} failed" if wait.holder_job_id else "paused"
    return template.format(
        job=wait.holder_job_id or "another job",
        worker=wait.holder_worker_id or "another worker",
        queue=job.queue,
        ahead=_ahead(wait.jobs_ahead),
        stopped=stopped,
        children=wait.pending_children,
        waits=_waits(wait),
        steps=_steps(wait),
        slot=describe_slot_wait(wait),
        own_id=job.job_id,
        group=shlex.quote(job.group_id),
        suspect="the first job in its group" if wait.by_group else "it",
        whose="its group's" if wait.by_group else "the queue's",
    )


def uncounted_runs(count: int) -> str:
    """Explain that a template's concurrency limit does not apply to some of its runs."""
    runs = (
        "1 unfinished run, because it" if count == 1 else f"{count:,} unfinished runs, because they"
    )
    return f"the concurrency limit does not count {runs} began before the limit was added, or its key or name changed"


def describe_slot_wait(wait: types.WaitInfo, holder_name: str = "") -> str:
    """Describe a run's place in line for a concurrency slot, and the run that holds the slot.

    The holder is shown as `holder_name`, or else by its ID. It is omitted if the broker has not
    disclosed it.
    """
    place = f"number {wait.jobs_ahead + 1}" if wait.jobs_ahead < 1_000 else "behind 1000 or more"
    holder = f", held by {holder_name or wait.holder_job_id}" if wait.holder_job_id else ""
    return f"waiting for a concurrency slot ({place} in line{holder})"


def explain_full_share(job: types.Job) -> str:
    """Name the running jobs that a job of the operator's runner waits for."""
    return (
        f"queue {job.queue} has used its share of the runner, and its oldest running jobs are "
        f"{', '.join(job.wait.share_holder_job_ids)} (cancel one, or raise runnerDefaults.concurrency)"
    )


def later_steps(names: Iterable[str]) -> str:
    """Warn that a retry goes back to a point before steps that have already run."""
    return f"these steps ran after the failure or cancellation, and are not undone or repeated: {', '.join(names)}"


def edit_reaches_runs(count: int) -> str:
    """Warn that a template was edited while runs that are not pinned use it."""
    return f"the edit applies to the pods and nested templates that {count} active run{'s' * (count != 1)} will start"


def repinned(templates: Iterable[str], *, is_applied: bool = True) -> str:
    """Say that a retry has moved a pinned run to the current definitions, or that it would."""
    definitions = f"the current pods and nested templates of {', '.join(templates)}"
    if is_applied:
        return f"the run now uses {definitions}"
    return f"a retry would switch the run to {definitions}"


def _describe_wait(checkpoint: types.Checkpoint) -> str:
    match checkpoint.kind:
        case types.CHECKPOINT_KIND_SLEEP:
            return f"the end of the sleep {checkpoint.name!r}"
        case types.CHECKPOINT_KIND_SIGNAL_WAIT:
            return f"the signal {checkpoint.signal!r}"
        case types.CHECKPOINT_KIND_CALL:
            return f"the call {checkpoint.name!r} (job {checkpoint.child_job_id})"
        case types.CHECKPOINT_KIND_MESSAGE_WAIT:
            return f"a message named {checkpoint.signals[0]!r}"
        case types.CHECKPOINT_KIND_ANY_WAIT:
            return f"a signal or message named {' or '.join(map(repr, checkpoint.signals))}"
        case types.CHECKPOINT_KIND_STEP_FAILURE:
            error = proto_values.error_text(checkpoint.error).partition("\n")[0]
            return f"try {checkpoint.tries + 1} of the step {checkpoint.name!r} (the last one failed with {error})"
    return repr(checkpoint.name)


def _waits(wait: types.WaitInfo) -> str:
    listed = ", ".join(map(_describe_wait, wait.checkpoints[:_MAX_LISTED_WAITS]))
    others = len(wait.checkpoints) - _MAX_LISTED_WAITS
    return f"{listed} and {others} more" if others > 0 else listed


def _steps(wait: types.WaitInfo) -> str:
    listed, others = (
        ", ".join(wait.steps[:_MAX_LISTED_WAITS]),
        wait.pending_children - _MAX_LISTED_WAITS,
    )
    return (
        f"{listed} and {others} more" if others > 0 else listed or "the broker to continue its flow"
    )


def _blocked(wait: types.WaitInfo) -> str:
    # Omit the timestamp. It records when the parent began to wait, not when the child failed.
    ended = "was cancelled" if wait.holder_state == types.JOB_STATE_CANCELLED else "failed"
    others = (
        f"; {wait.pending_children - 1} more children are pending"
        if wait.pending_children > 1
        else ""
    )
    remedy = "Retry the child with `anvilmq job retry`, or remove it with `anvilmq job rm`"
    return f"blocked because child {wait.holder_job_id} {ended}. {remedy}{others}"


def _last_release(job: types.Job) -> str:
    # A worker releases a job with a delay if it has no handler for it. Reporting only the delay
    # would hide that.
    last = job.attempts[-1] if job.attempts else types.Attempt()
    reason = (
        proto_values.error_text(last.error)
        if last.outcome == types.ATTEMPT_OUTCOME_RELEASED
        else ""
    )
    return f"; last released: {reason}" if reason and not job.blocked.reason else ""


def _when(at_ms: int, now_ms: int) -> str:
    if not at_ms:
        return "at an unknown time"
    return (
        f"in {time_text.short(at_ms - now_ms)}"
        if at_ms > now_ms
        else f"{time_text.short(now_ms - at_ms)} ago"
    )


def _ahead(jobs: int) -> str:
    return "1 job is" if jobs == 1 else f"{jobs if jobs < 1_000 else '1000 or more'} jobs are"


_WAIT_MESSAGES: Final[dict[int, str]] = {
    types.WAIT_REASON_QUEUE_PAUSED: "the queue is paused (resume it with `anvilmq queue resume {queue}`)",
    types.WAIT_REASON_GROUP_BUSY: "job {job} from the same group is running on {worker}",
    types.WAIT_REASON_GROUP_BACKOFF: "job {job} is waiting ahead of it in the same group",
    types.WAIT_REASON_GROUP_PAUSED: "its group is {stopped} (continue with `anvilmq group resume {queue} {group}`)",
    types.WAIT_REASON_RATE_LIMITED: "{whose} rate limit has been reached",
    types.WAIT_REASON_CONCURRENCY: "the queue's concurrency limit has been reached ({ahead} ahead of it)",
    types.WAIT_REASON_DELAY: "not due",
    types.WAIT_REASON_CHILDREN: "{children} of its children have not finished, including {job}",
    types.WAIT_REASON_SUSPENDED: "waiting for {waits}",
    types.WAIT_REASON_STEPS: "waiting for {steps}",
    types.WAIT_REASON_PARALLELISM: "its step is already running as many items as its parallelism allows",
    types.WAIT_REASON_SLOT: "{slot}",
    types.WAIT_REASON_APPROVAL: "waiting for the signal {steps} (send it with `anvilmq job signal {own_id} {steps}`)",
    types.WAIT_REASON_NO_WORKER: "no worker serves this queue (start one, or wait for its WorkerPool to do so)",
    types.WAIT_REASON_NEXT: "ready to run when a worker has a free slot ({ahead} ahead of it)",
    types.WAIT_REASON_DEDUPLICATION: "job {job} with the same deduplication ID has not finished",
    types.WAIT_REASON_SUSPECT: (
        "{suspect} has stalled repeatedly, so it needs a worker that is not running another such job; "
        "{worker} is running job {job} (wait for that job, or start another worker)"
    ),
    types.WAIT_REASON_WORKERS_UNAVAILABLE: (
        "every worker for this queue is draining or not responding, or is briefly reserved for a job that keeps stalling "
        "(check `anvilmq worker list`)"
    ),
    types.WAIT_REASON_MAINTENANCE: "the broker is in maintenance mode (end it with `anvilmq admin maintenance off`)",
    types.WAIT_REASON_RESTORE_HOLD: "the broker is on hold after a restore (end that with `anvilmq admin resume`)",
    types.WAIT_REASON_STORAGE: "the broker cannot write because its disk is full or it is compacting the database",
    types.WAIT_REASON_GROUP_UPDATING: "the broker is still applying a bulk add or new queue settings to its group",
}
