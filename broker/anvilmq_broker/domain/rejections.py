"""What a store refuses, worded once: the same reason, message and metadata from every store (api section 5)."""

from __future__ import annotations

from anvilmq_broker.domain import commands, ids
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job


def job_not_found(ref: commands.JobRef) -> Rejection:
    """No job has this id, or it was removed."""
    job_id = ids.encode(ref.created_ms, ref.number)
    return Rejection(
        "JOB_NOT_FOUND", f"there is no job {job_id}: it was removed, or never added", "job_id", {"job_id": job_id}
    )


def lease_lost(lease: commands.LeaseRef | commands.Settlement, holder: Job | None, index: int = 0) -> Rejection:
    """The token is not that of a running attempt. holder: the job as it is, None when it is gone."""
    job_id = ids.encode(lease.created_ms, lease.number)
    return Rejection(
        "LEASE_LOST",
        f"the lease of job {job_id} is no longer held: it ran out, or the job was settled, cancelled or removed",
        "lease_token",
        {
            "job_id": job_id,
            "state": holder.state.name if holder else "",
            "worker_id": unscoped(holder.worker_id) if holder and holder.token else "",
        },
        index,
    )


def children_pending(of: Job, index: int = 0) -> Rejection:
    """A completion before the children that the attempt has added have ended; the lease stays good."""
    what = f"waits for {of.pending} children: settle it with AWAIT_CHILDREN, and it runs again when they ended"
    return _by_state("CHILDREN_PENDING", of, what, "outcome", index)


def job_state(of: Job, wanted: str) -> Rejection:
    """The job's state does not allow the call. wanted: what would."""
    return _by_state("JOB_STATE", of, f"is {of.state.name.lower()}; this is for {wanted}", "job_id")


def job_active(of: Job) -> Rejection:
    """The job, or one below what was to be removed, runs."""
    return _by_state("JOB_ACTIVE", of, "is active: cancel it and wait for its end, or set force", "job_id")


def key_held(of: Job, holder: commands.JobRef) -> Rejection:
    """Another job has the singleton key that the job would need again."""
    job_id = ids.encode(holder.created_ms, holder.number)
    return Rejection(
        "KEY_HELD",
        f"the key {of.key!r} is held by job {job_id}: wait for its end, or cancel it",
        "job_id",
        {"key": of.key, "job_id": job_id},
    )


def flow_not_found(ref: commands.JobRef) -> Rejection:
    """No flow has this root, or the job is part of none."""
    job_id = ids.encode(ref.created_ms, ref.number)
    return Rejection("FLOW_NOT_FOUND", f"{job_id} is no flow, nor part of one", "flow_id", {"flow_id": job_id})


def queue_not_authorized(queue: str) -> Rejection:
    """The caller's token does not reach a queue that the command concerns. Who and which scope: the gateway knows."""
    return Rejection("SCOPE_MISSING", f"the token does not reach queue {queue!r}", metadata={"queue": queue})


def flow_target_not_found(key: commands.FlowKey) -> Rejection:
    """No job has the key under which children were to be put."""
    return Rejection(
        "FLOW_TARGET_NOT_FOUND",
        f"queue {key.queue!r}, job name {key.name!r} has no job with the key {key.key!r}: add it first",
        "key",
        {"queue": key.queue, "name": key.name, "key": key.key},
    )


def flow_target_terminal(of: Job) -> Rejection:
    """The job under which children were to be put has ended."""
    return _by_state("FLOW_TARGET_TERMINAL", of, "has ended: add a new flow")


def flow_target_active(of: Job) -> Rejection:
    """The job under which children were to be put runs, and its lease did not come with the call."""
    return _by_state("FLOW_TARGET_ACTIVE", of, "is active: only its own attempt may add children, with its lease")


def _by_state(reason: str, of: Job, what: str, field: str = "", index: int = 0) -> Rejection:
    """The job is not in a state for the call. what: is said of it, and the remedy."""
    job_id = ids.encode(of.created_ms, of.number)
    return Rejection(reason, f"job {job_id} {what}", field, {"job_id": job_id, "state": of.state.name}, index)


def flow_child_exists(target: Job, key: str, child: commands.JobRef, field: str) -> Rejection:
    """Some of the children of a merge are there already, others are not."""
    ids_of = {
        "target_job_id": ids.encode(target.created_ms, target.number),
        "key": key,
        "job_id": ids.encode(child.created_ms, child.number),
    }
    message = f"job {ids_of['target_job_id']} already has a child {key!r}: repeat a merge whole, or take another key"
    return Rejection("FLOW_CHILD_EXISTS", message, field, ids_of)


def flow_too_large(nodes: int, limit: int) -> Rejection:
    """The tree would have too many nodes."""
    message = (
        f"the flow would have {nodes} nodes, at most {limit} are allowed: split it, or raise ANVILMQ_MAX_FLOW_NODES"
    )
    return Rejection("FLOW_TOO_LARGE", message, metadata={"value": str(nodes), "limit": str(limit)})


def flow_too_deep(depth: int, limit: int) -> Rejection:
    """The tree would have too many levels."""
    message = f"the flow would have {depth} levels, at most {limit} are allowed: raise ANVILMQ_MAX_FLOW_DEPTH"
    return Rejection("FLOW_TOO_DEEP", message, metadata={"value": str(depth), "limit": str(limit)})


def sequence_stale(producer_id: str, seq: int, last: int) -> Rejection:
    """A frame older than the producer's last answered one."""
    return Rejection(
        "SEQUENCE_STALE",
        f"producer {unscoped(producer_id)!r} was already answered up to seq {last}, so {seq} comes too late; send rising numbers",
        "seq",
        {"producer_id": unscoped(producer_id), "seq": str(last)},
    )


def duplicate_key(new: commands.NewJob) -> Rejection:
    """Two nodes of one request have the same key."""
    message = (
        f"two nodes in queue {new.queue!r} with the name {new.name!r} have the idempotency key {new.key!r}: give each its "
        "own"
    )
    return key_reused(message, (new.queue, new.name, new.key))


def key_reused(
    message: str,
    place: tuple[str, str, str],
    job_id: str = "",
    flow_id: str = "",
    *,
    same: bool = False,
    field: str = "idempotency_key",
) -> Rejection:
    """The key is taken. place: queue, job name, key. job_id, flow_id: whose it is. same: it was by this same request."""
    queue, name, key = place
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
    """No live receipt has this key."""
    return Rejection(
        "RECEIPT_NOT_FOUND",
        f"queue {queue!r}, job name {name!r} has no receipt for the key {key!r}",
        metadata={"queue": queue, "name": name, "key": key},
    )


def scheduler_not_found(name: str) -> Rejection:
    """No definition has this name."""
    return Rejection("SCHEDULER_NOT_FOUND", f"there is no scheduler {name!r}", "name", {"name": name})


def owned_by_crd(name: str, owner: commands.Owner, verb: str, kind: str = "scheduler") -> Rejection:
    """A custom resource owns the definition, and the call does not come from it. verb: edit, delete, suspend or resume.

    kind: scheduler or template.
    """
    resource = f"{owner.kind.lower()} {owner.name}"
    prefix = f"kubectl -n {owner.namespace}"
    if verb in ("suspend", "resume"):
        patch = '{"spec":{"suspend":%s}}' % ("true" if verb == "suspend" else "false")
        command = f"{prefix} patch {resource} --type merge -p '{patch}'"
    else:
        command = f"{prefix} {verb} {resource}"
    return Rejection(
        "OWNED_BY_CRD",
        f"{kind} {name!r} belongs to {owner.kind} {owner.namespace}/{owner.name}: change that, with: {command}",
        metadata={"kind": owner.kind, "namespace": owner.namespace, "name": owner.name},
    )


def name_conflict(
    name: str, holder: commands.Owner | None, field: str = "scheduler.name", kind: str = "scheduler"
) -> Rejection:
    """An owner wants a definition that is not its own. holder: whose it is; None: it has no owner."""
    if holder is None:
        return Rejection(
            "NAME_CONFLICT",
            f"{kind} {name!r} exists and was not made by this resource: delete it, take another name, or set adopt",
            field,
            {"kind": "", "namespace": "", "name": ""},
        )
    return Rejection(
        "NAME_CONFLICT",
        f"{kind} {name!r} belongs to {holder.kind} {holder.namespace}/{holder.name}: take another name",
        field,
        {"kind": holder.kind, "namespace": holder.namespace, "name": holder.name},
    )


def template_not_found(name: str, field: str = "name") -> Rejection:
    """No flow template has this name."""
    return Rejection("TEMPLATE_NOT_FOUND", f"there is no flow template {name!r}: make it first", field, {"name": name})


def template_in_use(name: str, scheduler: str) -> Rejection:
    """A recurring definition names the template."""
    return Rejection(
        "TEMPLATE_IN_USE",
        f"template {name!r} is run by scheduler {scheduler!r}: delete that first, or set force, and its ticks are skipped",
        "name",
        {"scheduler": scheduler},
    )


def revision_mismatch(revision: str) -> Rejection:
    """The definition is not the one that the caller means. revision: the stored one."""
    message = f"the template's owner has written another version, {revision!r}: read it again"
    return Rejection("REVISION_MISMATCH", message, "expected_spec_hash", {"revision": revision})


def no_target(name: str) -> Rejection:
    """The definition says of no job that could be made."""
    return Rejection(
        "TEMPLATE_NOT_FOUND",
        f"scheduler {name!r} has no job that this broker could make: send it again with `job`",
        "name",
    )


def constraint_violated(name: str) -> Rejection:
    """A row that the schema of the store does not take. name: of the constraint."""
    return Rejection("INVALID_FIELD", f"the store refuses it: {name}; correct the value and send it again")
