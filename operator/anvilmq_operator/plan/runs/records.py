"""The rules for the broker's record of a FlowRun that may be recreated (rule 8.8).

The record lets a recreated FlowRun continue where the original stopped, although it has a new UID
and an empty status.
"""

from collections.abc import Iterable
from typing import Any

from anvilmq_manifests.definitions import spec_hash
from anvilmq_manifests.recreate_policy import ANNOTATION, KEEP_OUTCOME, RUN_AGAIN
from anvilmq_operator import conditions, model
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.runs import policy, run
from anvilmq_operator.reasons import UNSUCCESSFUL, Reason
from anvilmq_proto.v1.system_service_pb2 import RunRecord


def request_hash(resource: model.Resource) -> str:
    """Return a hash of the work that a FlowRun asks for, or "" for another kind."""
    if resource.key.kind != model.FLOW_RUN:
        return ""
    reference = resource.spec["templateRef"]
    request = {"version": reference.get("version", ""), "params": resource.spec.get("params") or {}}
    return spec_hash(reference["name"], request)


def before_submission(resource: model.Resource) -> RunRecord:
    """Return a record without a flow. The broker adds the flow when it starts it."""
    return RunRecord(
        namespace=resource.key.namespace,
        name=resource.key.name,
        uid=resource.uid,
        template=resource.spec["templateRef"]["name"],
        spec_hash=request_hash(resource),
        kept=run.keeps_record(resource),
    )


def has_result(record: RunRecord) -> bool:
    """Return whether a record's FlowRun started a flow, or finished without one."""
    return bool(record.flow_id or record.failure_reason)


def archive_name(name: str, request: str) -> str:
    """Return the name under which a record is kept after a namesake has replaced it.

    `request` is the record's hash. The capital letter keeps it apart from every FlowRun's name.
    """
    return f"Replaced.{spec_hash(name, {'request': request})}"


def must_archive(stored: RunRecord, new: RunRecord) -> bool:
    """Return whether a new record would erase the proof that an earlier FlowRun has run."""
    is_same_run = stored.uid == new.uid or stored.flow_id == new.flow_id
    return stored.kept and bool(stored.flow_id) and not is_same_run


def earlier_run(resource: model.Resource, records: Iterable[RunRecord]) -> RunRecord | None:
    """Return the record of an earlier FlowRun that asked for the same work as a new one.

    `records` has the latest record first. One that has a flow takes precedence.
    """
    if "submitTime" in resource.status:
        return None
    matches = [
        record
        for record in records
        if record.uid != resource.uid
        and record.spec_hash == request_hash(resource)
        and has_result(record)
    ]
    return max(matches, key=lambda record: bool(record.flow_id), default=None)


def missing_policy(resource: model.Resource, earlier: RunRecord) -> Diagnosis | None:
    """Return why a recreated FlowRun must wait for a policy, or None if it need not."""
    if policy.of(resource) or not earlier.flow_id:
        return None
    message = (
        f"an earlier FlowRun with this name and spec started flow {earlier.flow_id}; "
        f"set the annotation {ANNOTATION} to {KEEP_OUTCOME} to accept its outcome, "
        f"or to {RUN_AGAIN} to repeat its work"
    )
    return Diagnosis(Reason.RECREATE_POLICY_REQUIRED, message)


def describe_takeover(resource: model.Resource, record: RunRecord) -> str:
    """Explain why a new FlowRun starts no flow, and how to repeat its work."""
    if record.flow_id:
        result = f"started flow {record.flow_id}, which continues if it is unfinished"
    else:
        result = f"failed with {record.failure_reason}"
    return (
        f"this FlowRun does not start again, because an earlier one with its name {result}; "
        f"to run all of its steps, create {policy.replacement(resource)}"
    )


def status_of(
    resource: model.Resource, record: RunRecord, now_ms: int, *, can_retry: bool = False
) -> dict[str, Any]:
    """Build the status that shows a record's outcome, or follows its unfinished flow.

    `can_retry` means that the flow was cancelled and still exists.
    """
    reason = _outcome(record)
    if reason is None:
        return run.submitted(resource, record.flow_id, now_ms)
    # The notes come first, because a long message is truncated.
    sentences = []
    if record.taken_over_at_ms:
        finished_at = conditions.rfc3339(record.finished_at_ms)
        sentences.append(f"this is the recorded outcome of an earlier FlowRun from {finished_at}")
    if can_retry:
        sentences.append(run.retry_advice(record.flow_id))
    if record.finish_message:
        sentences.append(record.finish_message)
    status = run.finished(resource, reason, "; ".join(sentences), now_ms, record.finished_at_ms)
    if record.flow_id:
        status["flowId"] = record.flow_id
    return status


def _outcome(record: RunRecord) -> Reason | None:
    """Return the reason of a record's outcome, or None if its flow is unfinished."""
    if record.flow_id:
        return run.TERMINAL_REASONS.get(record.state)
    if record.failure_reason in UNSUCCESSFUL:
        return Reason(record.failure_reason)
    return Reason.FAILED  # A newer operator has recorded a reason that this one does not know.
