"""The `anvilmq group` commands."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Annotated, Unpack

from anvilmq_cli import pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import times
from anvilmq_cli.input.options import QueueName, argument, option
from anvilmq_cli.queues import queue_flags
from anvilmq_common import time_text

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.admin import Admin
    from anvilmq_cli.output.printer import View

GroupId = Annotated[str, argument("GROUP_ID", "Group ID.")]


async def list_groups(
    cli: Cli,
    queue: QueueName,
    *,
    blocked: Annotated[
        bool, option("--blocked", "Only list groups that cannot start their next job.")
    ] = False,
    prefix: Annotated[
        str | None, option("--prefix TEXT", "Only list IDs that start with this text.")
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List the groups that have unfinished jobs or settings, sorted by ID."""
    request = pb.queue.ListGroupsRequest(queue=queue, group_id_prefix=prefix, blocked_only=blocked)
    async with _admin_for(cli, queue) as admin:
        listing = cli.printer.listing(_view(cli, queue))
        await paging.print_pages(
            listing, flags, admin.list_groups, request, lambda page: page.groups
        )


async def get_group(cli: Cli, queue: QueueName, group_id: GroupId) -> None:
    """Show a group's next job, its limits, and what is blocking it."""
    async with _admin_for(cli, queue) as admin:
        cli.printer.one(await _fetch(admin, queue, group_id), _view(cli, queue))


async def set_group(
    cli: Cli,
    queue: QueueName,
    group_id: GroupId,
    *,
    concurrency: Annotated[
        int | None,
        option("--concurrency N", "Maximum number of running jobs. Use 0 for the queue's setting."),
    ] = None,
    rate_limit: Annotated[
        str | None,
        option(
            "--rate-limit RATE",
            "Maximum rate at which the group's jobs start, such as 10/s. Use none for the queue's setting.",
        ),
    ] = None,
) -> None:
    """Override the queue's limits for one group. To change all groups, use `queue set`."""
    from anvilmq import groups

    settings: dict[str, object] = {}
    if concurrency is not None:
        settings["concurrency"] = concurrency or None
    if rate_limit is not None:
        settings["rate_limit"] = rate_limit
    if not settings:
        raise UsageError("", "no settings were given; use --concurrency or --rate-limit")
    try:
        request = groups.update_request(queue, group_id, settings)
    except ValueError as error:
        raise queue_flags.usage_error(error) from error
    async with _admin_for(cli, queue) as admin:
        cli.printer.one((await admin.update_group(request)).group, _view(cli, queue))


async def pause(cli: Cli, queue: QueueName, group_id: GroupId) -> None:
    """Stop delivering a group's jobs.

    Running jobs can finish, and new jobs can still be added. A group can be paused before it has
    any jobs.
    """
    async with _admin_for(cli, queue) as admin:
        await admin.pause_group(pb.queue.PauseGroupRequest(queue=queue, group_id=group_id))
        group = await _fetch(admin, queue, group_id)
    _report(
        cli,
        group_id,
        group,
        f"paused group {group_id} ({group.pending} pending, {group.active} active)",
    )


async def resume(cli: Cli, queue: QueueName, group_id: GroupId) -> None:
    """Resume a group that was paused, or halted by a failure.

    The failed job is skipped unless you retry it first.
    """
    async with _admin_for(cli, queue) as admin:
        # The API would accept a misspelled ID, and the intended group would stay paused.
        await _fetch(admin, queue, group_id)
        request = pb.queue.ResumeGroupRequest(queue=queue, group_id=group_id)
        response = await admin.resume_group(request)
    _report(cli, group_id, response, f"resumed group {group_id}")


async def limit_for(
    cli: Cli,
    queue: QueueName,
    group_id: GroupId,
    duration: Annotated[
        str, argument("DURATION", "How long to stop delivering jobs, up to 24h. Use 0 to resume.")
    ],
) -> None:
    """Stop delivering a group's jobs for a while."""
    if not group_id:
        raise UsageError("GROUP_ID", "is empty; use `queue limit-for` to limit the whole queue")
    request = pb.queue.RateLimitForRequest(
        queue=queue, group_id=group_id, duration_ms=times.duration_ms("DURATION", duration)
    )
    async with _admin_for(cli, queue) as admin:
        response = await admin.rate_limit_for(request)
    until = time_text.iso(response.until_at_ms)
    note = (
        f"limited group {group_id} until {until}"
        if until
        else f"lifted the temporary limit on group {group_id}"
    )
    _report(cli, group_id, response, note)


@asynccontextmanager
async def _admin_for(cli: Cli, queue: str) -> AsyncIterator[Admin]:
    """Connect and check that the queue exists, because the API would create a misspelled one."""
    async with cli.admin() as admin:
        with queue_flags.naming_flags():
            await admin.get_queue(pb.queue.GetQueueRequest(queue=queue))
            yield admin


async def _fetch(admin: Admin, queue: str, group_id: str) -> pb.queue.Group:
    return (await admin.get_group(pb.queue.GetGroupRequest(queue=queue, group_id=group_id))).group


def _report(cli: Cli, group_id: str, response: Message, note: str) -> None:
    if cli.printer.format.is_table:
        cli.terminal.note(note)
    else:
        cli.printer.ids([group_id], response)


def _view(cli: Cli, queue: str) -> View[pb.queue.Group]:
    from anvilmq_cli.queues import group_views

    return group_views.view(queue, cli.now_ms())
