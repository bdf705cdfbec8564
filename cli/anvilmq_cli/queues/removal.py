"""The `anvilmq queue` commands that delete jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import DryRun, QueueName, Yes, option

if TYPE_CHECKING:
    from anvilmq.management.action_pages import Request


async def drain(
    cli: Cli,
    queue: QueueName,
    *,
    include_delayed: Annotated[
        bool, option("--include-delayed", "Also delete delayed jobs that have never started.")
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
) -> int:
    """Delete the waiting jobs that have never started.

    Running jobs, jobs between attempts and parents that are waiting for children are kept. The
    command shows the number of jobs and asks for confirmation.
    """
    request = pb.queue.DrainQueueRequest(queue=queue, include_delayed=include_delayed)
    return await _remove(cli, request, ask=not yes, dry_run=dry_run)


async def clean(
    cli: Cli,
    queue: QueueName,
    *,
    state: Annotated[
        list[str],
        option(
            "--state A,B",
            "Delete jobs in these states. The active state is not allowed. Can be repeated.",
        ),
    ],
    older_than: Annotated[
        str | None, option("--older-than TIME", "Delete only jobs older than this, such as 7d.")
    ] = None,
    name: Annotated[str | None, option("--name NAME", "Delete only jobs with this name.")] = None,
    group_id: Annotated[
        str | None, option("--group-id ID", "Delete only jobs in this group.")
    ] = None,
    yes: Yes = False,
    dry_run: DryRun = False,
) -> int:
    """Delete jobs by state and age.

    The age of a finished job is measured from when it finished. Descendants in a flow are deleted
    too. The command shows the number of matches and asks for confirmation.

    \b
    anvilmq queue clean mail --state completed,failed --older-than 7d
    """
    request = pb.queue.CleanQueueRequest(
        queue=queue,
        states=[
            values.enum_name("--state", pb.types.JobState, word)
            for word in values.split_lists("--state", state)
        ],
        older_than_ms=0
        if older_than is None
        else times.age_ms("--older-than", older_than, cli.now_ms()),
        name=values.key("--name", name),
        group_id=values.key("--group-id", group_id),
    )
    if pb.types.JOB_STATE_ACTIVE in request.states:
        raise exits.UsageError(
            "--state", "cannot include active; use `anvilmq job cancel` to stop running jobs"
        )
    return await _remove(cli, request, ask=not yes, dry_run=dry_run)


async def obliterate(
    cli: Cli,
    queue: QueueName,
    *,
    confirm: Annotated[
        str | None, option("--confirm QUEUE", "Repeat the queue's name to skip the prompt.")
    ] = None,
    force: Annotated[
        bool, option("--force", "Also delete active jobs, and interrupt their handlers.")
    ] = False,
    dry_run: DryRun = False,
) -> int:
    """Delete a queue and everything in it.

    This deletes its jobs and their descendants, receipts, deduplication IDs, groups and settings.
    Schedules are kept, and adding a job creates the queue again. The command asks you to type the
    queue's name, and asks once more if the number of jobs has grown meanwhile.

    If the command is interrupted, the queue stays paused until you run it again or resume the
    queue.
    """
    from anvilmq_cli.calls import consent
    from anvilmq_cli.calls.bulk_actions import Report, count_matches, count_text

    if confirm not in (None, queue):
        raise exits.UsageError("--confirm", f"must be the queue's name, {queue!r}")
    request = pb.queue.ObliterateQueueRequest(queue=queue, confirm=queue, force=force)
    report = Report(cli, "obliterate", {"removed": "removed"})
    async with cli.admin() as admin:
        count = await count_matches(cli, admin, request)
        if dry_run:
            cli.terminal.note(f"queue {queue} and its {count_text(count)} would be removed")
            return exits.SUCCESS
        if not confirm:
            _ask_for_name(cli, queue, count)
            shown_count = count
            count = await count_matches(cli, admin, request)
            if count > shown_count:
                # A busy queue grows during every question, so the second answer is final.
                cli.terminal.note(consent.CHANGED)
                _ask_for_name(cli, queue, count)
        await report.run(admin, request, count)
    return report.finish()


def _ask_for_name(cli: Cli, queue: str, count: int) -> None:
    """Raise CommandExit unless the user types the queue's name."""
    from anvilmq_cli.calls.bulk_actions import count_text

    if cli.terminal.stdin.isatty():
        cli.terminal.note("jobs that are added before you answer are removed too")
    question = f"Remove queue {queue} and its {count_text(count)}?"
    if cli.terminal.ask(question, "Type its name:", f"--confirm {queue}") != queue:
        raise exits.CommandExit(exits.FAILED, "nothing was removed")


async def _remove(cli: Cli, request: Request, *, ask: bool, dry_run: bool) -> int:
    from anvilmq_cli.calls.bulk_actions import REMOVAL_OUTCOMES, Report, count_matches, select

    report = Report(cli, "remove", REMOVAL_OUTCOMES)
    async with cli.admin() as admin:
        if ask and not dry_run and cli.terminal.stdin.isatty():
            request = (await select(cli, admin, request)).request
        count = await count_matches(cli, admin, request)
        if report.confirm(count, ask=ask, dry_run=dry_run):
            await report.run(admin, request, count)
    return exits.SUCCESS if dry_run else report.finish()
