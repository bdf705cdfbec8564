"""Decides when to submit or expire a FlowRun, and computes its status."""

from typing import Annotated, Any, Final

import msgspec

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import deadlines, view
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.runs import policy
from anvilmq_operator.plan.runs.steps import Statuses
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import UNSUCCESSFUL, WAITING, Condition, Reason, Status
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

RECEIPT_MS: Final = 24 * 3_600_000
"""How long the broker remembers a finished flow's idempotency key. A later retry could start a
duplicate flow.
"""
PROGRESS_EVERY_MS: Final = 10_000
VERSION_TIMEOUT_S: Final = 600
FINALIZE_TIMEOUT_MS: Final = 600_000
"""Maximum time that deletion waits for an unresponsive broker."""
_CLEANUP_MARGIN_MS: Final = 60_000
"""Time for the broker to end a clean-up that has passed its deadline."""
_NOT_SUBMITTED: Final = frozenset({Reason.TEMPLATE_NOT_READY})
"""Rejections that guarantee that no flow was created."""
_ARGO_CD_MANAGERS: Final = frozenset({"argocd-controller", "argocd-application-controller"})
"""With Replace=true, Argo CD names no field manager, so Kubernetes uses the program's name."""


class RunAction(msgspec.Struct, frozen=True):
    """The next action for a FlowRun.

    Attributes:
        status: Status to write before any other action.
        submit: Start the flow, or recover its ID if it has already started.
        needs_broker: Schedule creation of a default Broker.
        expires_ms: Unix time at which to delete the FlowRun.
        recheck_ms: Unix time at which to decide again.
    """

    status: dict[str, Any] | None = None
    submit: bool = False
    needs_broker: bool = False
    expires_ms: int | None = None
    recheck_ms: int | None = None


class Record(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """Contents of the RUN_RECORD annotation. It includes the FlowRun's name, so that a renamed copy
    runs again.

    Attributes:
        recreate_policy: The last value of the policy that took effect.
    """

    name: str
    flow_id: Annotated[str, msgspec.Meta(max_length=128)] = ""
    outcome: Reason | None = None
    message: str = ""
    completion_time: str = ""
    recreate_policy: str = ""


def decide(
    resource: model.Resource,
    broker: BrokerView,
    template: TemplateView,
    now_ms: int,
    *,
    is_unsubmitted: bool = False,
) -> RunAction:
    """Choose the next action for a FlowRun that is not being deleted.

    `is_unsubmitted` means that the broker's record of the FlowRun proves that it has no flow.
    """
    if is_finished(resource):
        return RunAction(expires_ms=_expires_ms(resource))
    if resource.is_paused:
        # `is_unfinished` keeps Helm and Flux from treating the paused run as a success.
        return RunAction(status=view.paused_status(resource, now_ms, is_unfinished=True))
    if flow_id(resource):
        return RunAction()  # The flow is running, and the poller updates its status.
    if (status := _status_after_cluster_restore(resource, now_ms)) is not None:
        return RunAction(status=status)
    return _decide_submission(resource, broker, template, now_ms, is_unsubmitted=is_unsubmitted)


def needs_record(resource: model.Resource, now_ms: int) -> bool:
    """Return whether only the broker's record can tell if the FlowRun has already run."""
    if is_finished(resource) or resource.is_paused or flow_id(resource):
        return False
    return is_recorded(resource) and _status_after_cluster_restore(resource, now_ms) is None


def is_recorded(resource: model.Resource) -> bool:
    """Return whether the broker keeps a record of the FlowRun."""
    return bool(recreated_by(resource) or policy.of(resource))


def keeps_record(resource: model.Resource) -> bool:
    """Return whether the broker's record of the FlowRun must outlive it."""
    return bool(recreated_by(resource)) or policy.keeps_outcome(resource)


def has_result(resource: model.Resource) -> bool:
    """Return whether the FlowRun has started a flow, or has finished without one."""
    return bool(flow_id(resource)) or is_finished(resource)


def _decide_submission(
    resource: model.Resource,
    broker: BrokerView,
    template: TemplateView,
    now_ms: int,
    *,
    is_unsubmitted: bool,
) -> RunAction:
    """Choose whether a FlowRun without a flow ID is submitted, waits or fails.

    `status.submitTime` is written before the run is submitted. If it is already set, the outcome
    of that submission is unknown, and it is repeated. That is safe only for RECEIPT_MS, while the
    broker can deduplicate it, unless the broker has a record of the FlowRun.
    """
    submitted_ms = conditions.parse_ms(resource.status.get("submitTime"))
    is_receipt_expired = submitted_ms is not None and now_ms - submitted_ms > RECEIPT_MS
    awaits_record = is_recorded(resource) and broker.state is not BrokerState.READY
    if is_receipt_expired and not (is_unsubmitted or awaits_record):
        message = (
            "submission was not confirmed within 24 hours; "
            f"check whether the flow ran, then create {policy.replacement(resource)}"
        )
        return RunAction(status=finished(resource, Reason.SUBMISSION_UNKNOWN, message, now_ms))
    if (obstacle := view.broker_obstacle(broker)) is not None:
        status = waiting(resource, Diagnosis(*obstacle), now_ms)
        return RunAction(status=status, needs_broker=broker.state is BrokerState.MISSING)
    if submitted_ms is not None:
        return RunAction(submit=True)  # The flow may already exist, so the template is not checked.
    if (diagnosis := policy.obstacle(policy.of(resource))) is not None:
        return RunAction(status=awaiting_policy(resource, diagnosis, now_ms))
    if policy.keeps_outcome(resource) and (diagnosis := broker.missing_records) is not None:
        build_status = waiting if diagnosis.reason in WAITING else awaiting_policy
        return RunAction(status=build_status(resource, diagnosis, now_ms))
    if (step := _await_version(resource, template, now_ms)) is not None:
        return step
    if (obstacle := _template_obstacle(template)) is not None:
        return RunAction(status=waiting(resource, Diagnosis(*obstacle), now_ms))
    return RunAction(status=submitting(resource, template.hash, now_ms), submit=True)


def _template_obstacle(template: TemplateView) -> tuple[Reason, str] | None:
    """Return a reason and a message if a new run must wait for its template or a nested one."""
    if (obstacle := view.template_obstacle(template)) is not None:
        return obstacle
    if template.applying_nested:
        # Wait, or the broker would use the nested template's previous spec for this run.
        message = f"the nested FlowTemplate {template.applying_nested} is being applied"
        return Reason.TEMPLATE_NOT_READY, message
    return None


def _await_version(
    resource: model.Resource, template: TemplateView, now_ms: int
) -> RunAction | None:
    """Wait or fail, unless the template has the version that the run requires."""
    required = resource.spec["templateRef"].get("version")
    if not required or (template.version == required and template.hash):
        return None
    actual = f"has version {template.version}" if template.version else "has no version"
    if not template.hash:
        actual = f"{actual} and {template.problem}" if template.exists else "does not exist"
    problem = f"version {required} of FlowTemplate {template.name}, which {actual}"
    timeout_s = resource.spec.get("versionTimeoutSeconds", VERSION_TIMEOUT_S)
    deadline_ms = (conditions.parse_ms(resource.created) or now_ms) + timeout_s * 1_000
    diagnosis = Diagnosis(Reason.TEMPLATE_NOT_READY, f"waiting for {problem}")
    if now_ms < deadline_ms:
        # The run's own timeout applies, which can be longer than the deadline of other waits.
        status = view.with_conditions(resource, conditions.waiting(_unfinished(diagnosis)), now_ms)
        return RunAction(status=status, recheck_ms=deadline_ms)
    if template.exists and template.version == required and not template.is_stuck:
        # The operator or the broker has been down, and the template is about to be applied.
        return RunAction(status=waiting(resource, diagnosis, now_ms))
    message = (
        f"waited {timeout_s} seconds for {problem}; apply that version, "
        f"then create {policy.replacement(resource)}"
    )
    return RunAction(status=finished(resource, Reason.VERSION_NOT_APPLIED, message, now_ms))


def may_run_previous_release(resource: model.Resource, template: TemplateView) -> bool:
    """Return whether a FlowRun without a version is created before its release has updated the
    template.
    """
    return view.is_early_hook(resource) and not (
        template.is_early_hook or "version" in resource.spec["templateRef"]
    )


def is_unversioned_release(resource: model.Resource) -> bool:
    """Return whether a tool manages the FlowRun, but it requires no version of its template."""
    return bool(recreated_by(resource)) and "version" not in resource.spec["templateRef"]


def is_finished(resource: model.Resource) -> bool:
    """Return whether the FlowRun has a terminal status."""
    return conditions.find(resource.status, Condition.SUCCEEDED).get("status") in (
        Status.TRUE,
        Status.FALSE,
    )


def can_be_retried(resource: model.Resource) -> bool:
    """Return whether the FlowRun has finished, but `flow retry` or a restore can rerun its flow."""
    reason = conditions.reason_of(resource.status, Condition.SUCCEEDED)
    return bool(flow_id(resource)) and reason in (
        *TERMINAL_REASONS.values(),
        Reason.FLOW_NOT_FOUND,
    )


def is_outdated(
    reason: str, completion_time: str, summary: flow_service_pb2.FlowSummary | None
) -> bool:
    """Return whether a flow has been retried since it ended with this reason at this time."""
    if summary is None:
        return False
    return (TERMINAL_REASONS.get(summary.state), conditions.rfc3339(summary.finished_at_ms)) != (
        reason,
        completion_time,
    )


def was_retried(resource: model.Resource, summary: flow_service_pb2.FlowSummary | None) -> bool:
    """Return whether the status of a finished FlowRun predates a retry of its flow."""
    reason = conditions.reason_of(resource.status, Condition.SUCCEEDED)
    return can_be_retried(resource) and is_outdated(
        reason, resource.status.get("completionTime", ""), summary
    )


def flow_id(resource: model.Resource) -> str:
    """Return the flow's ID, or an empty string if it is not known yet."""
    return str(resource.status.get("flowId", ""))


def needs_cancellation(resource: model.Resource) -> bool:
    """Return whether deleting the FlowRun must cancel its flow."""
    return not resource.retains and not is_finished(resource)


def deletion_deadline_ms(resource: model.Resource, now_ms: int) -> int:
    """Return the time at which a deleted FlowRun stops waiting for its flow."""
    cleanup_ms = conditions.parse_ms(resource.status.get("cleanupDeadline")) or 0
    return max(
        (conditions.parse_ms(resource.deleted) or now_ms) + FINALIZE_TIMEOUT_MS,
        cleanup_ms + _CLEANUP_MARGIN_MS,
    )


def recreated_by(resource: model.Resource) -> str:
    """Return the name of the tool that would recreate the FlowRun after its deletion, or ""."""
    if view.is_hook(resource):
        return ""  # A hook is meant to run again.
    # Argo CD can also track resources by a label that other tools set too, so check its field
    # manager instead.
    is_tracked = "argocd.argoproj.io/tracking-id" in resource.annotations
    if is_tracked or _ARGO_CD_MANAGERS.intersection(resource.managers):
        return "Argo CD"
    if resource.labels.keys() & {"kustomize.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/name"}:
        return "Flux"
    return "Helm" if "meta.helm.sh/release-name" in resource.annotations else ""


def submitting(resource: model.Resource, template_hash: str, now_ms: int) -> dict[str, Any]:
    """Build the status to write before submission. After a crash, it shows a flow may exist."""
    status = _open(resource, Reason.PENDING, "the flow is being started", now_ms)
    return status | {"submitTime": conditions.rfc3339(now_ms), "templateHash": template_hash}


def behind(resource: model.Resource, earlier: str, now_ms: int) -> dict[str, Any]:
    """Build the Pending status of a FlowRun that waits for the submission of FlowRun `earlier`."""
    return _open(
        resource,
        Reason.PENDING,
        f"waiting for the earlier FlowRun {earlier} to be submitted",
        now_ms,
    )


def submitted(resource: model.Resource, id: str, now_ms: int) -> dict[str, Any]:
    """Build the status that records the new flow's ID."""
    return _open(resource, Reason.RUNNING, "", now_ms) | {"flowId": id}


def rejected(resource: model.Resource, diagnosis: Diagnosis, now_ms: int) -> dict[str, Any]:
    """Build the status for a submission that failed or has an unknown outcome."""
    if diagnosis.reason not in WAITING:
        # The spec is immutable, so this failure is permanent.
        message = diagnosis.message.replace("parameters_json: ", "spec.params: ", 1)
        return _without_submission(finished(resource, Reason.INVALID_PARAMETERS, message, now_ms))
    status = waiting(resource, diagnosis, now_ms)
    return _without_submission(status) if diagnosis.reason in _NOT_SUBMITTED else status


def waiting(resource: model.Resource, diagnosis: Diagnosis, now_ms: int) -> dict[str, Any]:
    """Build the status of a FlowRun that is waiting for its broker or template."""
    main = _unfinished(diagnosis)
    if is_started_hook(resource):
        return view.with_conditions(resource, conditions.waiting(main), now_ms)
    return view.with_conditions(resource, deadlines.waiting(resource, main, now_ms), now_ms)


def interrupted(
    resource: model.Resource, diagnosis: Diagnosis, broker: BrokerView, now_ms: int
) -> dict[str, Any]:
    """Build the status of a started FlowRun whose broker is unavailable.

    Its deadline counts from the start of the outage, because the flow may have run for hours.
    """
    main = _unfinished(diagnosis)
    if broker.outage_ms(now_ms) >= deadlines.DEADLINE_MS and not is_started_hook(resource):
        return view.with_conditions(resource, deadlines.exceeded(main), now_ms)
    return view.with_conditions(resource, conditions.waiting(main), now_ms)


def is_started_hook(resource: model.Resource) -> bool:
    """Return whether the FlowRun is a hook that may have a flow, and so has no deadline.

    Argo CD retries the sync of a stalled hook, which cancels its flow and starts another.
    """
    may_have_flow = bool(flow_id(resource)) or "submitTime" in resource.status
    return may_have_flow and view.is_hook(resource)


def awaiting_policy(resource: model.Resource, diagnosis: Diagnosis, now_ms: int) -> dict[str, Any]:
    """Build the status of a FlowRun that is stalled until its recreate policy can be applied."""
    main = _unfinished(diagnosis)
    _, *others = conditions.stalled(Condition.SUCCEEDED, diagnosis.reason, diagnosis.message)
    return view.with_conditions(resource, (main, *others), now_ms)


def deleting(resource: model.Resource, message: str, now_ms: int) -> dict[str, Any]:
    """Build the status of a deleted FlowRun whose flow cannot be cancelled yet."""
    note = conditions.reconciling(active=True, reason=Reason.DELETING, message=message)
    return view.with_conditions(resource, (note,), now_ms)


def cleaning_up(
    resource: model.Resource, root: flow_service_pb2.FlowTree, now_ms: int
) -> dict[str, Any]:
    """Build the status of a deleted FlowRun that is waiting for its flow's clean-up."""
    message = f"waiting for the flow's clean-up; to skip it, run `kubectl anvilmq flow cancel {root.job.job_id} --force`"
    limit_ms = _time_limit_ms(root)
    return deleting(resource, message, now_ms) | (
        {"cleanupDeadline": conditions.rfc3339(limit_ms)} if limit_ms else {}
    )


def stopping(resource: model.Resource, pods: list[dict[str, Any]], now_ms: int) -> dict[str, Any]:
    """Build the status of a deleted FlowRun whose flow has finished, but still has an active job or
    these pods.
    """
    subject = f"pod {pods[0]['metadata']['name']}" if pods else "the flow's active jobs"
    # The timestamp is the end of the grace period.
    latest = max((pod["metadata"].get("deletionTimestamp", "") for pod in pods), default="")
    return deleting(resource, f"waiting for {subject} to stop", now_ms) | (
        {"cleanupDeadline": latest} if latest else {}
    )


def _time_limit_ms(node: flow_service_pb2.FlowTree) -> int:
    """Return the latest time limit of the unfinished graphs at and below a node, or 0 for none."""
    if node.job.finished_at_ms:
        return 0
    return max(
        [
            node.job.expires_at_ms if node.step.finally_timeout_ms else 0,
            *map(_time_limit_ms, node.children),
        ]
    )


def denied(resource: model.Resource, message: str, now_ms: int) -> dict[str, Any]:
    """Build the status of a finished FlowRun that the operator may not annotate or delete."""
    note = conditions.reconciling(active=False, reason=Reason.REQUEST_DENIED, message=message)
    return view.with_conditions(resource, (note,), now_ms)


def recovered(resource: model.Resource, now_ms: int) -> dict[str, Any]:
    """Build the status that clears `denied`."""
    return view.with_conditions(
        resource, (conditions.reconciling(active=False, reason=Reason.DONE),), now_ms
    )


def record_update(resource: model.Resource, policy_in_effect: str) -> str | None:
    """Return a new value for the RUN_RECORD annotation, or None if it needs no update."""
    if not has_result(resource):
        return None
    current = Record(resource.key.name, flow_id(resource), recreate_policy=policy_in_effect)
    if is_finished(resource):
        main = conditions.find(resource.status, Condition.SUCCEEDED)
        current = msgspec.structs.replace(
            current,
            outcome=Reason(main["reason"]),
            message=main["message"],
            completion_time=resource.status.get("completionTime", ""),
        )
    text = msgspec.json.encode(current).decode()
    return None if text == resource.annotations.get(model.RUN_RECORD) else text


def confirmed_policy(resource: model.Resource) -> str:
    """Return the recreate policy that the operator last confirmed for the FlowRun."""
    annotated = _annotated_record(resource)
    return policy.NOT_SET if annotated is None else annotated.recreate_policy


def retry_advice(id: str) -> str:
    """Explain how to continue a cancelled flow."""
    return f"to continue it and keep its completed steps, run `kubectl anvilmq flow retry {id}`"


def polled(
    resource: model.Resource,
    summary: flow_service_pb2.FlowSummary | None,
    blocker: str,
    now_ms: int,
    steps: Statuses | None = None,
) -> dict[str, Any]:
    """Build a FlowRun's status from the broker's summary of its flow.

    Args:
        summary: None if the flow does not exist in the broker.
        blocker: A message that says why an unfinished flow cannot progress, or "".
        steps: The value for `status.steps`, if any.
    """
    if summary is None:
        return finished(
            resource, Reason.FLOW_NOT_FOUND, "the flow no longer exists in the broker", now_ms
        )
    fields = _status_fields(summary)
    if steps:
        fields["steps"] = steps
    reason = TERMINAL_REASONS.get(summary.state)
    if reason is None:  # The flow has not finished.
        return _open(resource, Reason.RUNNING, blocker, now_ms) | fields
    message = summary.finish_message
    if not message:
        message = types_pb2.FinishReason.Name(summary.finish_reason).removeprefix("FINISH_REASON_")
    if reason is Reason.SUCCEEDED:
        message = ""
    if reason is Reason.CANCELLED and policy.keeps_outcome(resource):
        message = f"{message}; {retry_advice(summary.flow_id)}"
    finished_ms = summary.finished_at_ms or now_ms
    return finished(resource, reason, message, now_ms, finished_ms) | fields


def finished(
    resource: model.Resource,
    reason: Reason,
    message: str,
    now_ms: int,
    finished_ms: int | None = None,
) -> dict[str, Any]:
    """Build a terminal status."""
    if reason is Reason.SUCCEEDED:
        desired = conditions.settled(
            DesiredCondition(Condition.SUCCEEDED, Status.TRUE, reason, message)
        )
    else:
        # Helm and Flux ignore the Succeeded condition. Only Stalled makes them report a failure.
        desired = conditions.stalled(Condition.SUCCEEDED, reason, message)
    return view.with_conditions(resource, desired, now_ms) | {
        "completionTime": conditions.rfc3339(finished_ms or now_ms)
    }


def progress(summary: flow_service_pb2.FlowSummary) -> str:
    """Format the finished and total job counts, such as "3/7"."""
    counts = summary.counts
    done = counts.completed + counts.failed + counts.cancelled
    total = done + counts.waiting + counts.delayed + counts.active + counts.waiting_children
    if summary.is_graph and total:
        # The root of a graph is not a step. It only collects the steps' outcomes.
        total -= 1
        if summary.state in TERMINAL_REASONS:
            done -= 1
    return f"{done}/{total}"


TERMINAL_REASONS: Final = {
    types_pb2.JOB_STATE_COMPLETED: Reason.SUCCEEDED,
    types_pb2.JOB_STATE_FAILED: Reason.FAILED,
    types_pb2.JOB_STATE_CANCELLED: Reason.CANCELLED,
}


def is_terminal(state: int) -> bool:
    """Return whether the root job's state means that the flow has finished."""
    return state in TERMINAL_REASONS


def _status_after_cluster_restore(resource: model.Resource, now_ms: int) -> dict[str, Any] | None:
    """Rebuild the status of a FlowRun that was restored from a backup of the cluster.

    A restore drops the status, but keeps the RUN_RECORD annotation, which has the run's flow ID
    and outcome. Returns None if the annotation shows neither, as for a new FlowRun.
    """
    if "submitTime" in resource.status or not policy.accepts_earlier_outcome(resource):
        return None
    earlier = _annotated_record(resource)
    if earlier is None:
        return None
    if earlier.outcome is not None and earlier.outcome in {Reason.SUCCEEDED, *UNSUCCESSFUL}:
        finished_ms = conditions.parse_ms(earlier.completion_time)
        status = finished(resource, earlier.outcome, earlier.message, now_ms, finished_ms)
        if earlier.flow_id:
            status["flowId"] = earlier.flow_id
        return status
    if earlier.flow_id:  # The run was submitted, but no outcome was recorded.
        return submitted(resource, earlier.flow_id, now_ms)
    return None


def _annotated_record(resource: model.Resource) -> Record | None:
    """Return the contents of the RUN_RECORD annotation, if it is valid and about this FlowRun."""
    try:
        record = msgspec.json.decode(resource.annotations.get(model.RUN_RECORD, ""), type=Record)
    except msgspec.DecodeError:
        return None
    # A renamed copy of another FlowRun must run again.
    return record if record.name == resource.key.name else None


def _unfinished(diagnosis: Diagnosis) -> DesiredCondition:
    return DesiredCondition(
        Condition.SUCCEEDED, Status.UNKNOWN, diagnosis.reason, diagnosis.message
    )


def _open(resource: model.Resource, reason: Reason, message: str, now_ms: int) -> dict[str, Any]:
    main = DesiredCondition(Condition.SUCCEEDED, Status.UNKNOWN, reason, message)
    status = view.with_conditions(resource, conditions.waiting(main, Reason.PROGRESSING), now_ms)
    return {name: value for name, value in status.items() if name != "completionTime"}


def _status_fields(summary: flow_service_pb2.FlowSummary) -> dict[str, Any]:
    fields = {"progress": progress(summary)}
    return fields | (
        {"startTime": conditions.rfc3339(summary.started_at_ms)} if summary.started_at_ms else {}
    )


def _without_submission(status: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value for name, value in status.items() if name not in ("submitTime", "templateHash")
    }


def _expires_ms(resource: model.Resource) -> int | None:
    ttl = resource.spec.get("ttlSecondsAfterFinished")
    finished_at = conditions.parse_ms(resource.status.get("completionTime"))
    return None if ttl is None or finished_at is None else finished_at + ttl * 1_000
