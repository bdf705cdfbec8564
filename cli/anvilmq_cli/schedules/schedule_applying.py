"""Applies and lints schedule files."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from anvilmq import errors
from anvilmq_cli.calls import applying
from anvilmq_cli.input import documents, pool_lint, queue_lint, run_lint
from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_cli.output import lint_report
from anvilmq_cli.output.lint_report import LintResult
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.schedules import dependency_lint, schedule_files, views
from anvilmq_manifests import dependencies, validation
from anvilmq_manifests.specs import ManifestError
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

_DEFINITION_ERRORS: Final = (
    errors.InvalidArgument,
    errors.NotFound,
    errors.FailedPrecondition,
    errors.Unimplemented,
)
"""Errors caused by the definition itself rather than by permissions or the connection."""
_SHOWN_TIMES: Final = 3
_AT_ONCE: Final = 32


async def apply(cli: Cli, files: list[str], *, dry_run: bool) -> int:
    """Upsert the schedules in the files and return the exit code."""

    entries = _in_dependency_order(_entries(cli, files))
    after = _after_by_name(entries)

    async def upsert(admin: Admin, scheduler: pb.Scheduler) -> pb.UpsertSchedulerResponse:
        request = pb.UpsertSchedulerRequest(
            scheduler=scheduler, dry_run=dry_run, reject_mistakes=True
        )
        response = await _upsert(admin, request, after)
        _print_warnings(cli, response)
        if response.scheduler.spec.suspended and not scheduler.spec.HasField("suspended"):
            cli.terminal.note(
                f"{scheduler.name} stays suspended; set `suspend: false`, or run "
                f"`anvilmq schedule resume {scheduler.name}`"
            )
        if scheduler.spec.schedule.cron:
            # The schedule is already stored, so a failure to fetch its warnings must not fail the
            # command.
            with contextlib.suppress(errors.CallError):
                preview = pb.PreviewScheduleRequest(schedule=scheduler.spec.schedule, count=1)
                for warning in (await admin.preview_schedule(preview)).warnings:
                    cli.terminal.note(f"warning: {scheduler.name}: {warning}")
        return response

    at_once = 1 if any(after.values()) else _AT_ONCE
    view = views.outcomes(cli.now_ms())
    return await applying.apply(cli, entries, view, upsert, dry_run=dry_run, at_once=at_once)


def _after_by_name(entries: list[ParsedDocument[pb.Scheduler]]) -> dict[str, list[str]]:
    schedulers = [entry.value for entry in entries if isinstance(entry.value, pb.Scheduler)]
    return {one.name: [other.scheduler for other in one.spec.after] for one in schedulers}


def _in_dependency_order(
    entries: list[ParsedDocument[pb.Scheduler]],
) -> list[ParsedDocument[pb.Scheduler]]:
    """Put each schedule after those that it waits for, and make a cycle an error."""
    cycles = dependency_lint.find_cycles(entries)
    if cycles:
        return [
            replace(entry, value=ManifestError(cycles[entry.where]))
            if entry.where in cycles
            else entry
            for entry in entries
        ]
    by_name = {
        entry.value.name: entry for entry in entries if isinstance(entry.value, pb.Scheduler)
    }
    if len(by_name) < len(entries):
        return entries  # Some are invalid, so none is applied.
    return [by_name[name] for name in dependencies.in_order(_after_by_name(entries))]


async def _upsert(
    admin: Admin, request: pb.UpsertSchedulerRequest, names: Collection[str]
) -> pb.UpsertSchedulerResponse:
    """Send one of the schedules with these names, which have no cycle among themselves."""
    try:
        return await admin.upsert_scheduler(request)
    except errors.InvalidArgument as error:
        if not request.dry_run or error.reason != "DEPENDENCY_CYCLE":
            raise
    # A dry run has not stored the other schedules, which may remove the opposite dependency.
    after = request.scheduler.spec.after
    for dependency in [one for one in after if one.scheduler in names]:
        after.remove(dependency)
    return await admin.upsert_scheduler(request)


async def lint(cli: Cli, files: list[str], *, server: bool, strict: bool) -> int:
    """Report errors and warnings for each schedule and return the exit code.

    An entry is one document of a file. Its `value` is the parsed schedule or the parsing error,
    and `where` is its location. The checks add their findings to `problems` and `warnings`, by
    location. With `server`, the broker does the checking.
    """
    all_entries = _entries(cli, files, for_lint=True)
    entries = documents.skip_other_resources(all_entries, "JobScheduler", cli.terminal)
    entries, pool_results = pool_lint.check_pools(entries)
    problems = {
        entry.where: str(entry.value) for entry in entries if isinstance(entry.value, ManifestError)
    }
    warnings: dict[str, list[str]] = {}
    is_checked = True
    if server:
        names = _after_by_name(entries).keys()
        async with cli.admin() as admin:
            for entry in entries:
                if isinstance(entry.value, pb.Scheduler):
                    await _check_on_server(
                        cli, admin, entry, entry.value, names, problems, warnings
                    )
    else:
        is_checked = _check_offline(cli, entries, problems, warnings)
        for where, messages in dependency_lint.find_unknown_names(entries).items():
            warnings.setdefault(where, []).extend(messages)
    problems = dependency_lint.find_cycles(entries) | problems
    templates = schedule_files.template_outlines(entry.document for entry in all_entries)
    results = []
    for entry in entries:
        problem = problems.get(entry.where)
        messages = warnings.get(entry.where, [])
        if problem is None:
            messages = [*messages, *schedule_files.warnings(entry.document, templates)]
        has_file_warning = entry.has_file_warning or not is_checked
        results.append(LintResult(entry.where, problem, messages, has_file_warning))
    results += pool_results
    results += queue_lint.check_queues(all_entries)
    results += run_lint.check_runs(all_entries)
    _print_report(cli, results)
    return lint_report.exit_code(results, strict=strict)


def _check_offline(
    cli: Cli,
    entries: list[ParsedDocument[pb.Scheduler]],
    problems: dict[str, str],
    warnings: dict[str, list[str]],
) -> bool:
    """Check each schedule, and return False if the packages for that are missing."""
    try:
        from anvilmq_cli.input import cron_rules
    except ModuleNotFoundError:
        cli.terminal.error(
            "cron expressions, time zones and limits were not checked; use --server or install the broker extra"
        )
        return False
    for entry in entries:
        if isinstance(entry.value, pb.Scheduler):
            try:
                warnings[entry.where] = cron_rules.lint_scheduler(entry.value, cli.now_ms())
            except ManifestError as error:
                problems[entry.where] = entry.explain(str(error))
            else:
                request = pb.PreviewScheduleRequest(
                    schedule=entry.value.spec.schedule, count=_SHOWN_TIMES
                )
                _print_meaning(cli, entry.value, cron_rules.preview(request, cli.now_ms()))
    return True


async def _check_on_server(
    cli: Cli,
    admin: Admin,
    entry: ParsedDocument[pb.Scheduler],
    scheduler: pb.Scheduler,
    names: Collection[str],
    problems: dict[str, str],
    warnings: dict[str, list[str]],
) -> None:
    warnings[entry.where] = []
    request = pb.UpsertSchedulerRequest(scheduler=scheduler, dry_run=True, reject_mistakes=True)
    try:
        _print_warnings(cli, await _upsert(admin, request, names))
    except errors.OwnedByCrd as error:
        # The broker checks ownership last, so the file is valid but must be applied with kubectl.
        # That is no mistake in a manifest.
        if not validation.is_manifest(entry.document):
            warnings[entry.where].append(describe_error(error))
        await _preview_as_owner(cli, admin, request)
    except _DEFINITION_ERRORS as error:
        problems[entry.where] = entry.explain(describe_error(error))
        return
    response = await admin.preview_schedule(
        pb.PreviewScheduleRequest(schedule=scheduler.spec.schedule, count=100)
    )
    warnings[entry.where].extend(response.warnings)
    _print_meaning(cli, scheduler, response)


def _print_meaning(cli: Cli, scheduler: pb.Scheduler, preview: pb.PreviewScheduleResponse) -> None:
    """Show when a schedule runs, because a valid one can still differ from what was meant."""
    times = [tick.local for tick in preview.ticks[:_SHOWN_TIMES]]
    cli.terminal.note(f"{scheduler.name}: {preview.description}")
    cli.terminal.note(f"  next: {', '.join(times) or 'none'}")


async def _preview_as_owner(cli: Cli, admin: Admin, dry_run: pb.UpsertSchedulerRequest) -> None:
    """Print the warnings that the operator would get for the resource's next generation."""
    # The file is valid, so a token that cannot do this must not fail the command.
    with contextlib.suppress(errors.CallError):
        stored = await admin.get_scheduler(pb.GetSchedulerRequest(name=dry_run.scheduler.name))
        dry_run.scheduler.owner.CopyFrom(stored.scheduler.owner)
        dry_run.scheduler.owner.generation += 1
        _print_warnings(cli, await admin.upsert_scheduler(dry_run))


def _print_warnings(cli: Cli, response: pb.UpsertSchedulerResponse) -> None:
    """Print an edit's effects on ticks, which are not faults of the file, even for --strict."""
    for warning in response.warnings:
        cli.terminal.error(f"warning: {warning}")


def _print_report(cli: Cli, results: list[LintResult]) -> None:
    if cli.printer.format.is_table:
        lint_report.print_results(cli.terminal, results)
        return
    items = [
        {
            "where": result.where,
            "problem": result.problem or "",
            "warnings": list(result.warnings),
        }
        for result in results
    ]
    cli.printer.value({"items": items})


def _entries(
    cli: Cli, files: list[str], *, for_lint: bool = False
) -> list[ParsedDocument[pb.Scheduler]]:
    entries = documents.read(
        files, cli.terminal, schedule_files.to_scheduler, skim_foreign=for_lint
    )
    return documents.reject_duplicates(
        entries, "schedule", lambda scheduler: scheduler.name, per_namespace=for_lint
    )
