"""Constructors for the store's rejections, so that each error is worded in one place."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Constraint, Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import Settlement
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.flows import FlowKey
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.state import State


def invalid_field(field: str, problem: str) -> Rejection:
    """A field of the request is invalid. The message starts with its path."""
    return Rejection("INVALID_FIELD", f"{field}: {problem}", field)


def job_not_found(ref: JobRef) -> Rejection:
    job_id = ids.encode(ref.created_ms, ref.number)
    return Rejection(
        "JOB_NOT_FOUND",
        f"job {job_id} not found; it was removed or never existed",
        "job_id",
        {"job_id": job_id},
    )


def repair_running(name: str) -> Rejection:
    return Rejection(
        "REPAIR_RUNNING",
        f"scheduler {name!r} is running another repair; wait for it, or cancel it with "
        f"`anvilmq schedule repair {name} --cancel`",
        "name",
    )


def group_not_found(queue: str, group_id: str) -> Rejection:
    message = f"group {group_id!r} not found in queue {queue!r}; it has no unfinished jobs and no settings"
    return Rejection("GROUP_NOT_FOUND", message, "group_id", {"queue": queue, "group_id": group_id})


def lease_lost(lease: LeaseRef | Settlement, holder: Job | None) -> Rejection:
    """Reject a token that does not belong to a running attempt. `holder` is the job, or None if it
    was removed.
    """
    job_id = ids.encode(lease.created_ms, lease.number)
    return Rejection(
        "LEASE_LOST",
        f"the lease on job {job_id} is no longer held; it expired, or the job was settled, cancelled or removed",
        "lease_token",
        {
            "job_id": job_id,
            "state": holder.state.name if holder else "",
            "worker_id": unscoped(holder.worker_id) if holder and holder.token else "",
            # The gateway uses the queue name to decide whether the caller may see the other
            # details, then removes it.
            **({"queue": holder.queue} if holder else {}),
        },
    )


def children_pending(job: Job) -> Rejection:
    """Reject a completion while the job has unfinished children. The lease remains valid."""
    problem = f"has unfinished children ({job.pending}); settle it with AWAIT_CHILDREN to run it again after them"
    return _wrong_state("CHILDREN_PENDING", job, problem, "outcome")


FORCE_REMEDY: Final = "use --force, or the option `force` in an SDK"


def retry_needs_force(job: Job, cause: str, problem: str, remedy: str = FORCE_REMEDY) -> Rejection:
    """Reject a retry that may repeat work or give a wrong result, until the user confirms it."""
    rejection = _wrong_state("JOB_STATE", job, f"{problem}; to retry it anyway, {remedy}")
    return replace(rejection, metadata={**rejection.metadata, "needs_force": cause})


def job_state(job: Job, wanted: str) -> Rejection:
    """Reject an operation that the job's state forbids. `wanted` describes the eligible jobs."""
    return _wrong_state(
        "JOB_STATE",
        job,
        f"is {job.state.name.lower()}; this operation applies only to {wanted}",
        "job_id",
    )


def needed_by_workflow(job: Job) -> Rejection:
    """Reject bulk removal of a finished job whose caller or graph may still read its outcome."""
    text = "belongs to a workflow that has not completed; remove it with `anvilmq job rm --force`"
    return _wrong_state("JOB_STATE", job, text, "job_id")


def suspended(job: Job) -> Rejection:
    """Reject a new due time for a job whose handler decides when it runs again."""
    return _wrong_state(
        "JOB_STATE", job, "was suspended by its handler; promote it to end a sleep", "job_id"
    )


def signal_exists(job: Job, name: str) -> Rejection:
    text = f"has already received the signal {name!r} with another value; use a new signal name"
    return _wrong_state("SIGNAL_EXISTS", job, text, "name")


def message_exists(job: Job, message_id: str) -> Rejection:
    text = (
        f"has already received a different message with the ID {message_id!r}; use a new message ID"
    )
    return _wrong_state("SIGNAL_EXISTS", job, text, "message_id")


def in_ordering_delay(job: Job) -> Rejection:
    """Reject the promotion of a job that has no delay of its own."""
    text = "is held by its queue's ordering delay; wait for it, or lower the queue's ordering_delay"
    return _wrong_state("JOB_STATE", replace(job, state=State.DELAYED), text, "job_id")


def job_active(job: Job) -> Rejection:
    """Reject a deletion because the job or one of its descendants is running."""
    return _wrong_state(
        "JOB_ACTIVE", job, "is active; cancel it and wait for it to finish, or set force", "job_id"
    )


def cannot_redrive(job: Job, problem: str) -> Rejection:
    """Reject a request to send a job back to the queue in which it failed."""
    return _wrong_state("JOB_STATE", job, problem, "job_id")


def step_active(job: Job, step: str) -> Rejection:
    """Reject a retry that would reset a running step."""
    problem = f"is active, and the retry would reset its step {step!r}; wait for the job to finish, or cancel it"
    return _wrong_state("JOB_ACTIVE", job, problem, "job_id")


def call_stopping(job: Job) -> Rejection:
    """Reject a retry whose handler would find one of its calls cancelled a moment later."""
    problem = "was cancelled together with its caller, and has not stopped yet; wait for it to finish, and retry again"
    return _wrong_state("JOB_ACTIVE", job, problem, "job_id")


def cleaning_up(job: Job) -> Rejection:
    """Reject a retry of the steps of a graph whose clean-up has not finished."""
    problem = "has not finished cleaning up; wait for it to finish, or stop it with `anvilmq job cancel --force`"
    return _wrong_state("JOB_STATE", job, problem, "job_id")


def limit_does_not_fit(template: str, problem: str) -> Rejection:
    """Reject a retry of a run that cannot use the current concurrency settings of its template."""
    message = (
        f"the run cannot use the current concurrency of template {template!r}: {problem}; "
        "change the template's concurrency, or start a new run"
    )
    return Rejection("JOB_STATE", message)


def slot_unavailable(job: Job) -> Rejection:
    """Reject a retry that would start a handler's job while its graph waits for a slot."""
    problem = (
        "was added or called by a step, and would run before its graph has a concurrency slot; retry one step when a "
        "slot is free, or start the step from the beginning with `anvilmq job retry STEP_ID --restart`"
    )
    return _wrong_state("JOB_STATE", job, problem, "job_id")


def cleanup_pending(job: Job) -> Rejection:
    """Reject the removal of a clean-up step that has not finished."""
    problem = "is a clean-up step that has yet to finish; cancel its flow so that it runs, or remove it with --force"
    return _wrong_state("JOB_STATE", job, problem, "job_id")


def no_signal_step(target: Job, name: str, names: list[str]) -> Rejection:
    """Reject a signal that no step of a graph would ever receive."""
    remedy = (
        f"send one of these to the flow: {', '.join(names[:10])}"
        if names
        else "the flow has no signal steps"
    )
    message = f"name: {ids.encode(target.created_ms, target.number)} does not wait for a signal {name!r}; {remedy}"
    return Rejection("INVALID_FIELD", message, "name")


def approval_conflict(step: Job, name: str, problem: str) -> Rejection:
    """Reject a decision that came too late."""
    return _wrong_state("JOB_STATE", step, f"(step {name!r}) {problem}", "step")


def ambiguous_signal(name: str, example: Job) -> Rejection:
    """Reject a signal for which several nested templates each have a step."""
    step_id = ids.encode(example.created_ms, example.number)
    message = f"name: several steps of the flow are named {name!r}; send the signal to one step's ID, such as {step_id}"
    return Rejection("INVALID_FIELD", message, "name")


def graph_incomplete(job: Job) -> Rejection:
    """Reject a retry in a finished graph that has lost some of its jobs."""
    problem = (
        "cannot be retried, because other jobs of its flow have been removed; run the flow again"
    )
    return _wrong_state("JOB_STATE", job, problem, "job_id")


def advise_retry_from(path: str) -> str:
    """Return the remedy of retrying a graph from a step, in words that suit every client."""
    return f"retry from step {path!r} (with `flow retry`, use --from {path})"


def key_held(job: Job, holder: JobRef) -> Rejection:
    """Reject a retry because another job now holds the singleton key."""
    job_id = ids.encode(holder.created_ms, holder.number)
    return Rejection(
        "KEY_HELD",
        f"key {job.key!r} is held by job {job_id}; wait for that job to finish, or cancel it",
        "job_id",
        {"key": job.key, "job_id": job_id},
    )


def custom_id_in_use(new: NewJob, holder: JobRef | None) -> Rejection:
    """Reject a flow node whose custom ID belongs to an existing job, or to another node if `holder`
    is None.
    """
    job_id = ids.encode(holder.created_ms, holder.number) if holder else ""
    remedy = (
        f"by job {job_id}; remove that job or choose another ID"
        if holder
        else "twice; give each job its own ID"
    )
    message = f"custom ID {new.custom_id!r} is used in queue {new.queue!r} {remedy}"
    metadata = {"queue": new.queue, "custom_id": new.custom_id, "job_id": job_id}
    return Rejection("CUSTOM_ID_IN_USE", message, "custom_id", metadata)


def custom_id_taken(failed: Job, holder: JobRef) -> Rejection:
    """Reject the retry of an old failure whose custom ID now belongs to another job."""
    job_id = ids.encode(holder.created_ms, holder.number)
    message = (
        f"custom ID {failed.custom_id!r} now belongs to job {job_id}, which may have done this "
        "job's work; to retry this job anyway, delete that one first"
    )
    metadata = {"queue": failed.queue, "custom_id": failed.custom_id, "job_id": job_id}
    return Rejection("CUSTOM_ID_IN_USE", message, metadata=metadata)


def flow_not_found(ref: JobRef) -> Rejection:
    job_id = ids.encode(ref.created_ms, ref.number)
    return Rejection(
        "FLOW_NOT_FOUND",
        f"{job_id} is not a flow or a job in a flow",
        "flow_id",
        {"flow_id": job_id},
    )


def queue_not_authorized(queue: str) -> Rejection:
    """Reject access to a queue. The gateway adds the token's name and the required scope."""
    return Rejection(
        "SCOPE_MISSING", f"token is not authorized for queue {queue!r}", metadata={"queue": queue}
    )


def shared_slots_not_authorized() -> Rejection:
    """Reject a template that could take the slots of another team's templates."""
    message = (
        "concurrency.name: sharing slots needs a token that is authorized for every queue; "
        "use such a token, or omit the name"
    )
    return Rejection("SCOPE_MISSING", message, "concurrency.name", {"scope": "produce"})


def author_not_authorized(scheduler: str, queue: str) -> Rejection:
    """Reject a scheduled run whose template now uses a queue that the token that saved the
    scheduler cannot access.
    """
    message = (
        f"the template now uses queue {queue!r}, but scheduler {scheduler!r} was stored with a token that was not "
        "authorized for it; apply the scheduler again with a token that is"
    )
    return Rejection("SCOPE_MISSING", message, metadata={"scope": "produce", "queue": queue})


def flow_target_not_found(key: FlowKey) -> Rejection:
    return Rejection(
        "FLOW_TARGET_NOT_FOUND",
        f"no {key.name!r} job with key {key.key!r} exists in queue {key.queue!r}; add it first",
        "key",
        {"queue": key.queue, "name": key.name, "key": key.key},
    )


def flow_target_terminal(job: Job) -> Rejection:
    return _wrong_state("FLOW_TARGET_TERMINAL", job, "has already finished; add a new flow instead")


def flow_target_active(job: Job) -> Rejection:
    return _wrong_state(
        "FLOW_TARGET_ACTIVE",
        job,
        "is active, so only the worker that holds its lease can add children",
    )


def _wrong_state(reason: str, job: Job, problem: str, field: str = "") -> Rejection:
    job_id = ids.encode(job.created_ms, job.number)
    return Rejection(
        reason, f"job {job_id} {problem}", field, {"job_id": job_id, "state": job.state.name}
    )


def flow_child_exists(target: Job, key: str, child: JobRef, field: str) -> Rejection:
    """Reject a merge in which only some of the children already exist."""
    metadata = {
        "target_job_id": ids.encode(target.created_ms, target.number),
        "key": key,
        "job_id": ids.encode(child.created_ms, child.number),
    }
    message = f"job {metadata['target_job_id']} already has a child {key!r}; repeat the original merge or use another key"
    return Rejection("FLOW_CHILD_EXISTS", message, field, metadata)


def flow_too_large(nodes: int, limit: int) -> Rejection:
    message = f"the flow would have {nodes} nodes, but the limit is {limit}; split it or raise ANVILMQ_MAX_FLOW_NODES"
    return Rejection("FLOW_TOO_LARGE", message, metadata={"value": str(nodes), "limit": str(limit)})


def flow_too_deep(depth: int, limit: int) -> Rejection:
    message = f"the flow would have {depth} levels, but the limit is {limit}; flatten it or raise ANVILMQ_MAX_FLOW_DEPTH"
    return Rejection("FLOW_TOO_DEEP", message, metadata={"value": str(depth), "limit": str(limit)})


def sequence_stale(producer_id: str, seq: int, last: int) -> Rejection:
    """Reject a batch that is older than the producer's last acknowledged batch."""
    return Rejection(
        "SEQUENCE_STALE",
        f"producer {unscoped(producer_id)!r} sent seq {seq} after seq {last} was acknowledged; use a higher seq",
        "seq",
        {"producer_id": unscoped(producer_id), "seq": str(last)},
    )


def duplicate_key(new: NewJob) -> Rejection:
    """Reject a request in which two nodes have the same idempotency key."""
    message = f"two {new.name!r} nodes in queue {new.queue!r} have the idempotency key {new.key!r}; use unique keys"
    return key_reused(message, (new.queue, new.name, new.key))


def key_reused(
    message: str,
    receipt_key: tuple[str, str, str],
    job_id: str = "",
    flow_id: str = "",
    *,
    same: bool = False,
    field: str = "idempotency_key",
) -> Rejection:
    """Reject an idempotency key that is already in use.

    Args:
        receipt_key: The queue, job name and idempotency key.
        job_id: The job that holds the key.
        flow_id: The flow that contains that job.
        same: Whether the key was used by an identical request.
    """
    queue, name, key = receipt_key
    return Rejection(
        "IDEMPOTENCY_KEY_REUSED",
        message,
        field,
        {
            "queue": queue,
            "name": name,
            "key": key,
            "job_id": job_id,
            "flow_id": flow_id,
            "same_request": "true" if same else "false",
        },
    )


def receipt_not_found(queue: str, name: str, key: str) -> Rejection:
    return Rejection(
        "RECEIPT_NOT_FOUND",
        f"no receipt found for key {key!r} and job name {name!r} in queue {queue!r}",
        metadata={"queue": queue, "name": name, "key": key},
    )


def queue_not_found(queue: str) -> Rejection:
    message = f"queue {queue!r} not found; run `anvilmq queue list` to see the existing queues"
    return Rejection("QUEUE_NOT_FOUND", message, "queue", {"queue": queue})


def queue_revision_mismatch(queue: str, revision: int) -> Rejection:
    message = f"queue {queue!r} is now at revision {revision}; fetch it again and retry"
    return Rejection("REVISION_MISMATCH", message, "if_revision", {"revision": str(revision)})


def queue_has_settings(queue: str) -> Rejection:
    """Reject a resource that would overwrite settings that were made through the API."""
    message = f"queue {queue!r} already has different settings; to replace them, annotate the resource with anvilmq.io/adopt=true"
    return Rejection("NAME_CONFLICT", message, "queue", {"kind": "", "namespace": "", "name": ""})


def scheduler_not_found(name: str) -> Rejection:
    return Rejection("SCHEDULER_NOT_FOUND", f"scheduler {name!r} not found", "name", {"name": name})


def owned_by_crd(name: str, owner: Owner, verb: str, kind: str = "scheduler") -> Rejection:
    """Reject a direct change to a definition that a custom resource manages.

    Args:
        verb: "edit", "delete", "suspend" or "resume".
        kind: "scheduler", "template" or "queue".
    """
    # Other operators also define a Queue kind, so kubectl needs the API group.
    resource = f"{owner.kind.lower()}{'.anvilmq.io' if kind == 'queue' else ''} {owner.name}"
    prefix = f"kubectl -n {owner.namespace}"
    if verb in ("suspend", "resume"):
        patch = '{"spec":{"suspend":%s}}' % ("true" if verb == "suspend" else "false")
        command = f"{prefix} patch {resource} --type merge -p '{patch}'"
    else:
        command = f"{prefix} {verb} {resource}"
    return Rejection(
        "OWNED_BY_CRD",
        f"{kind} {name!r} is managed by {owner.kind} {owner.namespace}/{owner.name}; change that resource instead: {command}",
        metadata={"kind": owner.kind, "namespace": owner.namespace, "name": owner.name},
    )


def name_conflict(
    name: str, holder: Owner | None, field: str = "scheduler.name", kind: str = "scheduler"
) -> Rejection:
    """Reject a resource's attempt to change a definition that it does not own. `holder` is the
    owner, if any.
    """
    if holder is None:
        return Rejection(
            "NAME_CONFLICT",
            f"{kind} {name!r} already exists and was not created by this resource; delete it, use another name, or set adopt",
            field,
            {"kind": "", "namespace": "", "name": ""},
        )
    return Rejection(
        "NAME_CONFLICT",
        f"{kind} {name!r} is managed by {holder.kind} {holder.namespace}/{holder.name}; use another name",
        field,
        {"kind": holder.kind, "namespace": holder.namespace, "name": holder.name},
    )


def template_not_found(name: str, field: str = "name") -> Rejection:
    message = f"flow template {name!r} not found; create it first with `anvilmq flow template apply` or a FlowTemplate"
    return Rejection("TEMPLATE_NOT_FOUND", message, field, {"name": name})


def template_in_use(name: str, scheduler: str) -> Rejection:
    return Rejection(
        "TEMPLATE_IN_USE",
        f"template {name!r} is used by scheduler {scheduler!r}; delete the scheduler first, "
        "or set force to delete the template and skip its scheduled runs",
        "name",
        {"scheduler": scheduler},
    )


def revision_mismatch(revision: str) -> Rejection:
    """Reject a run that expects another template version. `revision` is the stored spec hash."""
    message = (
        f"the stored template has a different spec hash, {revision!r}; fetch it again and retry"
    )
    return Rejection("REVISION_MISMATCH", message, "expected_spec_hash", {"revision": revision})


def no_target(name: str) -> Rejection:
    return Rejection(
        "TEMPLATE_NOT_FOUND",
        f"scheduler {name!r} has no job or flow template to run; save it again with `job` or `flow`",
        "name",
    )


def constraint_violated(name: str) -> Rejection:
    return Rejection(
        "INVALID_FIELD", f"a value violates the database constraint {name}; correct it and retry"
    )


def unexpected(error: Exception) -> Rejection:
    """Reject work that raised an exception and was rolled back."""
    if isinstance(error, Constraint):
        return constraint_violated(error.name)
    message = f"the broker raised an unexpected {type(error).__name__}; see its log, and report this as a bug"
    return Rejection("INTERNAL_ERROR", message)
