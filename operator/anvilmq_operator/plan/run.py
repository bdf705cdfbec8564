"""FlowRun: whether to start its flow, what its end means, when the object may go."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import Wanted
from anvilmq_operator.plan import view
from anvilmq_operator.plan.verdicts import Verdict
from anvilmq_operator.plan.view import BrokerView, TemplateView
from anvilmq_operator.reasons import WAITING, Condition, Reason, Status
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

RECEIPT_MS: Final = 24 * 3_600_000
"""How long the broker remembers a run key after its flow ended: a later repeat could be a second run."""
PROGRESS_EVERY_MS: Final = 10_000
_NOT_SUBMITTED: Final = frozenset({Reason.TEMPLATE_NOT_READY})
"""Refusals after which the flow was certainly not made."""


class Step(msgspec.Struct, frozen=True):
    """What to do. status: to be written first. submit: start the flow, or learn its id. expires_ms: delete it then."""

    status: dict[str, Any] | None = None
    submit: bool = False
    needs_broker: bool = False
    expires_ms: int | None = None


def decide(resource: model.Resource, broker: BrokerView, template: TemplateView, now_ms: int) -> Step:
    """The next step for a run that is not being deleted."""
    if is_ended(resource):
        return Step(expires_ms=_expires_ms(resource))
    if resource.is_paused:
        return Step(status=view.paused_status(resource, now_ms))
    if flow_id(resource):
        return Step()
    submitted = conditions.parse_ms(resource.status.get("submitTime"))
    if submitted is not None and now_ms - submitted > RECEIPT_MS:
        message = "submission was not confirmed within 24 hours; check whether the flow ran, then create a new FlowRun"
        return Step(status=ended(resource, Reason.SUBMISSION_UNKNOWN, message, now_ms))
    obstacle = view.broker_obstacle(broker)
    if obstacle is None and submitted is None:
        # A flow that may have been started is asked for whatever became of its template.
        obstacle = view.template_obstacle(template)
    if obstacle is not None:
        missing = obstacle[0] is Reason.BROKER_MISSING
        return Step(status=waiting(resource, Verdict(*obstacle), now_ms), needs_broker=missing)
    if submitted is not None:
        return Step(submit=True)
    return Step(status=submitting(resource, template.hash, now_ms), submit=True)


def is_ended(resource: model.Resource) -> bool:
    """Whether its status is final."""
    return conditions.find(resource.status, Condition.SUCCEEDED).get("status") in (Status.TRUE, Status.FALSE)


def flow_id(resource: model.Resource) -> str:
    """Of its flow; "" when it is not known."""
    return str(resource.status.get("flowId", ""))


def holds_on(resource: model.Resource) -> bool:
    """Whether its deletion has to wait for its flow to be cancelled."""
    return not resource.retains and not is_ended(resource)


def submitting(resource: model.Resource, template_hash: str, now_ms: int) -> dict[str, Any]:
    """Written before the call: whoever takes over from here knows that there may be a flow."""
    status = _open(resource, Reason.PENDING, "the flow is being started", now_ms)
    return status | {"submitTime": conditions.rfc3339(now_ms), "templateHash": template_hash}


def submitted(resource: model.Resource, id: str, now_ms: int) -> dict[str, Any]:
    """Written at once when the flow is known."""
    return _open(resource, Reason.RUNNING, "", now_ms) | {"flowId": id}


def refused(resource: model.Resource, verdict: Verdict, now_ms: int) -> dict[str, Any]:
    """The status after a call that did not start the flow, or whose outcome is unknown."""
    if verdict.reason not in WAITING:
        # The spec cannot be edited: whatever is wrong with it is wrong for ever.
        return _without_submission(ended(resource, Reason.INVALID_PARAMETERS, verdict.message, now_ms))
    status = waiting(resource, verdict, now_ms)
    return _without_submission(status) if verdict.reason in _NOT_SUBMITTED else status


def waiting(resource: model.Resource, verdict: Verdict, now_ms: int) -> dict[str, Any]:
    """The status of a run that is started as soon as something else is there."""
    main = Wanted(Condition.SUCCEEDED, Status.UNKNOWN, verdict.reason, verdict.message)
    return view.with_conditions(resource, conditions.waiting(main), now_ms)


def deleting(resource: model.Resource, message: str, now_ms: int) -> dict[str, Any]:
    """The status of a run that is to go and whose flow cannot be cancelled yet."""
    note = conditions.reconciling(yes=True, reason=Reason.DELETING, message=message)
    return view.with_conditions(resource, (note,), now_ms)


def followed(resource: model.Resource, found: flow_service_pb2.FlowSummary | None, now_ms: int) -> dict[str, Any]:
    """The status that a look at the flow gives. found: None = the broker does not know it."""
    if found is None:
        return ended(resource, Reason.FLOW_NOT_FOUND, "the flow no longer exists in the broker", now_ms)
    facts = _facts(found)
    if (reason := _END.get(found.state)) is None:
        return _open(resource, Reason.RUNNING, "", now_ms) | facts
    message = found.finish_message or types_pb2.FinishReason.Name(found.finish_reason).removeprefix("FINISH_REASON_")
    finished = found.finished_at_ms or now_ms
    return ended(resource, reason, "" if reason is Reason.SUCCEEDED else message, now_ms, finished) | facts


def ended(
    resource: model.Resource, reason: Reason, message: str, now_ms: int, finished_ms: int | None = None
) -> dict[str, Any]:
    """A final status."""
    status = Status.TRUE if reason is Reason.SUCCEEDED else Status.FALSE
    main = Wanted(Condition.SUCCEEDED, status, reason, message)
    found = view.with_conditions(resource, conditions.settled(main), now_ms)
    return found | {"completionTime": conditions.rfc3339(finished_ms or now_ms)}


def progress(counts: types_pb2.JobCounts) -> str:
    """Nodes that have ended, of all."""
    done = counts.completed + counts.failed + counts.cancelled
    return f"{done}/{done + counts.waiting + counts.delayed + counts.active + counts.waiting_children}"


_END: Final = {
    types_pb2.JOB_STATE_COMPLETED: Reason.SUCCEEDED,
    types_pb2.JOB_STATE_FAILED: Reason.FAILED,
    types_pb2.JOB_STATE_CANCELLED: Reason.CANCELLED,
}


def is_over(state: int) -> bool:
    """Whether a flow in that state of its root has ended."""
    return state in _END


def _open(resource: model.Resource, reason: Reason, message: str, now_ms: int) -> dict[str, Any]:
    main = Wanted(Condition.SUCCEEDED, Status.UNKNOWN, reason, message)
    return view.with_conditions(resource, conditions.waiting(main, Reason.PROGRESSING), now_ms)


def _facts(found: flow_service_pb2.FlowSummary) -> dict[str, Any]:
    facts = {"progress": progress(found.counts)}
    return facts | ({"startTime": conditions.rfc3339(found.started_at_ms)} if found.started_at_ms else {})


def _without_submission(status: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in status.items() if name not in ("submitTime", "templateHash")}


def _expires_ms(resource: model.Resource) -> int | None:
    ttl = resource.spec.get("ttlSecondsAfterFinished")
    finished = conditions.parse_ms(resource.status.get("completionTime"))
    return None if ttl is None or finished is None else finished + ttl * 1_000
