"""Explains why a run is stuck until someone acts. Ordinary delays and backlogs do not count."""

from collections.abc import Collection
from typing import Final

from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Reason
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import flow_service_pb2
from anvilmq_proto.v1 import types_pb2 as types

RESTORE_HELD: Final = (
    "the broker is on hold after a restore, so no jobs start; run `kubectl anvilmq admin resume`, "
    "whose --dry-run shows what will run"
)
_QUEUED: Final = (types.JOB_STATE_WAITING, types.JOB_STATE_DELAYED)
_UNSUCCESSFUL: Final = (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED)


def suspects(root: flow_service_pb2.FlowTree) -> list[str]:
    """Return the IDs of the jobs that may block the flow: waiting ones first, then active ones.

    Within each of those groups, only the first job with a given queue and name is included.
    """
    waiting: dict[tuple[str, str], str] = {}
    active: dict[tuple[str, str], str] = {}
    for node in proto_values.walk(root):
        job = node.job
        has_failed_child = any(child.job.state in _UNSUCCESSFUL for child in node.children)
        waits_for_failed_child = job.state == types.JOB_STATE_WAITING_CHILDREN and has_failed_child
        if job.state == types.JOB_STATE_ACTIVE:
            active.setdefault((job.queue, job.name), job.job_id)
        elif job.state in _QUEUED or waits_for_failed_child:
            waiting.setdefault((job.queue, job.name), job.job_id)
    return [*waiting.values(), *active.values()]


def of(job: types.Job, pooled: Collection[str] = ()) -> Diagnosis | None:
    """Return what blocks a job that was fetched with GetJob. Messages contain no times, so the
    status stays stable.

    A queue in `pooled` is not blocked by a lack of workers, because its pool is starting one.
    """
    wait = job.wait
    if job.blocked.reason:
        return reported(job.blocked)
    if wait.reason == types.WAIT_REASON_NO_WORKER and job.queue not in pooled:
        return no_worker(job.queue)
    # The steps of a wide flow wait for their share as a matter of course.
    if wait.share_holder_job_ids and not job.flow_id:
        return Diagnosis(Reason.RUN_BLOCKED, job_reasons.explain_full_share(job))
    if wait.reason == types.WAIT_REASON_RESTORE_HOLD:
        return Diagnosis(Reason.RUN_BLOCKED, RESTORE_HELD)
    if wait.reason == types.WAIT_REASON_QUEUE_PAUSED:
        return Diagnosis(Reason.RUN_BLOCKED, f"queue {job.queue} is paused; resume it")
    if wait.reason == types.WAIT_REASON_GROUP_PAUSED:
        return Diagnosis(
            Reason.RUN_BLOCKED,
            f"group {job.group_id} of queue {job.queue} is paused or halted; resume it",
        )
    if wait.reason == types.WAIT_REASON_CHILDREN and wait.holder_state:
        message = f"job {job.name} waits for child {wait.holder_job_id}, which did not succeed; retry or remove the child"
        return Diagnosis(Reason.RUN_BLOCKED, message)
    last = job.attempts[-1] if job.attempts else types.Attempt()
    if (
        job.state in _QUEUED
        and last.outcome == types.ATTEMPT_OUTCOME_RELEASED
        and _lacked_handler(last.error)
    ):
        message = f"a worker of queue {job.queue} has no handler for job {job.name}; add one or correct the job name"
        return Diagnosis(Reason.NO_HANDLER, message)
    return None


def reported(blocked: types.Blocked) -> Diagnosis:
    """Describe a running job that its worker reports as blocked."""
    return Diagnosis(
        Reason.RUN_BLOCKED, f"{job_reasons.describe_blocked(blocked)} (job {blocked.job_id})"
    )


def no_runner(cause: str) -> Diagnosis:
    """Describe a waiting job whose handler belongs to the operator's own pool."""
    detail = f": {cause}" if cause else ""
    return Diagnosis(
        Reason.NO_WORKER,
        f"the runner is not ready (`kubectl describe workerpool {MANAGED_POOL}`){detail}",
    )


def no_worker(queue: str) -> Diagnosis:
    """Describe a queue that has a ready job but no worker."""
    return Diagnosis(
        Reason.NO_WORKER, f"no worker serves queue {queue}; start one or correct the queue name"
    )


def no_template(name: str) -> Diagnosis:
    """Describe a waiting step whose handler belongs to a template that does not exist."""
    return Diagnosis(
        Reason.NO_WORKER,
        f"FlowTemplate {name} does not exist, so its steps cannot start; apply it, or delete this FlowRun",
    )


def _lacked_handler(error: types.JobError) -> bool:
    # An error that was stored before version 0.3 has only the reason that the SDKs give.
    return error.type == "NoHandler" or error.message.startswith("the worker has no handler")
