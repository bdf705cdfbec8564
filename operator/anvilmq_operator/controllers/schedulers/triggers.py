"""Starts one run of a JobScheduler for each new value of its trigger annotation."""

import re
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.schedulers import tick_warnings
from anvilmq_operator.plan.definitions import definition
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest

TIMEOUT_MS: Final = 3_600_000
"""How long a request stays pending. The broker remembers its run key for longer, so repeating it
starts no other run.
"""
_REQUEST_ID: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")


async def start_requested_run(
    ctx: Context, resource: model.Resource, status: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Start the requested run, if there is one, and add it to the new status. Raises KubeError."""
    value = resource.annotations.get(model.TRIGGER, "")
    uid, slash, request_id = value.partition("/")
    request = resource.status.get("trigger", {})
    # Another resource's UID is no mistake, because a copy or a restore keeps the annotation.
    lacks_uid = not uid or (not slash and uid != resource.uid)
    if value and lacks_uid:
        await _report_missing_uid(ctx, resource, value.removeprefix("/"))
    elif uid == resource.uid and request_id != request.get("id"):
        request = await _record(ctx, resource, request_id)
    if not request or request.keys() & {"jobId", "message"}:
        return status
    status = status or dict(resource.status)
    if ctx.clock.wall_ms() - (conditions.parse_ms(request["requestTime"]) or 0) > TIMEOUT_MS:
        outcome = {
            "message": "the run was not confirmed within an hour; check whether it ran, then request it again"
        }
    elif definition.is_applied(msgspec.structs.replace(resource, status=status)):
        outcome = await _send(ctx, resource, request["id"])
    else:
        outcome = {}  # The run must not use the previous spec.
    if "jobId" in outcome:
        await ctx.events.post(
            resource, "Triggered", f"request {request['id']} started {outcome['jobId']}"
        )
    elif outcome:
        await ctx.events.post(resource, "TriggerFailed", outcome["message"], warning=True)
    else:
        ctx.queue.add(resource.key, ctx.settings.poll_seconds)
    return status | {"trigger": request | outcome}


async def _report_missing_uid(ctx: Context, resource: model.Resource, request_id: str) -> None:
    if not _REQUEST_ID.fullmatch(request_id):
        request_id = "1"
    problem = (
        f"{model.TRIGGER} has no UID, so it starts no run; to start one, run `kubectl annotate "
        f"--overwrite jobscheduler {resource.key.name} {model.TRIGGER}={resource.uid}/{request_id}`"
    )
    await ctx.events.post(resource, "TriggerFailed", problem, warning=True)


async def _record(ctx: Context, resource: model.Resource, request_id: str) -> dict[str, str]:
    """Write a new request to the status before it is sent, so that it cannot be repeated after its
    run key expires.
    """
    problem = f"the request ID in {model.TRIGGER} must be 1 to 64 letters, digits, dots, dashes or underscores"
    if _REQUEST_ID.fullmatch(request_id):
        request = {"id": request_id, "requestTime": conditions.rfc3339(ctx.clock.wall_ms())}
        await ctx.statuses.write(resource, {**resource.status, "trigger": request})
        if "trigger" not in ctx.statuses.undeclared(resource.key.kind):
            return request
        problem = "the request cannot be recorded, because the JobScheduler CRD is outdated; apply the crds/ directory"
    await ctx.events.post(resource, "TriggerFailed", problem, warning=True)
    return {}


async def _send(ctx: Context, resource: model.Resource, request_id: str) -> dict[str, str]:
    """Return the run or the rejection, or nothing if the request must be repeated."""
    request = TriggerSchedulerRequest(
        name=resource.key.name, run_key=f"trigger:{resource.uid}:{request_id}"
    )
    try:
        run = await ctx.brokers.call(resource.key.namespace, Admin.trigger_scheduler, request)
    except (errors.InvalidArgument, errors.FailedPrecondition, errors.AlreadyExists) as error:
        return {"message": error.message[: conditions.MAX_MESSAGE]}
    except errors.AnvilError as error:
        ctx.log.info("broker_silent", namespace=resource.key.namespace, error=str(error))
        return {}
    await tick_warnings.post(ctx, resource, run.warnings)
    return {"jobId": run.flow_id or run.job_id}
