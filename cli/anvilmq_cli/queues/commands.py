"""The `anvilmq queue` commands for inspecting, configuring and pausing queues."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging, restore_hold
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times
from anvilmq_cli.input.options import DryRun, Files, NamePrefix, QueueName, Yes, argument, option
from anvilmq_cli.queues import queue_flags
from anvilmq_cli.queues.queue_flags import QueueFlags
from anvilmq_common import time_text

if TYPE_CHECKING:
    from anvilmq.admin import Admin

_PREVIOUS_COUNT_WITH_TIME: Final = 10_000
"""How many completed jobs a 0.11 broker keeps in a queue that sets only a retention time."""


async def list_queues(cli: Cli, *, prefix: NamePrefix = None, **flags: Unpack[PageFlags]) -> None:
    """List queues with their status and job counts."""
    from anvilmq_cli.queues import views

    request = pb.queue.ListQueuesRequest(name_prefix=prefix, count_due_as_waiting=True)
    async with cli.admin() as admin:
        listing = cli.printer.listing(views.queues(cli.now_ms()))
        await paging.print_pages(
            listing, flags, admin.list_queues, request, lambda page: page.queues
        )
        await restore_hold.warn(cli, admin)


async def get_queue(cli: Cli, queue: QueueName) -> None:
    """Show a queue's status and settings."""
    async with cli.admin() as admin:
        _print(cli, await _fetch(admin, queue))
        await restore_hold.warn(cli, admin)


async def top(
    cli: Cli,
    *,
    prefix: NamePrefix = None,
    interval: Annotated[str, option("--interval DURATION", "Time between updates.")] = "2s",
    count: Annotated[
        int | None, option("-n --count N", "Exit after this many updates.", min=1)
    ] = None,
) -> None:
    """Show live backlogs, rates and workers, with the longest-waiting queue first.

    Press Ctrl-C to exit. Rates appear from the second update. If stdout is not a terminal, each
    update is printed below the previous one.
    """
    from anvilmq_cli.queues import queue_top

    if (interval_ms := times.duration_ms("--interval", interval)) < 100:
        raise exits.UsageError("--interval", f"must be at least 100ms, got {interval}")
    async with cli.admin() as admin:
        await queue_top.run(cli, admin, prefix or "", interval_ms / 1_000, count)


async def metrics(
    cli: Cli,
    queue: QueueName,
    *,
    since: Annotated[str, option("--since TIME", "How far back to look.")] = "15m",
    step: Annotated[
        str, option("--step DURATION", "Length of each interval, in whole minutes.")
    ] = "1m",
) -> None:
    """Show a queue's recent throughput and latency.

    The broker keeps 24 hours of history until it restarts.
    """
    from anvilmq_cli.queues import views

    start_ms = times.bound_ms("--since", since, cli.now_ms())
    request = pb.queue.GetQueueMetricsRequest(
        queue=queue, start_at_ms=start_ms, step_ms=times.duration_ms("--step", step)
    )
    async with cli.admin() as admin:
        with queue_flags.naming_flags():
            response = await admin.get_queue_metrics(request)
    cli.printer.many(response.points, views.METRICS)


async def set_queue(cli: Cli, queue: QueueName, **flags: Unpack[QueueFlags]) -> None:
    """Change a queue's limits and default job options, creating the queue if necessary.

    Settings that you omit are kept. Job options such as --max-attempts apply to new jobs that do
    not set their own. Retention also applies to existing jobs.
    """
    from anvilmq.errors import QueueNotFound

    request = pb.queue.UpdateQueueRequest(queue=queue, config=queue_flags.to_config(flags))
    async with cli.admin() as admin:
        if request.config.HasField("defaults") and not flags["clear_defaults"]:
            # The API replaces all defaults at once, so merge them here and guard against a
            # concurrent change.
            with suppress(QueueNotFound):
                current = await _fetch(admin, queue)
                request.config.CopyFrom(queue_flags.to_config(flags, current.config.defaults))
                request.if_revision = current.revision
                await _require_kept_jobs(admin, current, request.config)
        with queue_flags.naming_flags():
            _print(cli, (await admin.update_queue(request)).queue)


async def _require_kept_jobs(
    admin: Admin, current: pb.queue.Queue, changes: pb.queue.QueueConfig
) -> None:
    """Refuse a first retention time for which the previous release would delete completed jobs."""
    from anvilmq.queue_settings import max_completed
    from anvilmq.rpc.connection import versions

    had_time = current.config.defaults.HasField("retain_completed_ms")
    gets_time = changes.defaults.HasField("retain_completed_ms") and not had_time
    default_count = max_completed(pb.queue.QueueConfig())
    has_count = changes.HasField("max_completed") or current.config.max_completed != default_count
    if gets_time and not has_count and current.counts.completed > _PREVIOUS_COUNT_WITH_TIME:
        info = await admin.get_server_info(pb.system.GetServerInfoRequest())
        kept = f"keeping over {_PREVIOUS_COUNT_WITH_TIME:,} completed jobs"
        versions.require(info.version, [f"{kept} with a time but no --max-completed"])


async def apply(cli: Cli, files: Files, *, dry_run: DryRun = False) -> int:
    """Replace the settings of queues with those in files.

    \b
    name: mail
    maxActive: 20
    rateLimit: {max: 100, windowSeconds: 60}
    jobDefaults: {maxAttempts: 5}

    Queue manifests and the YAML or JSON output of `queue get` are also accepted. Settings that a
    file omits return to their defaults. A pause from `queue pause` stays in effect.
    """
    from anvilmq_cli.calls import applying
    from anvilmq_cli.input import documents
    from anvilmq_cli.queues import queue_files, views

    async def send(
        admin: Admin, request: pb.queue.ApplyQueueRequest
    ) -> pb.queue.ApplyQueueResponse:
        request.dry_run = dry_run
        return await admin.apply_queue(request)

    entries = documents.read(files, cli.terminal, queue_files.to_request)
    entries = documents.reject_duplicates(entries, "queue", lambda request: request.queue)
    return await applying.apply(cli, entries, views.OUTCOMES, send, dry_run=dry_run)


async def reset(cli: Cli, queue: QueueName, *, yes: Yes = False) -> None:
    """Restore a queue's default settings.

    This removes all limits, and finished jobs become subject to the default retention. A pause from
    `queue pause` stays in effect.
    """
    from anvilmq_cli.calls import consent

    async with cli.admin() as admin:
        shown = await _fetch(admin, queue)
        while not yes:
            finished = shown.counts.completed + shown.counts.failed + shown.counts.cancelled
            question = f"Reset queue {queue} and apply the default retention to its {finished} finished jobs?"
            if not cli.terminal.confirm(question):
                raise exits.CommandExit(exits.FAILED, "nothing was changed")
            current = await _fetch(admin, queue)
            if current.config == shown.config:
                break
            cli.terminal.note(consent.CHANGED)
            cli.terminal.note(f"see its new settings with `anvilmq queue get {queue}`")
            shown = current
        await admin.reset_queue(pb.queue.ResetQueueRequest(queue=queue))
        await _report(cli, admin, queue, f"reset {queue}")


async def pause(
    cli: Cli,
    queue: QueueName,
    *,
    reason: Annotated[
        str | None, option("--reason TEXT", "Note to show in `queue get`, up to 1 KiB.")
    ] = None,
) -> None:
    """Stop delivering a queue's jobs.

    Workers finish the jobs that they have received, and new jobs can still be added. This also
    works on a queue that a Kubernetes resource manages, and the operator does not undo it.
    """
    from anvilmq.errors import PermissionDenied

    async with cli.admin() as admin:
        # The API would create a misspelled queue, and the intended one would keep running.
        with suppress(PermissionDenied):
            await _fetch(admin, queue)
        with queue_flags.naming_flags():
            await admin.pause_queue(pb.queue.PauseQueueRequest(queue=queue, reason=reason))
        await _report(cli, admin, queue, f"paused {queue}")


async def resume(cli: Cli, queue: QueueName) -> None:
    """Resume a paused queue."""
    async with cli.admin() as admin:
        await admin.resume_queue(pb.queue.ResumeQueueRequest(queue=queue))
        await _report(cli, admin, queue, f"resumed {queue}")


async def limit_for(
    cli: Cli,
    queue: QueueName,
    duration: Annotated[
        str, argument("DURATION", "How long to stop delivering jobs, up to 24h. Use 0 to resume.")
    ],
) -> None:
    """Stop delivering a queue's jobs for a while."""
    request = pb.queue.RateLimitForRequest(
        queue=queue, duration_ms=times.duration_ms("DURATION", duration)
    )
    async with cli.admin() as admin:
        with queue_flags.naming_flags():
            response = await admin.rate_limit_for(request)
    if not cli.printer.format.is_table:
        cli.printer.ids([queue], response)
    elif response.until_at_ms:
        cli.terminal.note(f"limited {queue} until {time_text.iso(response.until_at_ms)}")
    else:
        cli.terminal.note(f"lifted the temporary limit on {queue}")


async def _fetch(admin: Admin, name: str) -> pb.queue.Queue:
    return (
        await admin.get_queue(pb.queue.GetQueueRequest(queue=name, count_due_as_waiting=True))
    ).queue


def _print(cli: Cli, queue: pb.queue.Queue) -> None:
    from anvilmq_cli.queues import views

    cli.printer.one(queue, views.queues(cli.now_ms()))


async def _report(cli: Cli, admin: Admin, name: str, note: str) -> None:
    if cli.printer.format.is_table:
        cli.terminal.note(note)
    else:
        _print(cli, await _fetch(admin, name))
