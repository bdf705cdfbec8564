"""Controller for FlowRun resources."""

import random
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_manifests import recreate_policy
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.clients import observe, runs
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import PollResult
from anvilmq_operator.controllers.runs import records
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import diagnoses
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.notices import notices
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.plan.runs import policy
from anvilmq_operator.plan.runs import records as record_rules
from anvilmq_operator.plan.runs import run as plan
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_pods import attempt
from anvilmq_proto.v1.system_service_pb2 import RunRecord
from anvilmq_proto.v1.types_pb2 import JOB_STATE_CANCELLED

FIRST_WAIT_S: Final = 5.0
MAX_WAIT_S: Final = 60.0
LOST_POD_S: Final = 60
"""A deletion stops waiting for a pod this long after the end of its grace period."""


async def reconcile(ctx: Context, key: model.Key, resource: model.Resource | None) -> None:
    """Submit, update or expire a FlowRun. If `resource` is None, read it from the API server."""
    # The poller, which asks the broker about flows, leaves its result here and queues the run.
    polled = ctx.registry.flows.pop(key, None)
    current = resource
    if current is None or polled is not None:
        # After a poll, the copy from the watch event may be stale.
        current = await observe.resource(ctx.kube, key)
    if current is None:
        ctx.registry.forget(key)
        ctx.run_line.forget(key)
        return
    ctx.remember(current)
    if current.deleting:
        return
    if polled is not None and _poll_applies(polled, current):
        await _write(ctx, current, await _status_from_poll(ctx, polled, current))
        return
    if plan.needs_record(current, ctx.clock.wall_ms()):
        step = await _prepare_step_from_record(ctx, key, current)
    else:
        step = await _prepare_step(ctx, key, current, await ctx.broker(key.namespace))
    await _carry_out(ctx, key, current, step)


async def _carry_out(
    ctx: Context, key: model.Key, resource: model.Resource, step: plan.RunAction
) -> None:
    """Write the status that `step` asks for, then submit the FlowRun or record and expire it."""
    if step.status is not None:
        try:
            is_written = await _write(ctx, resource, step.status)
        except KubeError as error:
            # If the operator is forbidden to write the status, it cannot submit this run. Tell the
            # line of unsubmitted runs, so that later ones do not wait behind it.
            ctx.run_line.note_rejection(key, is_denied=error.is_denied)
            raise
        if not is_written:
            return  # The FlowRun was deleted or replaced.
        resource = msgspec.structs.replace(resource, status=step.status)
    if step.submit:
        # Only the first attempt to submit a run has a status to write.
        if step.status is not None:
            await _warn_of_unversioned_run(ctx, resource)
            await _warn_of_misspelled_policy(ctx, resource)
        await _submit(ctx, resource)
        return
    # A paused FlowRun is left alone, unless it has finished and has a TTL.
    if resource.is_paused and step.expires_ms is None:
        return
    await _record_and_expire(ctx, resource, step.expires_ms)


def _poll_applies(polled: PollResult, resource: model.Resource) -> bool:
    """Return whether a poll is about this run's flow, and the run is unfinished or was retried."""
    if polled.id != plan.flow_id(resource):
        return False
    return not plan.is_finished(resource) or plan.was_retried(resource, polled.summary)


async def _status_from_poll(
    ctx: Context, polled: PollResult, resource: model.Resource
) -> dict[str, Any]:
    """Build a FlowRun's status from the polled state of its flow, or from the poll's error."""
    now_ms = ctx.clock.wall_ms()
    if polled.error:
        broker = await ctx.broker(resource.key.namespace)
        return plan.interrupted(resource, polled.error, broker, now_ms)
    if polled.summary is None and plan.is_recorded(resource):
        # The flow may have finished and expired while the operator was away.
        record = await records.find(ctx, resource)
        if record is not None and record.state and record.flow_id == polled.id:
            return record_rules.status_of(resource, record, now_ms)
    status = plan.polled(resource, polled.summary, polled.blocker, now_ms, polled.steps)
    if polled.warnings:
        status["warnings"] = polled.warnings
    return status


async def finalize(ctx: Context, resource: model.Resource) -> None:
    """Cancel a deleted FlowRun's flow and, with CancelAndWait, wait for its clean-up.

    Errors are retried with backoff. At the deletion's deadline, this posts a warning and gives up.
    """
    retry_s = FIRST_WAIT_S
    is_error_reported = False  # Only the first of consecutive errors is written to the status.
    flow_id: str | None = None  # This is set once the flow has been cancelled.
    while True:
        try:
            # Read the FlowRun again, because its flow may have been submitted in the meantime.
            live = await observe.resource(ctx.kube, resource.key)
            if live is None or live.uid != resource.uid:
                return
            resource = live
            if not plan.needs_cancellation(resource):
                return
            if await _has_no_flow_or_no_broker(ctx, resource):
                return
            flow_id = flow_id or await _cancel(ctx, resource)
            if not flow_id:
                return  # The flow does not exist.
            still_cleaning_up = await _follow_cleanup(ctx, resource, flow_id)
            if still_cleaning_up is None:
                return
            resource = still_cleaning_up  # This copy has the updated status.
            wait_s = ctx.settings.poll_seconds
            is_error_reported = False
        except (KubeError, errors.AnvilError) as error:
            if not is_error_reported:
                is_error_reported = True
                cause = _describe_deletion_error(error, is_flow_cancelled=bool(flow_id))
                status = plan.deleting(resource, cause, ctx.clock.wall_ms())
                await _report_deleting(ctx, resource, status)
            wait_s = retry_s
            retry_s = min(retry_s * 2, MAX_WAIT_S)
        if ctx.clock.wall_ms() >= plan.deletion_deadline_ms(resource, ctx.clock.wall_ms()):
            break
        await ctx.clock.sleep(wait_s * random.uniform(0.8, 1.2))
    await _warn_of_deletion_timeout(ctx, resource, flow_id)


def _describe_deletion_error(error: Exception, *, is_flow_cancelled: bool) -> str:
    """Explain, for a FlowRun's status, the Kubernetes or broker error that delays its deletion."""
    if isinstance(error, KubeError):
        return str(error)
    action = "follow the flow's clean-up" if is_flow_cancelled else "cancel the flow"
    return f"cannot {action} because the broker is not responding"


async def _warn_of_deletion_timeout(
    ctx: Context, resource: model.Resource, cancelled_flow_id: str | None
) -> None:
    """Post an Event that says what was left undone when a FlowRun's deletion timed out."""
    if cancelled_flow_id:
        message = (
            f"flow {cancelled_flow_id} was cancelled, "
            "but was not seen to finish within the time limit of its clean-up"
        )
        await ctx.events.post(resource, "CleanupUnfinished", message, warning=True)
    else:
        message = "the flow was not cancelled because the broker did not respond for 10 minutes"
        await ctx.events.post(resource, "BrokerUnavailable", message, warning=True)


async def cancel_deleted(ctx: Context, resource: model.Resource) -> None:
    """Cancel the flow of a FlowRun deleted without a finalizer. Raises AnvilError or KubeError."""
    if await _has_no_flow_or_no_broker(ctx, resource):
        return
    # A flow that the status shows as finished may have been retried since.
    if not plan.is_finished(resource) or await _was_retried_since_poll(ctx, resource):
        await _cancel(ctx, resource)


async def _prepare_step_from_record(
    ctx: Context, key: model.Key, resource: model.Resource
) -> plan.RunAction:
    """Like `_prepare_step`, but show the recorded flow if the FlowRun has already started one."""
    now_ms = ctx.clock.wall_ms()
    broker = await ctx.broker(key.namespace)
    is_new = "submitTime" not in resource.status
    awaits_policy = is_new and policy.obstacle(policy.of(resource)) is not None
    if broker.state is not BrokerState.READY or awaits_policy:
        return await _prepare_step(ctx, key, resource, broker)
    try:
        record = await records.find(ctx, resource)
        if record is not None and record.uid != resource.uid:
            if (diagnosis := record_rules.missing_policy(resource, record)) is not None:
                return plan.RunAction(status=plan.awaiting_policy(resource, diagnosis, now_ms))
            record = None
        if record is not None and record_rules.has_result(record):
            can_retry = await _is_cancelled_but_stored(ctx, record)
            status = record_rules.status_of(resource, record, now_ms, can_retry=can_retry)
            return plan.RunAction(status=status)
        step = await _prepare_step(ctx, key, resource, broker, is_unsubmitted=record is not None)
        # After an earlier submission, a record without a flow could be untrue.
        if step.submit and is_new:
            await records.announce(ctx, resource)
    except errors.AnvilError as error:
        ctx.retry_resync(key.namespace)
        diagnosis = Diagnosis(Reason.BROKER_NOT_READY, f"cannot check whether it has run: {error}")
        return plan.RunAction(status=plan.waiting(resource, diagnosis, now_ms))
    return step


async def _is_cancelled_but_stored(ctx: Context, record: RunRecord) -> bool:
    """Return whether a record's flow was cancelled, and can be retried. Raises AnvilError."""
    if record.state != JOB_STATE_CANCELLED:
        return False
    return bool(await runs.summaries(ctx.brokers, record.namespace, [record.flow_id]))


async def _prepare_step(
    ctx: Context,
    key: model.Key,
    resource: model.Resource,
    broker: BrokerView,
    *,
    is_unsubmitted: bool = False,
) -> plan.RunAction:
    """Decide on a FlowRun's next action. The caller writes the step's status and submits the run.

    If the step asks for it, this queues the creation of a default Broker, or a later check.
    """
    name = resource.spec["templateRef"]["name"]
    if not (plan.flow_id(resource) or plan.is_finished(resource)):
        # Runs that share a concurrency limit are submitted oldest first, in the order of
        # `run_line`. Add any older runs that the watch has not delivered yet to that line.
        await ctx.run_line.complete(key.namespace)
    if plan.is_finished(resource):
        # A finished run does not need its template, so use a placeholder. Looking up a template
        # that has been deleted would cost an API request every time.
        template = TemplateView(name)
    else:
        template = await ctx.template(key.namespace, name)
    step = plan.decide(
        resource, broker, template, ctx.clock.wall_ms(), is_unsubmitted=is_unsubmitted
    )
    if step.submit and (earlier_run := ctx.run_line.find_ahead(key)):
        # Wait instead, because that run must be submitted first.
        step = plan.RunAction(status=plan.behind(resource, earlier_run, ctx.clock.wall_ms()))
    if step.needs_broker:
        ctx.needs_broker(key.namespace)
    if step.recheck_ms is not None:
        ctx.queue.add(key, (step.recheck_ms - ctx.clock.wall_ms()) / 1_000)
    await _warn_of_unversioned_hook(ctx, resource, template)
    return step


async def _warn_of_unversioned_hook(
    ctx: Context, resource: model.Resource, template: TemplateView
) -> None:
    """Warn once if a FlowRun is an Argo CD or Helm hook that may run an outdated template.

    A hook such as pre-upgrade can be created before the same release updates its template.
    """
    is_first_reconciliation = "conditions" not in resource.status
    if is_first_reconciliation and plan.may_run_previous_release(resource, template):
        message = (
            f"this hook is created before FlowTemplate {template.name} is updated, "
            "so it can run the previous release; make the template a hook too, "
            "and set its spec.version and this run's spec.templateRef.version"
        )
        await ctx.events.post(resource, "UnversionedHook", message, warning=True)


async def _warn_of_unversioned_run(ctx: Context, resource: model.Resource) -> None:
    """Warn if a FlowRun from Git or a Helm release may start before its template is updated."""
    if plan.is_unversioned_release(resource):
        name = resource.spec["templateRef"]["name"]
        message = (
            f"this run requires no version of FlowTemplate {name}, so it can run the previous "
            "release if both are applied together; in future releases, set the template's "
            "spec.version and the run's spec.templateRef.version"
        )
        await ctx.events.post(resource, "UnversionedRun", message, warning=True)


async def _warn_of_misspelled_policy(ctx: Context, resource: model.Resource) -> None:
    metadata = {"annotations": resource.annotations, "labels": resource.labels}
    for warning in recreate_policy.warnings(metadata):
        await ctx.events.post(resource, "RecreatePolicyIgnored", warning, warning=True)


async def _has_no_flow_or_no_broker(ctx: Context, resource: model.Resource) -> bool:
    """Return whether there is no flow to cancel, or no running broker to cancel it."""
    # `submitTime` is saved before the flow is submitted, so a flow may exist without a known ID.
    may_have_flow = plan.flow_id(resource) or "submitTime" in resource.status
    if not may_have_flow:
        return True
    namespace = resource.key.namespace
    if not await observe.namespace_is_active(ctx.kube, namespace):
        return True
    broker = await ctx.broker(namespace)
    return broker.state in (BrokerState.MISSING, BrokerState.SUSPENDED)


async def _cancel(ctx: Context, resource: model.Resource) -> str | None:
    """Cancel the flow and return its ID, or None if it does not exist. Raises AnvilError if that
    may be temporary.
    """
    try:
        flow_id = plan.flow_id(resource) or await _run(ctx, resource)
        request = definitions.cancel_request(flow_id, resource.key)
        await ctx.brokers.call(resource.key.namespace, Admin.cancel_flow, request)
    except errors.NotFound, model.Malformed:
        return None
    except errors.AnvilError as error:
        # A permanently rejected run never created a flow.
        if _is_rejection(error):
            return None
        raise
    return flow_id


async def _follow_cleanup(
    ctx: Context, resource: model.Resource, flow_id: str
) -> model.Resource | None:
    """Report a clean-up that the deletion waits for, and return the updated FlowRun. Return None if
    there is none.
    """
    if resource.spec.get("deletionPolicy") != "CancelAndWait":
        return None
    namespace, now_ms = resource.key.namespace, ctx.clock.wall_ms()
    if root := await runs.unfinished_flow(ctx.brokers, namespace, flow_id, runs.MAX_CHILDREN):
        status = plan.cleaning_up(resource, root, now_ms)
    else:
        summary = (await runs.summaries(ctx.brokers, namespace, [flow_id])).get(flow_id)
        # A pod outlives its job's lease after a timeout, a forced deletion or a crash of the
        # runner.
        listed = ctx.kube.list("Pod", namespace, label_selector=f"{attempt.FLOW_ID}={flow_id}")
        stopping = [pod async for pod in listed if attempts.may_be_running(pod, LOST_POD_S, now_ms)]
        if not (stopping or (summary and summary.counts.active)):
            return None
        status = plan.stopping(resource, stopping, now_ms)
    await _report_deleting(ctx, resource, status)
    return msgspec.structs.replace(resource, status=status)


async def _was_retried_since_poll(ctx: Context, resource: model.Resource) -> bool:
    """Return whether a user has retried a flow that the FlowRun's status still shows as finished.

    Raises AnvilError.
    """
    if not plan.can_be_retried(resource):
        return False
    flow_id = plan.flow_id(resource)
    return plan.was_retried(
        resource,
        (await runs.summaries(ctx.brokers, resource.key.namespace, [flow_id])).get(flow_id),
    )


def _is_rejection(error: errors.AnvilError) -> bool:
    transient = (Reason.BROKER_NOT_READY, Reason.BROKER_DENIED)
    return diagnoses.from_error(error).reason not in transient


async def _report_deleting(ctx: Context, resource: model.Resource, status: dict[str, Any]) -> None:
    try:
        await _write(ctx, resource, status)
    except KubeError as error:
        ctx.log.info("status_not_written", name=resource.key.name, error=str(error))


async def _submit(ctx: Context, resource: model.Resource) -> None:
    """Submit the flow and record the outcome in the status."""
    try:
        flow_id = await _run(ctx, resource)
    except model.Malformed as error:
        status = plan.rejected(
            resource, Diagnosis(Reason.INVALID_SPEC, str(error)), ctx.clock.wall_ms()
        )
    except errors.AnvilError as error:
        diagnosis = diagnoses.from_error(error)
        if diagnosis.reason in (Reason.BROKER_NOT_READY, Reason.TEMPLATE_NOT_READY):
            # An early resync of the namespace queues this run again.
            ctx.retry_resync(resource.key.namespace)
        # If only this template is the problem, the runs of other templates need not wait behind
        # this one.
        ctx.run_line.note_rejection(
            resource.key, is_rejected=diagnosis.reason is Reason.TEMPLATE_NOT_READY
        )
        status = plan.rejected(resource, diagnosis, ctx.clock.wall_ms())
    else:
        ctx.reset_resync_backoff(resource.key.namespace)
        status = plan.submitted(resource, flow_id, ctx.clock.wall_ms())
    await _write(ctx, resource, status)


async def _run(ctx: Context, resource: model.Resource) -> str:
    """Start the flow and return its ID. The UID is the idempotency key, so a retry returns the same
    flow.
    """
    request = definitions.run_request(resource, str(resource.status.get("templateHash", "")))
    response = await ctx.brokers.call(resource.key.namespace, Admin.run_flow_template, request)
    return str(response.flow_id)


async def _record_and_expire(
    ctx: Context, resource: model.Resource, expires_ms: int | None
) -> None:
    """Apply the recreate policy and the TTL, and update the annotation that survives a cluster
    restore. Report it if a request is denied.
    """
    key = resource.key
    policy_in_effect = await records.apply_policy(ctx, resource)
    if policy.keeps_outcome(resource) and policy_in_effect != policy.of(resource):
        expires_ms = None  # Until its record is kept, only the FlowRun shows that it has run.
    record = plan.record_update(resource, policy_in_effect)
    try:
        if expires_ms is not None and await _expire(
            ctx, resource, expires_ms, is_annotation_current=record is None
        ):
            return
        if record is not None:
            # The UID keeps the annotation off a new FlowRun with the same name, which would then
            # never run.
            patch = {"metadata": {"uid": resource.uid, "annotations": {model.RUN_RECORD: record}}}
            await ctx.kube.patch(key.kind, key.namespace, key.name, patch)
            if policy_in_effect != plan.confirmed_policy(resource):
                message = policy.CONFIRMATIONS[policy_in_effect]
                await ctx.events.post(resource, "RecreatePolicyApplied", message)
    except KubeError as error:
        if error.is_not_found:
            return
        if (
            error.is_denied
            and conditions.reason_of(resource.status, Condition.RECONCILING)
            != Reason.REQUEST_DENIED
        ):
            message = f"cannot annotate or delete the FlowRun: {error.message}"
            await ctx.events.post(resource, Reason.REQUEST_DENIED, message, warning=True)
            if plan.is_finished(resource):
                await ctx.write_status(
                    resource, plan.denied(resource, message, ctx.clock.wall_ms())
                )
        raise
    if conditions.reason_of(resource.status, Condition.RECONCILING) == Reason.REQUEST_DENIED:
        await ctx.write_status(resource, plan.recovered(resource, ctx.clock.wall_ms()))


async def _expire(
    ctx: Context, resource: model.Resource, expires_ms: int, *, is_annotation_current: bool
) -> bool:
    """Delete the FlowRun if its TTL has passed, and return whether it was deleted."""
    left_ms = expires_ms - ctx.clock.wall_ms()
    if left_ms > 0:
        ctx.queue.add(resource.key, left_ms / 1_000)
        return False
    # Keep a failed run for a limited time while the notice (alert) about it is still unsent.
    overdue_ms = -left_ms
    if ctx.notices.is_pending(resource.key) and overdue_ms < notices.MAX_AGE_MS:
        ctx.queue.add(resource.key, ctx.settings.notice_interval_seconds)
        return False
    if tool := plan.recreated_by(resource):
        # Post the Event only once the run's outcome is saved in its annotation. Saving it triggers
        # another reconciliation, which would otherwise post the Event a second time.
        if is_annotation_current:
            effect = (
                "recreate it" if policy.keeps_outcome(resource) else "recreate it and run it again"
            )
            message = (
                f"the FlowRun is kept because {tool} would {effect}; remove its manifest instead"
            )
            await ctx.events.post(resource, "TTLIgnored", message)
        return False
    broker = await ctx.broker(resource.key.namespace)
    if broker.state is BrokerState.NOT_READY and plan.can_be_retried(resource):
        # The deletion would cancel a flow that was retried since the last poll.
        ctx.queue.add(resource.key, MAX_WAIT_S)
        return False
    if broker.state is BrokerState.READY and await _was_retried_since_poll(ctx, resource):
        return False  # The next poll updates the status, which restarts the TTL.
    await ctx.kube.delete(
        resource.key.kind, resource.key.namespace, resource.key.name, resource.uid
    )
    return True


async def _write(ctx: Context, resource: model.Resource, status: dict[str, Any]) -> bool:
    if definition.same(status, resource.status, times=True):
        return True
    written = await ctx.write_status(resource, status)
    updated = msgspec.structs.replace(resource, status=status)
    has_started = plan.flow_id(updated) != plan.flow_id(resource)
    if written and (has_started or plan.is_finished(updated) or plan.is_finished(resource)):
        # Status writes do not trigger reconciliation, so requeue the run to record it and to start
        # its TTL timer.
        ctx.queue.add(resource.key)
    return written
