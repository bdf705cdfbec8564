"""Runs a scheduler now. If its latest tick is not done, the user may finish that tick instead."""

from __future__ import annotations

import secrets
from typing import Final, NamedTuple

from starlette.exceptions import HTTPException
from starlette.responses import Response

from anvilmq import errors
from anvilmq.tooling import proto_values, repairing, tick_history
from anvilmq_dashboard.actions import inputs
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api

_UNDONE: Final = ("failed", "missed", "cancelled", "skipped")


class Finish(NamedTuple):
    """The repair of one tick.

    Attributes:
        form: The fields of the repair's form that select the tick.
        planned: The tick's plan, or None if the broker rejects the request.
        problem: Why the repair cannot be planned.
    """

    form: dict[str, str]
    planned: scheduler_api.PlannedTick | None = None
    problem: str = ""


async def perform(context: Context) -> Response:
    """Start a run, but ask first if the broker has a warning about it."""
    name = context.param("id")
    if not context.param("confirmed"):
        preview = scheduler_api.TriggerSchedulerRequest(name=name, dry_run=True)
        response = await context.admin.trigger_scheduler(preview)
        if response.warnings:
            return await _ask(context, name, response)
    await _check_shown_tick(context, name)
    # The broker finds recent manual runs by sorting their keys.
    run_key = f"dashboard-{context.info.now_at_ms}-{secrets.token_hex(4)}"
    stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
    time_zone = stored.scheduler.spec.schedule.time_zone or "UTC"
    run = await context.admin.trigger_scheduler(
        scheduler_api.TriggerSchedulerRequest(name=name, run_key=run_key)
    )
    day = tick_history.local_time(context.info.now_at_ms, time_zone).date()
    return context.render(
        "done.html",
        message=f"Started a run of {name} for {day} in {time_zone}.",
        link=f"/flows/{run.flow_id}" if run.flow_id else f"/jobs/{run.job_id}",
    )


async def _check_shown_tick(context: Context, name: str) -> None:
    """Refuse the run if the tick that the question showed now has another outcome."""
    if not (tick := context.param("tick")):
        return
    to_ms = inputs.whole_number(tick, "tick", digits=15) + 1
    request = scheduler_api.ListTicksRequest(name=name, to_at_ms=to_ms, page_size=1)
    ticks = (await context.admin.list_ticks(request)).ticks
    if not ticks or _outcome(ticks[0]) != context.param("seen"):
        raise HTTPException(
            409, "The tick has changed since it was shown, so no run was started. Check it again."
        )


async def _ask(
    context: Context, name: str, preview: scheduler_api.TriggerSchedulerResponse
) -> Response:
    """Offer both choices if the latest tick is not done, and otherwise ask for confirmation."""
    now_ms = context.info.now_at_ms
    request = scheduler_api.ListTicksRequest(name=name, to_at_ms=now_ms + 1, page_size=1)
    page = await context.admin.list_ticks(request)
    if not page.ticks or _outcome(page.ticks[0]) not in _UNDONE:
        effect = " ".join(preview.warnings)
        return context.render("confirm.html", verb="run", subject="scheduler", effect=effect)
    tick = page.ticks[0]
    return context.render(
        "run_now.html",
        name=name,
        tick=tick,
        time_zone=page.time_zone,
        finish=await _plan_finish(context, name, tick),
        warnings=[text for text in preview.warnings if text not in preview.latest_tick_warnings],
    )


async def _plan_finish(context: Context, name: str, tick: scheduler_api.Tick) -> Finish:
    """Plan the repair of a tick, or of the last one in a range."""
    from_ms = tick.last_at_ms
    to_ms = from_ms + 1
    outcome = _outcome(tick)
    form = {
        "start": tick_history.local_time(from_ms, "UTC").isoformat(),
        "end": tick_history.local_time(to_ms, "UTC").isoformat(),
    }
    if outcome in repairing.INCLUSIONS:
        form[outcome] = "1"
    request = scheduler_api.RepairSchedulerRequest(
        name=name,
        from_at_ms=from_ms,
        to_at_ms=to_ms,
        include=repairing.to_inclusions([outcome]),
        dry_run=True,
    )
    try:
        plan = await context.admin.repair_scheduler(request)
    except (errors.PermissionDenied, errors.FailedPrecondition) as error:
        return Finish(form, problem=error.message)
    if not plan.ticks:
        return Finish(form, problem="it cannot be repaired at present")
    return Finish(form, plan.ticks[0])


def _outcome(tick: scheduler_api.Tick) -> str:
    return proto_values.enum_name(scheduler_api.TickOutcome, tick.outcome)
