"""Runs a scheduler now. If its latest tick is not done, the user may finish that tick instead."""

from typing import Final, NamedTuple

from starlette.responses import Response

from anvilmq import errors
from anvilmq.management import repairing, tick_history
from anvilmq.rpc import proto_values
from anvilmq_dashboard.actions import questions
from anvilmq_dashboard.actions.questions import Question
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.consent import confirmations
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1.types_pb2 import Confirmation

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
    facts: frozenset[str] = frozenset()


async def perform(context: Context) -> Response:
    """Ask about a run with its date and warnings. Once that is confirmed, start the run."""
    name = context.param("id")
    stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
    time_zone = stored.scheduler.spec.schedule.time_zone or "UTC"
    question = questions.answered(context)
    if question is None or question.confirmation is None:
        return await _ask(context, name, time_zone)
    shown = question.confirmation
    # The broker finds recent manual runs by sorting their keys. One answer starts one run.
    run_key = f"dashboard-{shown.shown_at_ms}-{context.param('confirmed')}"
    request = scheduler_api.TriggerSchedulerRequest(name=name, run_key=run_key, confirmed=shown)
    try:
        run = await context.admin.trigger_scheduler(request)
    except errors.RevisionMismatch:
        return await _ask(context, name, time_zone)
    verb = "This has already started" if run.existing else "Started"
    return context.render(
        "done.html",
        message=f"{verb} a run of {name} for {shown.date} in {time_zone}.",
        link=f"/flows/{run.flow_id}" if run.flow_id else f"/jobs/{run.job_id}",
    )


async def _ask(context: Context, name: str, time_zone: str) -> Response:
    """Offer both choices if the latest tick is not done, and otherwise ask for confirmation."""
    now_ms = context.info.now_at_ms
    date = tick_history.local_time(now_ms, time_zone).date().isoformat()
    dry_run = scheduler_api.TriggerSchedulerRequest(name=name, dry_run=True)
    preview = await context.admin.trigger_scheduler(dry_run)
    shown = Confirmation(warnings=preview.warnings, date=date, shown_at_ms=now_ms)
    request = scheduler_api.ListTicksRequest(name=name, to_at_ms=now_ms + 1, page_size=1)
    page = await context.admin.list_ticks(request)
    if not (preview.warnings and page.ticks and _outcome(page.ticks[0]) in _UNDONE):
        return questions.ask(
            context,
            "confirm.html",
            Question(confirmation=shown),
            verb="run",
            subject="scheduler",
            effect=f"This starts a run for {date} in {time_zone}.",
            warnings=" ".join(preview.warnings),
        )
    tick = page.ticks[0]
    finish = await _plan_finish(context, name, tick)
    return questions.ask(
        context,
        "run_now.html",
        Question(finish.facts, shown),
        name=name,
        tick=tick,
        time_zone=page.time_zone,
        finish=finish,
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
    return Finish(form, plan.ticks[0], facts=confirmations.facts_of_repair(plan))


def _outcome(tick: scheduler_api.Tick) -> str:
    return proto_values.enum_name(scheduler_api.TickOutcome, tick.outcome)
