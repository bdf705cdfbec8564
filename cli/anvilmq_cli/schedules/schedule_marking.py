"""Lists the ticks of a range that are not done, and marks them as done."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq.management import repairing
from anvilmq.management.run_times import InvalidOption
from anvilmq_cli import exits
from anvilmq_cli.calls import consent
from anvilmq_cli.input import times
from anvilmq_cli.schedules.schedule_history import FLAGS, find_period, format_count, tick_view
from anvilmq_operations.consent import confirmations
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli


async def run(
    cli: Cli, request: pb.MarkTicksDoneRequest, start: times.Moment, end: times.Moment, *, ask: bool
) -> None:
    """Complete the request with a range, print its ticks, and mark them."""
    async with cli.admin() as admin:
        scheduler = (await admin.get_scheduler(pb.GetSchedulerRequest(name=request.name))).scheduler
        try:
            request.from_at_ms, request.to_at_ms = await find_period(admin, scheduler, start, end)
            repairing.check_start(request.from_at_ms, cli.now_ms())
            with repairing.naming_start():
                response = await _mark(cli, admin, request, ask=ask)
        except InvalidOption as error:
            raise exits.UsageError(FLAGS[error.option], error.problem) from error
    if response.marked_count:
        verb = "would mark" if request.dry_run else "marked"
        cli.terminal.note(f"{verb} {format_count(response.marked_count)} of {request.name} as done")
    else:
        cli.terminal.note(f"{request.name} has no recorded tick to mark in this range")
    if response.unfinished_count:
        cli.terminal.note(
            f"left out {format_count(response.unfinished_count)} with unfinished runs; "
            "wait for those runs, or cancel them once they have been added"
        )
    if scheduler.spec.suspended:
        cli.terminal.note(
            f"{request.name} is suspended, and the ticks of this suspension can be marked only "
            "after you resume it"
        )


async def _mark(
    cli: Cli, admin: Admin, request: pb.MarkTicksDoneRequest, *, ask: bool
) -> pb.MarkTicksDoneResponse:
    first_request = pb.MarkTicksDoneRequest(dry_run=ask)
    first_request.MergeFrom(request)
    response = await admin.mark_ticks_done(first_request)
    cli.printer.many(response.ticks, tick_view(response.time_zone))
    if request.dry_run or not ask:
        return response
    while response.marked_count:
        question = f"Mark {format_count(response.marked_count)} of {request.name} as done?"
        if not cli.terminal.confirm(question):
            raise exits.CommandExit(exits.FAILED, "no ticks were marked")
        shown = confirmations.facts_of_marking(response)
        response = await admin.mark_ticks_done(first_request)
        if confirmations.facts_of_marking(response) <= shown:
            return await admin.mark_ticks_done(request)
        cli.terminal.note(consent.CHANGED)
        cli.printer.many(response.ticks, tick_view(response.time_zone))
    return response
