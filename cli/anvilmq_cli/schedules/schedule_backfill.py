"""Runs a backfill with a confirmation, progress reporting and a summary."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.management import backfilling, run_times
from anvilmq.management.backfilling import Backfill, BackfillRun
from anvilmq_cli import exits
from anvilmq_cli.calls import consent
from anvilmq_cli.calls.retrying import Retrier
from anvilmq_cli.calls.waiting import Waiter
from anvilmq_cli.input import times
from anvilmq_cli.output import tables
from anvilmq_cli.output.printer import Format
from anvilmq_cli.output.progress import Progress
from anvilmq_cli.output.tables import Column
from anvilmq_proto.v1.scheduler_service_pb2 import (
    GetSchedulerRequest,
    Scheduler,
    TriggerSchedulerRequest,
    TriggerSchedulerResponse,
)

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

_FLAGS: Final = {"start": "--from", "end": "--to", "parallel": "--parallel", "run_key": "--run-key"}
_UNSUCCESSFUL: Final = ("failed", "cancelled")
_REPAIRABLE: Final = ("failed", "missed", "skipped")
_COLUMNS: Final = (
    Column[BackfillRun]("SCHEDULED", lambda run: run.tick_at.isoformat()),
    Column[BackfillRun]("RUN", lambda run: run.id),
    Column[BackfillRun](
        "STATE", lambda run: "existing" if run.existing and not run.id else run.state
    ),
)
_OUTCOME_COLUMN: Final = Column[BackfillRun]("EARLIER OUTCOME", lambda run: run.earlier_outcome)


async def run(
    cli: Cli,
    name: str,
    start: times.Moment,
    end: times.Moment | None,
    *,
    parallel: int,
    run_key: str,
    dry_run: bool,
    force: bool,
    ask: bool,
) -> int:
    """Run a schedule for each of its times from `start` to `end`, and return the exit code.

    The runs are printed at the end. With `dry_run`, they are printed without being started.
    """
    async with cli.admin() as admin:
        response = await admin.get_scheduler(GetSchedulerRequest(name=name))
        schedule = response.scheduler.spec.schedule
        try:
            backfill = Backfill(name, parallel, run_key, force=force)
            runs = await backfilling.plan(
                admin.preview_schedule,
                schedule,
                start.in_zone(schedule.time_zone),
                end.in_zone(schedule.time_zone) if end else None,
                cli.now_ms(),
            )
        except backfilling.InvalidOption as error:
            raise exits.UsageError(_FLAGS[error.option], error.problem) from error
        if not runs:
            is_bounded = schedule.start_at_ms or schedule.end_at_ms
            hint = (
                "; check its start and end times with `anvilmq schedule get`" if is_bounded else ""
            )
            raise exits.CommandExit(
                exits.FAILED, f"error: {name} has no scheduled times in this range{hint}"
            )
        previewed = await backfill.preview(admin, response.scheduler, runs)
        _check_inputs(cli, previewed, is_refused=not (force or dry_run))
        _suggest_repair(cli, name, previewed, start, end, schedule.time_zone)
        _announce_or_confirm(cli, name, previewed, dry_run=dry_run, ask=ask)
        if dry_run:
            runs = previewed
        elif ask:
            risks = await _confirm_changes(
                cli, admin, response.scheduler, backfill, previewed, force=force
            )
            runs = await _execute(cli, admin, backfill, runs, risks)
        else:
            runs = await _execute(cli, admin, backfill, runs, None)
    _print_runs(cli, runs)
    if not dry_run:
        _print_summary(cli, runs)
    return exits.FAILED if any(run.state in _UNSUCCESSFUL for run in runs) else exits.SUCCESS


def _check_inputs(cli: Cli, runs: list[BackfillRun], *, is_refused: bool) -> None:
    """Name the first missing input. With `is_refused`, raise CommandExit before any run starts."""
    lacking = [run for run in runs if run.awaited_input]
    if not lacking:
        return
    first = lacking[0]
    problem = (
        f"the inputs of {_count(lacking)} are not done. "
        f"The run for {first.tick_at.isoformat()} needs {first.awaited_input}."
    )
    if is_refused:
        raise exits.CommandExit(exits.CONFLICT, f"error: {problem} To start anyway, use --force.")
    cli.terminal.error(f"warning: {problem}")


async def _confirm_changes(
    cli: Cli,
    admin: Admin,
    scheduler: Scheduler,
    backfill: Backfill,
    shown: list[BackfillRun],
    *,
    force: bool,
) -> frozenset[str]:
    """Ask again while the runs have a risk that the last question lacked. Return its risks."""
    while True:
        risks = backfilling.risks_of(shown)
        shown = await backfill.preview(admin, scheduler, shown)
        if backfilling.risks_of(shown) <= risks:
            return risks
        cli.terminal.note(consent.CHANGED)
        _check_inputs(cli, shown, is_refused=not force)
        _announce_or_confirm(cli, scheduler.name, shown, dry_run=False, ask=True)


def _suggest_repair(
    cli: Cli,
    name: str,
    runs: list[BackfillRun],
    start: times.Moment,
    end: times.Moment | None,
    time_zone: str,
) -> None:
    """If the range mixes completed times with others, name the command that runs only those."""
    outcomes = {run.earlier_outcome for run in runs}
    is_mixed = "completed" in outcomes and not outcomes.isdisjoint(_REPAIRABLE)
    is_retimed = any(run.overlapped_outcome for run in runs)
    if not (is_mixed or is_retimed):
        return
    problem = "a backfill repeats the times that have completed"
    if is_retimed:
        problem = "a backfill uses the current schedule, but this range had other ticks"
    command = f"anvilmq schedule repair {name} --from {start.in_zone(time_zone).isoformat()}"
    if end is not None:
        command += f" --to {end.in_zone(time_zone).isoformat()}"
    cli.terminal.note(
        f"{problem}; to run only the failed, missed and "
        f"skipped ones, use `{command} --include missed,skipped`"
    )


def _announce_or_confirm(
    cli: Cli, name: str, runs: list[BackfillRun], *, dry_run: bool, ask: bool
) -> None:
    """Say which runs will start, or ask for confirmation. Raises CommandExit if it is refused."""
    if existing := [run for run in runs if run.existing]:
        cli.terminal.note(f"leaving out {_count(existing)} that an earlier backfill has started")
        runs = [run for run in runs if not run.existing]
    if not runs:
        return
    first_time = runs[0].tick_at.isoformat()
    last_time = runs[-1].tick_at.isoformat()
    scope = f"{_count(runs)} of {name} from {first_time} to {last_time}"
    if completed := sum(run.earlier_outcome == "completed" for run in runs):
        scope += f", although {completed} of these times already completed"
    if overlapping := sum(run.overlapped_outcome == "completed" for run in runs):
        scope += f", which may repeat completed work in {overlapping} of their periods"
    for run in runs:
        time = run.tick_at.isoformat()
        if run.earlier_outcome == "unfinished":
            cli.terminal.note(f"{time} is still in progress, so a new run may repeat its work")
        elif run.manual_run_id:
            cli.terminal.note(f"{time} may repeat the work of manual run {run.manual_run_id}")
        elif run.warning:
            cli.terminal.note(f"{time}: {run.warning}")
    if dry_run:
        cli.terminal.note(f"would start {scope}")
    elif not ask:
        cli.terminal.note(f"starting {scope}")
    elif not cli.terminal.confirm(f"Start {scope}?"):
        raise exits.CommandExit(exits.FAILED, "no runs were started")


async def _execute(
    cli: Cli,
    admin: Admin,
    backfill: Backfill,
    planned: list[BackfillRun],
    risks: frozenset[str] | None,
) -> list[BackfillRun]:
    """Start the runs. If the user has confirmed `risks`, stop at a run that has another."""
    retrier = Retrier(cli.clock, cli.terminal.note)
    waiter = Waiter(admin, cli.clock, retrier, timeout_s=cli.connection.timeout_s)
    progress = Progress(cli.terminal, cli.clock, "backfill", unit="runs", total=len(planned))

    by_time = {run_times.unix_ms(run.tick_at): run for run in planned}

    async def start(request: TriggerSchedulerRequest) -> TriggerSchedulerResponse:
        if risks is None:
            return await admin.trigger_scheduler(request)
        run = by_time[request.tick_at_ms]
        response = await backfill.start_as_shown(admin, run, risks)
        if response is None:
            raise errors.RevisionMismatch(
                f"the tick of {run.tick_at.isoformat()} has changed since the question, so a new "
                "run may repeat its work; run the command again to check it"
            )
        return response

    def report(run: BackfillRun) -> None:
        if run.state in _UNSUCCESSFUL:
            outcome = f"run {run.id} for {run.tick_at.isoformat()} {run.state}"
            cli.terminal.error(
                f"{outcome}: {tables.one_line(run.message)}" if run.message else outcome
            )
        progress.add(1)

    try:
        with progress:
            return await backfill.run(
                planned,
                lambda request: retrier.call(lambda: start(request)),
                waiter.wait,
                report,
            )
    except errors.AnvilError, asyncio.CancelledError:
        if backfill.started:
            remaining = planned[backfill.started :]
            later = (
                f", or use --from {remaining[0].tick_at.isoformat()} after that"
                if remaining
                else ""
            )
            cli.terminal.error(
                f"stopped after starting {backfill.started} of {_count(planned)}, which are not cancelled. "
                f"Run the same command within 24 hours to resume{later}."
            )
        raise


def _print_runs(cli: Cli, runs: list[BackfillRun]) -> None:
    output_format = cli.printer.format
    if output_format.is_table:
        has_history = any(run.earlier_outcome != "unknown" for run in runs)
        columns = (*_COLUMNS, _OUTCOME_COLUMN) if has_history else _COLUMNS
        tables.print_table(cli.terminal, columns, runs)
    elif output_format is Format.NAME:
        for run in runs:
            cli.terminal.out(run.id or run.tick_at.isoformat())
    elif output_format is Format.JSONL:
        for run in runs:
            cli.printer.value(_as_json(run))
    else:
        cli.printer.value({"items": [_as_json(run) for run in runs]})


def _print_summary(cli: Cli, runs: list[BackfillRun]) -> None:
    states = Counter(run.state for run in runs)
    cli.terminal.note(
        f"{_count(runs)}: {', '.join(f'{count} {state}' for state, count in sorted(states.items()))}"
    )
    if existing := sum(run.existing for run in runs):
        cli.terminal.note(
            f"an earlier backfill had started {existing} of them; use a new --run-key to repeat those"
        )


def _as_json(run: BackfillRun) -> dict[str, object]:
    fields: dict[str, object] = {
        "tickAt": run.tick_at.isoformat(),
        "id": run.id,
        "state": run.state,
        "existing": run.existing,
        "message": run.message,
        "earlierOutcome": run.earlier_outcome,
    }
    optional = {"warning": run.warning, "awaitedInput": run.awaited_input}
    return fields | {name: text for name, text in optional.items() if text}


def _count(runs: list[BackfillRun]) -> str:
    return f"{len(runs)} {'run' if len(runs) == 1 else 'runs'}"
