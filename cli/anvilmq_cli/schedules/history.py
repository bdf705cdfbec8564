"""The `anvilmq schedule history`, `repair`, `mark-done` and `backfill` commands."""

from typing import Annotated, TypedDict, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import Yes, option
from anvilmq_cli.schedules.commands import Name

End = Annotated[
    str | None, option("--to TIME", "End of the range, which is excluded. Defaults to now.")
]
_FROM_HELP = (
    "Start of the range, such as 2026-03-01, 2026-03-01T12:00, yesterday or 3d (ago). "
    "Without a UTC offset, it is in the schedule's time zone."
)


async def history(
    cli: Cli,
    name: Name,
    *,
    start: Annotated[str | None, option("--from TIME", _FROM_HELP)] = None,
    end: End = None,
    outcomes: Annotated[
        list[str] | None,
        option(
            "--outcome OUTCOME",
            "Only list ticks that are unfinished, completed, failed, cancelled, skipped, missed or "
            "unknown. Repeat it or use commas for several.",
        ),
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List a schedule's past run times and their outcomes, newest first.

    The history outlives the runs, and includes their retries and backfills. Manual runs and periods
    without records follow on standard error. JSON and YAML output also has any `manualRuns`.

    \b
    anvilmq schedule history nightly-report --from 2026-03-01 --outcome failed,missed
    """
    from anvilmq_cli.schedules import schedule_history

    await schedule_history.print_ticks(
        cli,
        name,
        None if start is None else times.parse("--from", start, cli.now_ms()),
        None if end is None else times.parse("--to", end, cli.now_ms()),
        _split(outcomes),
        flags,
    )


class RepairFlags(TypedDict):
    """Options that say what a repair runs."""

    start: Annotated[str | None, option("--from TIME", _FROM_HELP)]
    end: End
    include: Annotated[
        list[str] | None,
        option(
            "--include KIND",
            "Also run the ticks that are missed, skipped, cancelled, compensated or restored. "
            "Use manual for those that a manual run may have done, and old-queue for those whose "
            "retry uses a queue that the schedule has left. "
            "Repeat it or use commas for several.",
        ),
    ]
    from_start: Annotated[
        bool,
        option("--from-start", "Start a new run for every tick, which repeats completed steps."),
    ]
    keep_going: Annotated[bool, option("--keep-going", "Continue after a tick fails.")]
    dry_run: Annotated[bool, option("--dry-run", "Show the plan without starting the repair.")]


async def repair(
    cli: Cli,
    name: Name,
    *,
    cancel: Annotated[
        bool,
        option(
            "--cancel",
            "Cancel the running repair, or dismiss a stopped one. A run that has started can "
            "finish. Under Forbid and Replace, one that has not started is cancelled when the "
            "next regular run is due. So is one that waits in a queue that the schedule has left.",
        ),
    ] = False,
    yes: Yes = False,
    **flags: Unpack[RepairFlags],
) -> None:
    """Run a schedule's failed run times again, oldest first and one at a time.

    Shows a plan and asks for confirmation. The broker then does the work, so the command returns at
    once, and `anvilmq schedule get` shows the progress. Times that are done are never run again.
    The repair stops at its first failure.

    \b
    anvilmq schedule repair nightly-report --from 2026-03-01 --include missed
    """
    from anvilmq_cli.schedules import schedule_repair

    if cancel:
        if any(flags.values()):
            raise exits.UsageError("--cancel", "cannot be combined with the options of a repair")
        await schedule_repair.cancel(cli, name)
        return
    if flags["start"] is None:
        raise exits.UsageError("--from", "is required, such as --from 2026-03-01")
    request = pb.scheduler.RepairSchedulerRequest(
        name=name,
        from_start=flags["from_start"],
        keep_going=flags["keep_going"],
        dry_run=flags["dry_run"],
    )
    await schedule_repair.run(
        cli,
        request,
        times.parse("--from", flags["start"], cli.now_ms()),
        None if flags["end"] is None else times.parse("--to", flags["end"], cli.now_ms()),
        _split(flags["include"]),
        ask=not yes,
    )


async def mark_done(
    cli: Cli,
    name: Name,
    *,
    start: Annotated[list[str], option("--from TIME", _FROM_HELP)],
    end: Annotated[list[str], option("--to TIME", "End of the range, which is excluded.")],
    note: Annotated[
        str | None, option("--note TEXT", "Explanation to show in the history, up to 200 bytes.")
    ] = None,
    dry_run: Annotated[bool, option("--dry-run", "List the ticks without marking them.")] = False,
    yes: Yes = False,
) -> None:
    """Mark a schedule's past run times as done, without running them.

    Use it for work that was done another way, or is no longer needed. Repairs and retries by filter
    then leave those times out, but a backfill can still run them.

    \b
    anvilmq schedule mark-done nightly-report --from 2026-03-01 --to 2026-03-02
    """
    from anvilmq_cli.schedules import schedule_marking

    await schedule_marking.run(
        cli,
        pb.scheduler.MarkTicksDoneRequest(name=name, note=note, dry_run=dry_run),
        times.parse("--from", _only("--from", start), cli.now_ms()),
        times.parse("--to", _only("--to", end), cli.now_ms()),
        ask=not yes,
    )


def _only(flag: str, texts: list[str]) -> str:
    """Reject a repeated bound, because using the last one would silently drop a range."""
    if len(texts) > 1:
        raise exits.UsageError(flag, "cannot be repeated; use one command for each range")
    return texts[0]


def _split(lists: list[str] | None) -> list[str]:
    return [word.strip() for words in lists or () for word in words.split(",")]


async def backfill(
    cli: Cli,
    name: Name,
    *,
    start: Annotated[str, option("--from TIME", _FROM_HELP)],
    end: End = None,
    parallel: Annotated[
        int,
        option(
            "--parallel N",
            "Number of runs to have in progress at a time, up to 100.",
            min=1,
            max=100,
        ),
    ] = 1,
    run_key: Annotated[
        str | None,
        option(
            "--run-key KEY",
            "Use a new key to repeat runs that were already backfilled in the last 24 hours.",
        ),
    ] = None,
    dry_run: Annotated[
        bool, option("--dry-run", "List the scheduled times without starting any runs.")
    ] = False,
    force: Annotated[
        bool, option("--force", "Also run the times whose inputs from `after` are not done.")
    ] = False,
    yes: Yes = False,
) -> int:
    """Run a schedule for each of its scheduled times in a past range.

    Shows the number of runs, starts them oldest first with their original scheduled times, and
    waits for them. The exit code is 1 if any run fails or is cancelled. Interrupting the command
    stops new runs from starting, and repeating it within 24 hours resumes the backfill.

    \b
    anvilmq schedule backfill nightly-report --from 2026-03-01 --to 2026-04-01 --parallel 2
    """
    from anvilmq_cli.schedules import schedule_backfill

    return await schedule_backfill.run(
        cli,
        name,
        times.parse("--from", start, cli.now_ms()),
        None if end is None else times.parse("--to", end, cli.now_ms()),
        parallel=parallel,
        run_key=values.key("--run-key", run_key),
        dry_run=dry_run,
        force=force,
        ask=not yes,
    )
