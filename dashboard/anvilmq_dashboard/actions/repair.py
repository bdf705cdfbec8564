"""Plans and starts a scheduler's repair. The broker runs it, so the dashboard keeps no state."""

from collections.abc import Mapping
from datetime import date
from typing import Final

from starlette.responses import Response

from anvilmq.management import repairing, tick_history
from anvilmq_dashboard.actions import questions, tick_ranges
from anvilmq_dashboard.actions.questions import Question
from anvilmq_dashboard.presentation import remedies, tick_calendar
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.consent import confirmations
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api

_OPTIONS: Final = ("from_start", "keep_going")
_FIELDS: Final = (*tick_ranges.LABELS, *repairing.INCLUSIONS, *_OPTIONS)


async def show_form(context: Context) -> Response:
    """Show the form, with the values in the URL or else a range that covers the recent problems."""
    calendar, time_zone = await _load_calendar(context)
    form = {name: context.param(name) for name in _FIELDS}
    form |= tick_ranges.selected_day(context)
    if context.param("again"):
        form |= await _latest_repair(context, time_zone)
    elif not context.param("start"):
        form |= _suggested_inclusions(calendar, filters.day(context))
    form["start"] = form["start"] or tick_ranges.midnight(calendar.repair_start)
    return context.render("repair.html", form=form, labels=tick_ranges.LABELS, time_zone=time_zone)


def _suggested_inclusions(calendar: tick_calendar.Calendar, day: date | None) -> dict[str, str]:
    """Select the missed ticks, and the others on a chosen day that has nothing else to repair."""
    if day is None:
        recent = [when for when in calendar.problem_dates if when >= calendar.repair_start]
        has_missed = any("missed" in calendar.day(when).counts for when in recent)
        return {"missed": "1"} if has_missed else {}
    counts = calendar.day(day).counts
    kinds = ["missed"] if counts.keys() & {"failed", "missed"} else ["skipped", "cancelled"]
    return {kind: "1" for kind in kinds if kind in counts}


async def preview(context: Context) -> Response:
    """Show the plan for the submitted form, or for the values in the URL."""
    submitted = dict(await context.form())
    form = {name: submitted.get(name, context.param(name)) for name in _FIELDS}
    request = await _to_request(context, form, context.info.now_at_ms)
    request.dry_run = True
    plan = await context.admin.repair_scheduler(request)
    expired_days = [] if plan.existing else await _expired_days(context, request, plan)
    stored = await context.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=request.name))
    return questions.ask(
        context,
        "repair_plan.html",
        Question(confirmations.facts_of_repair(plan)),
        form=form,
        plan=plan,
        expired_days=expired_days,
        created_at_ms=stored.scheduler.created_at_ms,
    )


async def start(context: Context) -> Response:
    """Start the repair that the URL describes, unless it would do more than its plan has shown."""
    form = {name: context.param(name) for name in _FIELDS}
    request = await _to_request(context, form, tick_ranges.planned_at_ms(context))
    request.dry_run = True
    plan = await context.admin.repair_scheduler(request)
    if not questions.is_confirmed(context, confirmations.facts_of_repair(plan)):
        return await preview(context)
    request.dry_run = False
    response = await context.admin.repair_scheduler(request)
    if response.existing:
        message = f"This repair of {request.name} is already running."
    elif response.selected_count:
        message = f"Repairing {plural(response.selected_count, 'tick')} of {request.name}."
    else:
        message = f"{request.name} no longer has anything to repair in this range."
    return context.render("done.html", message=message)


async def _latest_repair(context: Context, time_zone: str) -> dict[str, str]:
    """Return the form's fields for the scheduler's latest repair."""
    request = scheduler_api.GetSchedulerRequest(name=context.param("name"))
    repair = (await context.admin.get_scheduler(request)).scheduler.repair_request
    chosen = [name for name in _OPTIONS if getattr(repair, name)]
    chosen += [remedies.inclusion_name(inclusion) for inclusion in repair.include]
    form = dict.fromkeys(chosen, "1")
    if repair.from_at_ms:
        form["start"] = tick_ranges.to_input(repair.from_at_ms, time_zone)
    if repair.to_at_ms:
        # The end is excluded, so it is rounded up.
        form["end"] = tick_ranges.to_input(repair.to_at_ms + 999, time_zone)
    return form


async def _load_calendar(context: Context) -> tuple[tick_calendar.Calendar, str]:
    """Return the scheduler's calendar and its time zone."""
    request = scheduler_api.ListTicksRequest(
        name=context.param("name"), page_size=1, day_count=tick_calendar.DAY_COUNT
    )
    latest = await context.admin.list_ticks(request)
    return tick_calendar.from_response(latest, context.info.now_at_ms), latest.time_zone


async def _expired_days(
    context: Context,
    request: scheduler_api.RepairSchedulerRequest,
    plan: scheduler_api.RepairSchedulerResponse,
) -> list[date]:
    """Return the whole days of the range that have a problem, but precede the plan's first
    record.
    """
    calendar, time_zone = await _load_calendar(context)
    first_record_ms = plan.ticks[0].tick.at_ms if plan.ticks else request.to_at_ms
    day_before = tick_history.local_time(request.from_at_ms - 1, time_zone).date()
    day_after = tick_history.local_time(first_record_ms, time_zone).date()
    return [day for day in calendar.problem_dates if day_before < day < day_after]


async def _to_request(
    context: Context, form: Mapping[str, str], planned_at_ms: int
) -> scheduler_api.RepairSchedulerRequest:
    from_ms, to_ms = await tick_ranges.to_period(context, form, planned_at_ms)
    return scheduler_api.RepairSchedulerRequest(
        name=context.param("name"),
        from_at_ms=from_ms,
        to_at_ms=to_ms,
        include=repairing.to_inclusions(kind for kind in repairing.INCLUSIONS if form[kind]),
        from_start=bool(form["from_start"]),
        keep_going=bool(form["keep_going"]),
    )
