"""Commands about jobs that exist."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Unpack

import typer

from anvilmq.cli import exits
from anvilmq.cli.context import Cli
from anvilmq.cli.input import job_filters
from anvilmq.cli.input.job_filters import FilterFlags
from anvilmq.cli.operations import paging
from anvilmq.cli.operations.paging import PageFlags
from anvilmq.cli.output.printer import Format

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq.cli.operations.job_actions import Action
    from anvilmq_proto.v1.types_pb2 import Job

JobId = Annotated[str, typer.Argument(metavar="ID", help="The job's id.", show_default=False)]
Yes = Annotated[bool, typer.Option("-y", "--yes", help="Do not ask.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only say how many match.")]


class ListFlags(FilterFlags, PageFlags):
    """What `job list` takes."""


async def list_jobs(
    cli: Cli,
    *,
    search: Annotated[
        str | None,
        typer.Option(
            "--search",
            metavar="TEXT",
            help="Part of the id, the name or the idempotency key.",
            rich_help_panel="Filters (all must hold)",
            show_default=False,
        ),
    ] = None,
    oldest_first: Annotated[bool, typer.Option("--oldest-first", help="Else the newest come first.")] = False,
    full: Annotated[bool, typer.Option("--full", help="With data, result, attempts and policy (json, yaml).")] = False,
    **flags: Unpack[ListFlags],
) -> None:
    """List jobs, the newest first.

    \b
    anvilmq job list --queue mail --state failed --since 2h
    """
    from anvilmq.cli.output import job_views
    from anvilmq_proto.v1 import job_service_pb2, types_pb2

    now = cli.now_ms()
    request = job_service_pb2.ListJobsRequest(
        filter=job_filters.from_flags(flags, now),
        oldest_first=oldest_first,
        view=types_pb2.JOB_VIEW_FULL if full else types_pb2.JOB_VIEW_BASIC,
    )
    request.filter.search = search or ""
    async with cli.admin() as admin:
        listing = cli.printer.listing(job_views.shape(now))
        await paging.fill(listing, flags, admin.list_jobs, request, lambda page: page.jobs)


async def get_job(cli: Cli, job_id: JobId) -> None:
    """Show one job: state, data, result, attempts, and why it waits."""
    from anvilmq.cli.output import job_views

    async with cli.admin() as admin:
        job = await _get(admin, job_id)
    cli.printer.one(job, job_views.shape(cli.now_ms()))


async def why(cli: Cli, job_id: JobId) -> None:
    """Say in one sentence why a job is where it is: what holds it, since when, until when."""
    from anvilmq import _reasons
    from anvilmq.cli.output import job_views
    from anvilmq.cli.output.printer import as_json

    async with cli.admin() as admin:
        job = await _get(admin, job_id)
    sentence = _reasons.sentence(job, cli.now_ms())
    if cli.printer.form.is_for_people:
        cli.terminal.out(sentence)
    elif cli.printer.form is Format.NAME:
        cli.terminal.out(job.job_id)
    else:
        state = job_views.state_of(job)
        wait = as_json(job.wait) if job.HasField("wait") else None
        told = {"jobId": job.job_id, "state": state, "why": sentence, "wait": wait}
        cli.printer.value({key: value for key, value in told.items() if value is not None})


async def logs(
    cli: Cli,
    job_id: JobId,
    *,
    follow: Annotated[bool, typer.Option("-f", "--follow", help="Go on until the job has ended.")] = False,
) -> None:
    """Print the lines that a job has logged, oldest first; the last 1000 are kept."""
    from anvilmq.cli.operations.results import print_log

    async with cli.admin() as admin:
        await print_log(cli, admin, job_id, follow=follow)


async def wait(
    cli: Cli,
    job_id: JobId,
    *,
    log: Annotated[bool, typer.Option("--log", help="Show what it logs meanwhile, on stderr.")] = False,
) -> int:
    """Wait until a job has ended, and print its result.

    Exit code 0 when it completed, 1 when it failed or was cancelled, 5 when --timeout is over; the job goes on then.
    """
    from anvilmq.cli.operations.results import wait_and_print

    async with cli.admin() as admin:
        return await wait_and_print(cli, admin, job_id, log=log)


async def cancel(
    cli: Cli,
    job_ids: Annotated[
        list[str] | None, typer.Argument(metavar="ID", help="Jobs to cancel.", show_default=False)
    ] = None,
    *,
    because: Annotated[
        str | None,
        typer.Option("--reason", metavar="TEXT", help="Why, kept with the job: at most 1 KiB.", show_default=False),
    ] = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Cancel jobs: those named, or all that match the filters and have not ended.

    What waits ends at once. The worker of an active job is told; the job ends cancelled when the worker has settled it
    or its lease is over. With filters the matches are counted and you are asked first.

    \b
    anvilmq job cancel --queue mail --name newsletter --yes
    """
    from anvilmq.cli.operations import job_actions

    _require_one_way(job_ids, flags, "cancel")
    job_filters.require_not_terminal(flags)
    return await _act(cli, job_actions.cancel(because or ""), job_ids, flags, ask=not yes, dry_run=dry_run)


async def retry(
    cli: Cli,
    job_ids: Annotated[
        list[str] | None, typer.Argument(metavar="ID", help="Jobs to run again.", show_default=False)
    ] = None,
    *,
    reset_attempts: Annotated[
        bool, typer.Option("--reset-attempts", help="With all attempts again, not one more each.")
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Run jobs again that have ended: those named, or all that match the filters.

    With filters those that failed are meant, unless --state says otherwise; the matches are counted and you are asked
    first. A job is left alone when it has not ended, or when another one has its key; exit code 4 then.

    A parent in a flow waits again for the children that are retried with it. `flow retry` does all of a flow.

    \b
    anvilmq job retry --queue mail --since 2h --finish-reason attempts_exhausted
    """
    from anvilmq.cli.operations import job_actions

    _require_one_way(job_ids, flags, "retry")
    job_filters.require_terminal(flags)
    action = job_actions.retry(reset_attempts=reset_attempts)
    return await _act(cli, action, job_ids, flags, ask=not yes, dry_run=dry_run)


async def remove(
    cli: Cli,
    job_ids: Annotated[
        list[str] | None, typer.Argument(metavar="ID", help="Jobs to remove.", show_default=False)
    ] = None,
    *,
    force: Annotated[
        bool, typer.Option("--force", help="Also active ones: their workers are interrupted, what they did is lost.")
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Remove jobs for good, with data, result and log: those named, or all that match the filters.

    With filters --state must be one of them; the matches are counted and you are asked first. A job is left alone when
    it is active; exit code 4 then.

    From a flow a job goes with all that is below it, and they count as removed too. Its parent waits for it no longer.

    \b
    anvilmq job rm --queue mail --state failed --before 7d
    """
    from anvilmq.cli.operations import job_actions

    _require_one_way(job_ids, flags, "remove")
    if not job_ids:
        job_filters.require_states(flags)
    return await _act(cli, job_actions.remove(force=force), job_ids, flags, ask=not yes, dry_run=dry_run)


def _require_one_way(job_ids: list[str] | None, flags: FilterFlags, verb: str) -> None:
    if job_ids and not job_filters.is_empty(flags):
        raise exits.UsageProblem("ID", "cannot be given together with filters; leave one of them out")
    if not job_ids and job_filters.is_empty(flags):
        raise exits.UsageProblem("", f"name the jobs to {verb} by id, or by a filter such as --queue")


async def _act(
    cli: Cli, action: Action, job_ids: list[str] | None, flags: FilterFlags, *, ask: bool, dry_run: bool
) -> int:
    from anvilmq.cli.operations.job_actions import Actor

    async with cli.admin() as admin:
        actor = Actor(cli, admin, action)
        return await (actor.by_id(job_ids) if job_ids else actor.by_filter(flags, ask=ask, dry_run=dry_run))


async def _get(admin: Admin, job_id: str) -> Job:
    from anvilmq_proto.v1.job_service_pb2 import GetJobRequest

    return (await admin.get_job(GetJobRequest(job_id=job_id))).job
