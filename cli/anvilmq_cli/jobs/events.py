"""The `anvilmq events` command."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Final

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input import values
from anvilmq_cli.input.options import option
from anvilmq_cli.output.messages import describe_error

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_FLAGS: Final = {
    "cursor": "--since",
    "queues": "--queue",
    "job_id": "--job",
    "flow_id": "--flow",
    "scheduler": "--schedule",
}


async def events(
    cli: Cli,
    *,
    queue: Annotated[
        list[str] | None,
        option("--queue QUEUE", "Only show events from this queue. Can be repeated."),
    ] = None,
    kind: Annotated[
        list[str] | None,
        option(
            "--kind KIND",
            "Only show these kinds of events, such as completed,failed. Can be repeated.",
        ),
    ] = None,
    job_id: Annotated[str | None, option("--job ID", "Only show events for this job.")] = None,
    flow_id: Annotated[
        str | None, option("--flow ID", "Only show events for the jobs in this flow.")
    ] = None,
    schedule: Annotated[
        str | None, option("--schedule NAME", "Only show events for this schedule and its jobs.")
    ] = None,
    since: Annotated[
        str | None,
        option(
            "--since CURSOR|oldest",
            "Resume after the event that has this cursor. Use `oldest` to replay all stored events.",
        ),
    ] = None,
    payload: Annotated[bool, option("--payload", "Include results and progress values.")] = False,
    limit: Annotated[int | None, option("--limit N", "Exit after this many events.")] = None,
) -> None:
    """Print events as they happen.

    \b
    anvilmq events --queue mail --kind failed -o jsonl

    The command reconnects and resumes if the broker restarts. It runs until it is interrupted or
    reaches --limit or --timeout. Every output format except table and name includes each event's
    cursor.
    """
    import asyncio

    from anvilmq import errors

    if limit is not None and limit < 1:
        raise exits.UsageError("--limit", f"must be at least 1, got {limit}")
    for flag, value in (
        ("--job", job_id),
        ("--flow", flow_id),
        ("--schedule", schedule),
        ("--since", since),
    ):
        if value == "":
            raise exits.UsageError(flag, "is empty; provide a value or omit the option")
    request = pb.event.WatchEventsRequest(
        queues=values.split_lists("--queue", queue),
        kinds=[
            values.enum_name("--kind", pb.event.EventKind, word)
            for word in values.split_lists("--kind", kind)
        ],
        job_id=job_id,
        flow_id=flow_id,
        scheduler=schedule,
        cursor=since,
        include_payload=payload,
    )
    try:
        async with cli.admin() as admin, asyncio.timeout(cli.connection.timeout_s):
            await _print_events(cli, admin, request, limit)
    except errors.InvalidArgument as error:
        for field in error.fields:
            if flag := _FLAGS.get(field.partition("[")[0], ""):
                raise exits.UsageError(flag, describe_error(error)) from error
        raise
    except TimeoutError:
        if limit is not None:
            raise errors.WaitTimeout(f"timed out before reaching --limit {limit}") from None


async def _print_events(
    cli: Cli, admin: Admin, request: pb.event.WatchEventsRequest, limit: int | None
) -> None:
    from anvilmq.rpc import watching
    from anvilmq_cli.jobs import event_views

    responses = watching.follow(
        admin,
        request,
        cli.clock,
        start_timeout_s=0,
        on_disconnect=lambda error: cli.terminal.note(f"reconnecting: {error}"),
    )
    printed, started = 0, False
    async with aclosing(responses):
        async for response in responses:
            if not started and not request.cursor:
                cli.terminal.note(f"watching for events after cursor {response.cursor}")
            started = True
            if response.gap:
                event_views.print_gap(cli.terminal, cli.printer, response)
            for event in response.events:
                event_views.print_event(cli.terminal, cli.printer, event)
                printed += 1
                if printed == limit:
                    return
            cli.terminal.flush()
