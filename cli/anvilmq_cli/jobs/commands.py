"""The `anvilmq job` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import (
    CancelReason,
    DryRun,
    Log,
    ResetAttempts,
    SkipCompensation,
    Yes,
    argument,
    option,
)
from anvilmq_cli.jobs import filters
from anvilmq_cli.jobs.filters import FilterFlags
from anvilmq_cli.output.printer import Format
from anvilmq_cli.output.progress import Progress

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.jobs.actions import Action
    from anvilmq_operations.consent.retry_consent import Accepts

JobId = Annotated[str, argument("ID", "Job ID.")]
ForceRetry = Annotated[
    bool,
    option(
        "--force",
        "Retry the jobs that you name by ID although they have completed, ran steps after their failure, "
        "lack the child that failed them, or may have been overtaken in their group.",
    ),
]
IncludeCompensated = Annotated[
    bool,
    option(
        "--include-compensated",
        "With filters, also retry the jobs that ran steps after their failure.",
    ),
]
IncludeOvertaken = Annotated[
    bool,
    option(
        "--include-overtaken",
        "With filters, also retry the jobs in whose group a later job may have run, oldest first.",
    ),
]
IncludeOld = Annotated[
    bool,
    option(
        "--include-old",
        "With filters, also retry the jobs that have outlived the default retention of seven days.",
    ),
]


class ListFlags(FilterFlags, PageFlags):
    """Filter and paging options for `job list`."""


async def list_jobs(
    cli: Cli,
    *,
    search: Annotated[
        str | None,
        option(
            "--search TEXT",
            "Match jobs whose ID, custom ID, name or idempotency key contains this text, in any "
            "letter case. A part of an ID needs at least six characters.",
        ),
    ] = None,
    in_contents: Annotated[
        bool,
        option("--in-contents", "Make --search also match errors, and payloads of up to 8 KiB."),
    ] = False,
    by_finish_time: Annotated[
        bool, option("--by-finish-time", "Order finished jobs by when they finished.")
    ] = False,
    oldest_first: Annotated[bool, option("--oldest-first", "List the oldest jobs first.")] = False,
    full: Annotated[
        bool,
        option(
            "--full", "Include the payload, result, attempts and policy in JSON and YAML output."
        ),
    ] = False,
    **flags: Unpack[ListFlags],
) -> None:
    """List jobs, newest first.

    A job must match every filter to be listed.

    \b
    anvilmq job list --queue mail --state failed --since 2h
    """
    from anvilmq_cli.output import job_views

    now = cli.now_ms()
    request = pb.job.ListJobsRequest(
        filter=filters.from_flags(flags, now),
        oldest_first=oldest_first,
        view=pb.types.JOB_VIEW_FULL if full else pb.types.JOB_VIEW_BASIC,
    )
    request.filter.search, request.filter.search_contents = search or "", in_contents
    if by_finish_time:
        filters.require_terminal(flags)
        request.by_finish_time = True
        request.filter.states[:] = request.filter.states or [
            pb.types.JOB_STATE_COMPLETED,
            pb.types.JOB_STATE_FAILED,
            pb.types.JOB_STATE_CANCELLED,
        ]
    async with cli.admin() as admin:
        listing = cli.printer.listing(job_views.view(now))
        await paging.print_pages(listing, flags, admin.list_jobs, request, lambda page: page.jobs)


async def errors(cli: Cli, **flags: Unpack[FilterFlags]) -> None:
    """Group failed and retrying jobs by their error, largest group first.

    \b
    anvilmq job errors --queue mail
    anvilmq job retry --queue mail --error-group 'ConnectionError: refused by *'
    """
    from anvilmq.management import error_groups
    from anvilmq_cli.output import job_views

    now = cli.now_ms()
    async with cli.admin() as admin:
        with Progress(cli.terminal, cli.clock, "group", unit="jobs", total=None) as progress:
            groups = await error_groups.fetch_all(
                admin, filters.from_flags(flags, now), progress.add
            )
    cli.printer.many(groups, job_views.error_group_view(now))


async def get_job(cli: Cli, job_id: JobId) -> None:
    """Show a job's state, payload, result, steps and attempts."""
    from anvilmq_cli.output import job_views

    async with cli.admin() as admin:
        job = await _get(admin, job_id)
    cli.printer.one(job, job_views.view(cli.now_ms()))


async def why(cli: Cli, job_id: JobId) -> None:
    """Explain why a job is in its current state."""
    from anvilmq.management import job_reasons
    from anvilmq_cli.input import step_lookup
    from anvilmq_cli.output import job_views

    async with cli.admin() as admin:
        job = await _get(admin, job_id)
        blocked = await step_lookup.blocked_descendant(admin, job)
        absence = await job_reasons.fetch_worker_absence(admin, job, cli.now_ms())
    sentence = job_reasons.explain_state(job, cli.now_ms())
    sentence += f"; {absence}" if absence else ""
    sentence += f"; {job_reasons.explain_blocked(blocked)}" if blocked else ""
    if cli.printer.format.is_table:
        cli.terminal.out(cli.terminal.with_program(sentence))
    elif cli.printer.format is Format.NAME:
        cli.terminal.out(job.job_id)
    else:
        state = job_views.state_text(job)
        wait = cli.printer.as_json(job.wait) if job.HasField("wait") else None
        fields = {"jobId": job.job_id, "state": state, "why": sentence, "wait": wait}
        cli.printer.value({key: value for key, value in fields.items() if value is not None})


async def logs(
    cli: Cli,
    job_id: JobId,
    *,
    follow: Annotated[
        bool, option("-f --follow", "Keep printing new lines until the job finishes.")
    ] = False,
) -> None:
    """Print a job's log. The broker keeps 1,000 lines: the first 100 and the most recent."""
    from anvilmq import errors
    from anvilmq_cli.calls.last_runs import reject_schedule_name
    from anvilmq_cli.calls.results import print_log

    async with cli.admin() as admin:
        try:
            await print_log(cli, admin, job_id, follow=follow)
        except errors.NotFound:
            await reject_schedule_name(cli, admin, job_id)
            raise


async def wait(
    cli: Cli,
    job_id: JobId,
    *,
    log: Log = False,
) -> int:
    """Wait for a job to finish and print its result.

    The exit code is 0 if the job completed, 1 if it failed, was cancelled or has an unavailable
    result, and 5 if --timeout expired. The job keeps running after a timeout.
    """
    from anvilmq_cli.calls.results import wait_and_print

    async with cli.admin() as admin:
        return await wait_and_print(cli, admin, job_id, log=log)


async def cancel(
    cli: Cli,
    job_ids: Annotated[list[str] | None, argument("ID", "IDs of the jobs to cancel.")] = None,
    *,
    reason: CancelReason = None,
    force: SkipCompensation = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Cancel unfinished jobs by ID or by filter.

    Waiting jobs are cancelled immediately. An active job is cancelled when its worker stops it or
    its lease expires. A durable handler that compensates runs again first. With filters, the
    command shows the number of matches and asks for confirmation.

    If a handler has outlived its timeout and blocks a group, cancelling its job by ID frees the
    group at once. That handler may still be running.

    \b
    anvilmq job cancel --queue mail --name newsletter --yes
    """
    from anvilmq_cli.jobs import actions

    _require_ids_or_filters(job_ids, flags, "cancel")
    filters.require_not_terminal(flags)
    return await _run_action(
        cli,
        actions.cancel(reason or "", force=force, warn=cli.terminal.error),
        job_ids,
        flags,
        ask=not yes,
        dry_run=dry_run,
    )


async def retry(
    cli: Cli,
    job_ids: Annotated[list[str] | None, argument("ID", "IDs of the jobs to retry.")] = None,
    *,
    reset_attempts: ResetAttempts = False,
    restart: Annotated[
        bool,
        option(
            "--restart",
            "Delete the saved steps, signals and called children of the jobs that you name by ID.",
        ),
    ] = False,
    force: ForceRetry = False,
    include_compensated: IncludeCompensated = False,
    include_old: IncludeOld = False,
    include_overtaken: IncludeOvertaken = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Retry finished jobs by ID or by filter.

    Filters match failed jobs unless you set --state, and the command asks for confirmation. A job
    is skipped if it has not finished or another job holds its idempotency key. A filter also skips
    a failure that its workflow has handled, such as an optional step of a completed flow, and a job
    whose durable handler ran steps after its failure, which may have undone earlier steps. It skips
    jobs that failed more than seven days ago too, unless they have an explicit retention. The exit
    code is 4 if any other job is skipped.

    A job that you name by ID needs --force, or your confirmation on a terminal, if it has
    completed, ran steps after its failure, or lacks the child that failed it. A terminal also asks
    about any warning, for example that another run has completed the same tick.

    In a graph, --error and --error-group retry only the steps that had that error, and the steps
    after them. A filter never reopens a rejected approval. --dry-run lists each run with its time
    and its steps.

    In a flow, a retried parent waits for the children that are retried with it. Use `flow retry` to
    retry a whole flow.

    \b
    anvilmq job retry --queue mail --since 2h --finish-reason attempts_exhausted
    """
    from anvilmq_cli.jobs import actions

    _require_ids_or_filters(job_ids, flags, "retry")
    filters.require_terminal(flags)
    if restart and not job_ids:
        raise exits.UsageError(
            "--restart", "cannot be combined with filters, because it repeats finished steps"
        )
    action = actions.retry(
        reset_attempts=reset_attempts,
        restart=restart,
        force=force,
        skip_compensated=not include_compensated,
        include_old=include_old,
        include_overtaken=include_overtaken,
        accepts=_consent(cli, job_ids, force, include_compensated, dry_run),
        warn=cli.terminal.error,
    )
    return await _run_action(cli, action, job_ids, flags, ask=not (yes or force), dry_run=dry_run)


async def redrive(
    cli: Cli,
    job_ids: Annotated[
        list[str] | None, argument("ID", "IDs of the dead letters to send back.")
    ] = None,
    *,
    failed_in: Annotated[
        str | None,
        option(
            "--failed-in QUEUE", "With filters, send back only the jobs that failed in this queue."
        ),
    ] = None,
    force: ForceRetry = False,
    include_compensated: IncludeCompensated = False,
    include_old: IncludeOld = False,
    include_overtaken: IncludeOvertaken = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Send dead letters back to the queues in which they failed, by ID or by filter.

    Each job runs again with its original options and all of its attempts, and its dead letter is
    deleted. Filters match waiting, delayed and failed dead letters unless you set --state, and the
    command asks for confirmation. A filter skips the same failures as in `job retry`. The exit code
    is 4 if any job is skipped.

    \b
    anvilmq job redrive --queue failures --failed-in payments
    """
    from anvilmq_cli.jobs import actions

    _require_ids_or_filters(job_ids, flags, "redrive")
    if failed_in is not None and (job_ids or not failed_in):
        raise exits.UsageError("--failed-in", "must name a queue, and cannot be combined with IDs")
    action = actions.redrive(
        failed_in or "",
        force=force,
        skip_compensated=not include_compensated,
        include_old=include_old,
        include_overtaken=include_overtaken,
        accepts=_consent(cli, job_ids, force, include_compensated, dry_run),
        warn=cli.terminal.error,
    )
    return await _run_action(cli, action, job_ids, flags, ask=not (yes or force), dry_run=dry_run)


def _consent(
    cli: Cli, job_ids: list[str] | None, force: bool, include_compensated: bool, dry_run: bool
) -> Accepts:
    """Return the consent that the options of a retry or a redrive give."""
    from anvilmq_cli.calls import consent
    from anvilmq_operations.consent import retry_consent

    if force and not job_ids:
        raise exits.UsageError(
            "--force", "needs job IDs; with filters, use --state completed or --include-compensated"
        )
    accepted = [retry_consent.LATER_STEPS] if include_compensated else []
    if not job_ids:
        # A filter matches a completed job only if --state names that state.
        accepted.append(retry_consent.COMPLETED)
    return consent.of_user(cli.terminal, accepted, may_ask=bool(job_ids) and not dry_run)


async def promote(
    cli: Cli,
    job_ids: Annotated[list[str] | None, argument("ID", "IDs of the jobs to promote.")] = None,
    *,
    include_sleeping: Annotated[
        bool, option("--include-sleeping", "With filters, also end the sleeps of durable handlers.")
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Make delayed jobs due now, by ID or by filter.

    This also ends a retry backoff. If you name a suspended job, its sleeps end and its handler runs
    again. With filters, the command asks for confirmation. The exit code is 4 if a job that you
    name by ID is not delayed.

    \b
    anvilmq job promote --queue mail --name newsletter
    """
    from anvilmq_cli.jobs import actions

    _require_ids_or_filters(job_ids, flags, "promote")
    filters.require_delayed(flags)
    action = actions.promote(include_sleeping=include_sleeping or bool(job_ids))
    return await _run_action(cli, action, job_ids, flags, ask=not yes, dry_run=dry_run)


async def continue_held(
    cli: Cli, job_ids: Annotated[list[str], argument("ID", "IDs of the held jobs.")]
) -> int:
    """Let held jobs continue although they no longer reach all of their saved steps.

    Saved steps keep their results, and are matched by name. A step that has been renamed therefore
    runs again. The exit code is 4 if a job is not held.
    """
    from anvilmq_cli.jobs import actions

    async with cli.admin() as admin:
        runner = actions.ActionRunner(cli, admin, actions.continue_held())
        return await runner.by_id(job_ids, ask=False, dry_run=False)


async def remove(
    cli: Cli,
    job_ids: Annotated[list[str] | None, argument("ID", "IDs of the jobs to delete.")] = None,
    *,
    force: Annotated[
        bool,
        option(
            "--force",
            "Also delete active jobs. Their handlers are interrupted and their results are discarded.",
        ),
    ] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    **flags: Unpack[FilterFlags],
) -> int:
    """Permanently delete jobs by ID or by filter.

    This also deletes their payloads, results and logs. Filters must include --state, and the
    command asks for confirmation. Active jobs are skipped unless you set --force. The exit code is
    4 if any job is skipped.

    Deleting a job in a flow also deletes its descendants, which are included in the final count.
    Its parent stops waiting for it.

    \b
    anvilmq job rm --queue mail --state failed --before 7d
    """
    from anvilmq_cli.jobs import actions

    _require_ids_or_filters(job_ids, flags, "remove")
    if not job_ids:
        filters.require_states(flags)
    return await _run_action(
        cli, actions.remove(force=force), job_ids, flags, ask=not yes, dry_run=dry_run
    )


def _require_ids_or_filters(job_ids: list[str] | None, flags: FilterFlags, verb: str) -> None:
    if job_ids and not filters.is_empty(flags):
        raise exits.UsageError("ID", "cannot be combined with filters")
    if not job_ids and filters.is_empty(flags):
        raise exits.UsageError(
            "", f"select the jobs to {verb} by ID or with a filter such as --queue"
        )
    if not job_ids:
        filters.reject_empty_values(flags)


async def _run_action(
    cli: Cli,
    action: Action,
    job_ids: list[str] | None,
    flags: FilterFlags,
    *,
    ask: bool,
    dry_run: bool,
) -> int:
    from anvilmq_cli.jobs.actions import ActionRunner

    async with cli.admin() as admin:
        runner = ActionRunner(cli, admin, action)
        return await (
            runner.by_id(job_ids, ask=ask, dry_run=dry_run)
            if job_ids
            else runner.by_filter(flags, ask=ask, dry_run=dry_run)
        )


async def _get(admin: Admin, job_id: str) -> pb.types.Job:
    return (await admin.get_job(pb.job.GetJobRequest(job_id=job_id))).job
