"""The problems of a scheduler."""

from collections.abc import Container, Iterator
from datetime import UTC, datetime
from typing import Any, Final

from msgspec.structs import replace

from anvilmq.management import job_reasons, repairing
from anvilmq_common import time_text
from anvilmq_monitoring import health, undone_ticks
from anvilmq_monitoring.problems.model import (
    Kind,
    Problem,
    SubjectType,
    counted,
    harmless_prose,
    sentence,
)
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler
from anvilmq_proto.v1.types_pb2 import REPAIR_STATE_RUNNING

_UNDOING_KINDS: Final = (Kind.SCHEDULER_STOPPED, Kind.RUN_FAILED, Kind.REPAIR_STOPPED)


def of_scheduler(scheduler: Scheduler, paused_queues: Container[str]) -> list[Problem]:
    """Return a scheduler's problems."""
    conditions = health.scheduler_conditions(scheduler)
    is_paused = scheduler.spec.job.queue in paused_queues
    problems = list(_of_runs(scheduler, conditions, is_paused=is_paused))
    if "repair_stopped" in conditions:
        problems.append(_stopped_repair(scheduler))
    if not undone_ticks.need_attention(scheduler):
        return problems
    for index, problem in enumerate(problems):
        if problem.kind in _UNDOING_KINDS:
            # This problem must be fixed first, and is probably why the ticks are undone.
            cause = f"{problem.cause} Not completed: {undone_ticks.describe(scheduler)}."
            problems[index] = replace(problem, cause=cause)
            return problems
    is_being_repaired = scheduler.health.repair.state == REPAIR_STATE_RUNNING
    undone = _undone_ticks(
        scheduler,
        follows_pause=is_paused or scheduler.spec.suspended,
        is_covered=is_being_repaired or any(not problem.is_expected for problem in problems),
    )
    return [*problems, undone]


def _of_runs(
    scheduler: Scheduler, conditions: list[health.SchedulerCondition], *, is_paused: bool
) -> Iterator[Problem]:
    """Yield the reasons why a scheduler's runs do not start or succeed now."""
    if "cannot_run" in conditions:
        yield _stopped(scheduler)
        return
    if "suspended" in conditions:
        yield _suspended(scheduler)
        return
    is_blocked = "blocked" in conditions or "no_worker" in conditions
    is_failing = "failing" in conditions
    if is_blocked:
        yield _blocked_run(scheduler)
    if is_failing:
        yield _failed_run(scheduler)
    if "overdue" in conditions:
        yield _overdue(scheduler, follows_pause=is_paused, is_covered=is_blocked or is_failing)
    elif scheduler.health.awaited_input:
        yield _awaiting_input(scheduler)
    if "cancelled" in conditions:
        yield _cancelled_run(scheduler)


def _stopped(scheduler: Scheduler) -> Problem:
    return _problem(
        Kind.SCHEDULER_STOPPED,
        scheduler,
        "cannot run",
        sentence(scheduler.problem_message),
        f"Fix the cause that {_command('get', scheduler)} shows. "
        "Ticks that it skipped meanwhile run only if you repair them.",
    )


def _suspended(scheduler: Scheduler) -> Problem:
    return _problem(
        Kind.SUSPENDED,
        scheduler,
        "is suspended",
        "It starts no runs.",
        f"Run {_command('resume', scheduler)}, or edit its JobScheduler if it has one. "
        "The ticks of the suspension are skipped.",
    )


def _blocked_run(scheduler: Scheduler) -> Problem:
    results = scheduler.health
    if results.blocked.reason:
        cause = sentence(job_reasons.describe_blocked(results.blocked))
    else:
        cause = f"Its latest run is waiting in {results.unserved_queue}, which has no worker."
    remedy = f"Fix the cause that {_command('get', scheduler)} shows, and the run continues."
    return _problem(
        Kind.RUN_BLOCKED,
        scheduler,
        "has a run that cannot progress",
        cause,
        f"{remedy} {health.old_queue_advice(scheduler)}",
        since_ms=results.blocked.since_at_ms,
        # The run's queue has the same problem, and knows how long it has lasted.
        may_be_starting=True,
        is_covered=True,
    )


def _failed_run(scheduler: Scheduler) -> Problem:
    results = scheduler.health
    runs = (
        "run" if results.consecutive_failures == 1 else counted(results.consecutive_failures, "run")
    )
    if results.undone.failed:
        command = _command("repair", scheduler, f"--from {results.undone.first_date}")
        action = f"{command}, which repeats only the failed ticks"
    else:
        action = f"{_command('run', scheduler)}, which starts a whole new run"
    return _problem(
        Kind.RUN_FAILED,
        scheduler,
        "is failing",
        f"The last {runs} failed. {sentence(results.last_message)}",
        f"Fix the cause that {_command('get', scheduler)} shows. Then run {action}.",
        since_ms=results.failures.failed_at_ms,
    )


def _overdue(scheduler: Scheduler, **details: Any) -> Problem:
    results = scheduler.health
    summary = "is overdue"
    cause = f"A run should have succeeded by {time_text.iso(results.overdue_at_ms)}."
    if results.awaited_input:
        summary += f", because it waits for {harmless_prose(results.awaited_input)}"
        remedy = _input_remedy(scheduler)
    elif results.repair.state == REPAIR_STATE_RUNNING:
        summary += " during a repair"
        remedy = f"Run {_command('get', scheduler)} to see what the repair is waiting for."
    else:
        remedy = (
            f"Run {_command('get', scheduler)} to see the cause. Let its run finish, or cancel "
            f"that run to leave its tick undone. {health.old_queue_advice(scheduler)}"
        )
    return _problem(
        Kind.OVERDUE, scheduler, summary, cause, remedy, since_ms=results.overdue_at_ms, **details
    )


def _awaiting_input(scheduler: Scheduler) -> Problem:
    return _problem(
        Kind.AWAITING_INPUT,
        scheduler,
        "waits for another scheduler",
        sentence(f"It needs {scheduler.health.awaited_input}"),
        _input_remedy(scheduler),
    )


def _input_remedy(scheduler: Scheduler) -> str:
    command = _command("mark-done", scheduler, "--from TIME --to TIME")
    return (
        "The waiting tick runs once the other scheduler's tick is done, so repair or backfill that "
        f"tick if it did not complete. {command} skips the waiting tick."
    )


def _cancelled_run(scheduler: Scheduler) -> Problem:
    return _problem(
        Kind.RUN_CANCELLED,
        scheduler,
        "has a cancelled run",
        f"The last run was cancelled. {sentence(scheduler.health.last_message)}",
        f"Wait for its next tick, or start a whole new run with {_command('run', scheduler)}.",
    )


def _stopped_repair(scheduler: Scheduler) -> Problem:
    repair = scheduler.health.repair
    progress = repairing.describe(repair, scheduler.spec.schedule.time_zone)
    return _problem(
        Kind.REPAIR_STOPPED,
        scheduler,
        "has a repair that stopped",
        sentence(f"Its repair has {progress}"),
        "Fix the cause and repeat the repair, which leaves out the ticks that are done. "
        f"{_command('repair', scheduler, '--cancel')} dismisses it, and leaves the others undone.",
        since_ms=repair.finished_at_ms,
    )


def _undone_ticks(scheduler: Scheduler, **details: Any) -> Problem:
    first_date = scheduler.health.undone.first_date
    options = f"--from {first_date}"
    if included := sorted(undone_ticks.counts(scheduler).keys() - {"failed"}):
        options += f" --include {','.join(included)}"
    first_day = datetime.fromisoformat(first_date).replace(tzinfo=UTC)
    return _problem(
        Kind.TICKS_UNDONE,
        scheduler,
        "has ticks that did not complete",
        sentence(undone_ticks.describe(scheduler)),
        f"Run only those ticks with {_command('repair', scheduler, options)}, or skip them with "
        f"{_command('mark-done', scheduler, '--from TIME --to TIME')}.",
        since_ms=int(first_day.timestamp()) * 1_000,
        **details,
    )


def _command(verb: str, scheduler: Scheduler, options: str = "") -> str:
    command = f"anvilmq schedule {verb} {scheduler.name} {options}"
    return f"`{command.strip()}`"


def _problem(
    kind: Kind, scheduler: Scheduler, summary: str, cause: str, remedy: str, **details: Any
) -> Problem:
    return Problem(
        kind,
        SubjectType.SCHEDULER,
        scheduler.name,
        summary,
        cause.strip(),
        remedy.strip(),
        **details,
    )
