"""The `anvilmq schedule history` command."""

from __future__ import annotations

from typing import Annotated, Unpack

from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times
from anvilmq_cli.input.options import argument, option

Name = Annotated[str, argument("NAME", "Schedule name.")]
End = Annotated[
    str | None, option("--to DATE", "End of the range, which is excluded. Defaults to now.")
]
_FROM_HELP = (
    "Start of the range, such as 2026-03-01 or 2026-03-01T12:00. "
    "Without a UTC offset, it is in the schedule's time zone."
)


async def history(
    cli: Cli,
    name: Name,
    *,
    start: Annotated[str | None, option("--from DATE", _FROM_HELP)] = None,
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

    The history outlives the runs, and includes their retries and backfills.

    \b
    anvilmq schedule history nightly-report --from 2026-03-01 --outcome failed,missed
    """
    from anvilmq_cli.schedules import schedule_history

    await schedule_history.print_ticks(
        cli,
        name,
        None if start is None else times.date_or_time("--from", start),
        None if end is None else times.date_or_time("--to", end),
        _split(outcomes),
        flags,
    )


def _split(lists: list[str] | None) -> list[str]:
    return [word.strip() for words in lists or () for word in words.split(",")]
