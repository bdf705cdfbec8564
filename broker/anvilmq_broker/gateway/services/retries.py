"""Handlers for the RPCs that retry one job or one flow, and for their dry run."""

from anvilmq_broker.domain.messages.flows import (
    DoneSteps,
    PlannedRetry,
    PlannedStep,
    PlanRetry,
    RetriedFlow,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import RetriedJob, RetryJob
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.convert.confirmations import parse_confirmation
from anvilmq_broker.gateway.errors import invalid, required
from anvilmq_broker.gateway.services import flows, jobs
from anvilmq_proto.v1 import flow_service_pb2 as flow_pb
from anvilmq_proto.v1 import job_service_pb2 as job_pb


async def retry_job(
    context: Context, call: Call, request: job_pb.RetryJobRequest
) -> job_pb.RetryJobResponse:
    """Run a finished job again."""
    result = await context.submit(await _parse_job_retry(context, call, request), RetriedJob)
    return job_pb.RetryJobResponse(
        state=proto_enum(result.state),
        later_steps=result.later_steps,
        pinned_templates=result.pinned_templates,
        warnings=result.warnings,
    )


async def retry_flow(
    context: Context, call: Call, request: flow_pb.RetryFlowRequest
) -> flow_pb.RetryFlowResponse:
    """Retry the failed and cancelled nodes of a flow."""
    result = await context.submit(
        await _parse_flow_retry(context, call, request), RetriedFlow, call.source
    )
    return flow_pb.RetryFlowResponse(
        retried_count=result.count,
        pinned_templates=result.pinned_templates,
        later_steps=result.later_steps,
        warnings=result.warnings,
        already_done_steps=result.already_done,
        other_failed_steps=result.other_failed,
        other_failed_count=result.other_failed_count,
    )


async def plan_retry(
    context: Context, call: Call, request: flow_pb.PlanRetryRequest
) -> flow_pb.PlanRetryResponse:
    """Describe a retry without applying it."""
    retry: RetryFlow | RetryJob
    if request.HasField("flow"):
        retry = await _parse_flow_retry(context, call, request.flow)
    elif request.HasField("job"):
        retry = await _parse_job_retry(context, call, request.job)
    else:
        raise invalid("flow", "is required unless job is set")
    plan = await context.submit(PlanRetry(retry), PlannedRetry, call.source)
    return flow_pb.PlanRetryResponse(
        steps=[_step_message(step) for step in plan.steps],
        truncated=plan.truncated,
        retried_count=plan.summary.count,
        pinned_templates=plan.summary.pinned_templates,
        later_steps=plan.summary.later_steps,
        warnings=plan.summary.warnings,
        already_done_steps=plan.summary.already_done,
    )


def _step_message(step: PlannedStep) -> flow_pb.PlannedStep:
    return flow_pb.PlannedStep(
        job_id=format_job_id(step.ref),
        path=step.path,
        name=step.name,
        state=proto_enum(step.state),
        jobless=step.is_control_node,
        done=step.done,
        removed=step.removed,
        can_be_done=step.can_be_done,
    )


async def _parse_job_retry(
    context: Context, call: Call, request: job_pb.RetryJobRequest
) -> RetryJob:
    jobs.check_retry_options(request)
    if request.if_state and int(request.if_state) not in TERMINAL:
        raise invalid("if_state", "must be completed, failed or cancelled")
    return RetryJob(
        await jobs.find_ref(context, call, request.job_id),
        request.reset_attempts,
        restart=request.restart,
        allowed=call.allowed,
        if_state=proto_enum(request.if_state),
        keep_attempts=request.keep_attempts,
        lifo=request.lifo,
        force=request.force,
        confirmed=parse_confirmation(request),
    )


async def _parse_flow_retry(
    context: Context, call: Call, request: flow_pb.RetryFlowRequest
) -> RetryFlow:
    """Validate a request to retry a flow, including any steps that it marks as done, and return the
    command.
    """
    names = _parse_done_steps(request)
    results = _parse_done_results(request, names)
    flow = await flows.find_flow(context, call, request.flow_id)
    done = DoneSteps(names, results, _actor(call)) if names else None
    return RetryFlow(
        flow, request.reset_attempts, call.allowed, done, request.force, parse_confirmation(request)
    )


def _parse_done_results(
    request: flow_pb.RetryFlowRequest, names: tuple[str, ...]
) -> dict[str, bytes]:
    """Return the results of the named steps, from `done_result_json` or `done_results_json`."""
    if result_json := request.done_result_json:
        if request.done_results_json:
            raise invalid(
                "done_results_json",
                "cannot be combined with done_result_json; put every result in done_results_json",
            )
        if not names:
            raise invalid(
                "done_result_json", "requires done_step, which names the step that gets this result"
            )
        if len(names) > 1:
            raise invalid(
                "done_result_json",
                "applies to one step; give a result for each step, or name only the step that gets it",
            )
        validate.json_text(result_json, "done_result_json", limits.MAX_RESULT_BYTES)
        return {names[0]: result_json.encode()}
    results = {}
    for name, text in request.done_results_json.items():
        if name not in names:
            raise invalid(
                "done_results_json",
                f"has a result for {name[:100]!r}, which is not in done_steps; add it there",
            )
        validate.json_text(text, f"done_results_json.{name}", limits.MAX_RESULT_BYTES)
        results[name] = text.encode()
    return results


def _parse_done_steps(request: flow_pb.RetryFlowRequest) -> tuple[str, ...]:
    """Return the distinct names of the steps to mark as done, from `done_step` or `done_steps`."""
    if request.done_step:
        if request.done_steps:
            raise invalid(
                "done_steps", "cannot be combined with done_step; list every step in done_steps"
            )
        return (validate.text(request.done_step, "done_step", limits.MAX_REASON_BYTES),)
    for index, name in enumerate(request.done_steps):
        field = f"done_steps[{index}]"
        if not name:
            raise required(field)
        validate.text(name, field, limits.MAX_REASON_BYTES)
    return tuple(dict.fromkeys(request.done_steps))


def _actor(call: Call) -> str:
    """Return "TOKEN for USER", or only the token's name, for the note that says who marked a step
    as done.

    The user is included because many people can share one token behind a proxy.
    """
    token = call.caller.token_name
    return f"{token} for {call.user}" if token and call.user else token
