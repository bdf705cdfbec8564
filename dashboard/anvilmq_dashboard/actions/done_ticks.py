"""Marks a scheduler's ticks as done, after a preview."""

from collections.abc import Mapping
from typing import Final

from starlette.responses import Response

from anvilmq_dashboard.actions import questions, tick_ranges
from anvilmq_dashboard.actions.questions import Question
from anvilmq_dashboard.presentation.formats import plural
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.consent import confirmations
from anvilmq_proto.v1.scheduler_service_pb2 import MarkTicksDoneRequest, MarkTicksDoneResponse

_FIELDS: Final = (*tick_ranges.LABELS, "note")


async def show_form(context: Context) -> Response:
    """Show the form, with the values or the day in the URL."""
    form = {name: context.param(name) for name in _FIELDS} | tick_ranges.selected_day(context)
    time_zone = await tick_ranges.time_zone(context)
    return context.render(
        "done_ticks.html", form=form, labels=tick_ranges.LABELS, time_zone=time_zone
    )


async def preview(context: Context) -> Response:
    """List the ticks that the submitted form would mark."""
    submitted = dict(await context.form())
    form = {name: submitted.get(name, "") for name in _FIELDS}
    request = await _to_request(context, form, context.info.now_at_ms)
    request.dry_run = True
    plan = await context.admin.mark_ticks_done(request)
    return _ask(context, form, plan)


def _ask(context: Context, form: Mapping[str, str], plan: MarkTicksDoneResponse) -> Response:
    question = Question(confirmations.facts_of_marking(plan))
    return questions.ask(context, "done_ticks_plan.html", question, form=form, plan=plan)


async def mark(context: Context) -> Response:
    """Mark the ticks that the URL describes, unless the preview lacked one of them."""
    form = {name: context.param(name) for name in _FIELDS}
    request = await _to_request(context, form, tick_ranges.planned_at_ms(context))
    # A tick that was unfinished in the preview may have failed since.
    request.dry_run = True
    plan = await context.admin.mark_ticks_done(request)
    if not questions.is_confirmed(context, confirmations.facts_of_marking(plan)):
        return _ask(context, form, plan)
    request.dry_run = False
    response = await context.admin.mark_ticks_done(request)
    message = f"Marked {plural(response.marked_count, 'tick')} of {request.name} as done."
    return context.render("done.html", message=message)


async def _to_request(
    context: Context, form: Mapping[str, str], planned_at_ms: int
) -> MarkTicksDoneRequest:
    from_ms, to_ms = await tick_ranges.to_period(context, form, planned_at_ms)
    return MarkTicksDoneRequest(
        name=context.param("name"), from_at_ms=from_ms, to_at_ms=to_ms, note=form["note"]
    )
