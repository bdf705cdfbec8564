"""Carries the schedules of files to the broker, or checks them; what is wrong with one does not hold back the
others."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.cli import exits
from anvilmq.cli.input import schedule_files
from anvilmq.cli.input.documents import Entry, Problem
from anvilmq.cli.operations import applying
from anvilmq.cli.output import schedule_views
from anvilmq.cli.output.messages import describe_error
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq.cli.context import Cli

_FAULTS: Final = (errors.InvalidArgument, errors.NotFound, errors.FailedPrecondition, errors.Unimplemented)
"""Refusals for what a definition says, whoever sends it and whenever."""


async def apply(cli: Cli, files: list[str], *, dry_run: bool) -> int:
    """Upsert them; the exit code is that of the first refusal."""

    async def upsert(admin: Admin, found: pb.Scheduler) -> pb.UpsertSchedulerResponse:
        return await admin.upsert_scheduler(pb.UpsertSchedulerRequest(scheduler=found, dry_run=dry_run))

    return await applying.apply(
        cli, _entries(cli, files), schedule_views.outcomes(cli.now_ms()), upsert, dry_run=dry_run
    )


async def lint(cli: Cli, files: list[str], *, server: bool) -> int:
    """Tell what is wrong with each; the exit code."""
    entries = _entries(cli, files)
    problems = {entry.where: str(entry.found) for entry in entries if isinstance(entry.found, Problem)}
    warnings: dict[str, list[str]] = {}
    if server:
        async with cli.admin() as admin:
            for entry in entries:
                if isinstance(entry.found, pb.Scheduler):
                    await _ask(admin, entry.where, entry.found, problems, warnings)
    _tell(cli, entries, problems, warnings)
    if not server and any(isinstance(it.found, pb.Scheduler) and it.found.spec.schedule.cron for it in entries):
        cli.terminal.note("what cron expressions and time zones mean was not checked: --server asks the broker")
    return exits.FAILED if problems else exits.DONE


async def _ask(
    admin: Admin, where: str, found: pb.Scheduler, problems: dict[str, str], warnings: dict[str, list[str]]
) -> None:
    warnings[where] = []
    try:
        await admin.upsert_scheduler(pb.UpsertSchedulerRequest(scheduler=found, dry_run=True))
    except errors.OwnedByCrd as error:
        # The broker looks at the owner last: the file is good, but for kubectl.
        warnings[where].append(describe_error(error))
    except _FAULTS as error:
        problems[where] = describe_error(error)
        return
    answer = await admin.preview_schedule(pb.PreviewScheduleRequest(schedule=found.spec.schedule, count=100))
    warnings[where].extend(answer.warnings)


def _tell(
    cli: Cli, entries: list[Entry[pb.Scheduler]], problems: dict[str, str], warnings: dict[str, list[str]]
) -> None:
    if not cli.printer.form.is_for_people:
        cli.printer.value(
            {
                "items": [
                    {
                        "where": entry.where,
                        "problem": problems.get(entry.where, ""),
                        "warnings": warnings.get(entry.where, []),
                    }
                    for entry in entries
                ]
            }
        )
        return
    for entry in entries:
        if entry.where in problems:
            cli.terminal.error(f"error: {entry.where}: {problems[entry.where]}")
            continue
        cli.terminal.out(f"{entry.where}: good")
        for warning in warnings.get(entry.where, ()):
            cli.terminal.out(f"{entry.where}: warning: {warning}")


def _entries(cli: Cli, files: list[str]) -> list[Entry[pb.Scheduler]]:
    found = [entry for file in files for entry in schedule_files.read(file, cli.terminal)]
    seen: set[str] = set()
    for place, entry in enumerate(found):
        name = entry.found.name if isinstance(entry.found, pb.Scheduler) else ""
        if name and name in seen:
            found[place] = Entry(entry.where, Problem(f"name: {name!r} is there twice; a name stands for one schedule"))
        seen.add(name)
    return found
