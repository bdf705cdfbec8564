"""Shows a broker's list of problems as findings of `anvilmq doctor`."""

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq_cli.admin.findings import Finding
from anvilmq_monitoring.problems.model import Kind, Problem

CHECKS: Final = {
    Kind.UNREACHABLE: "connection",
    Kind.RESTORE_HELD: "restore",
    Kind.MAINTENANCE: "maintenance",
    Kind.DISK_FULL: "storage",
    Kind.BACKUP_FAILED: "backup",
    Kind.ATTEMPTS_FAILING: "attempts",
    Kind.GROUP_HALTED: "groups",
    Kind.NO_WORKER: "workers",
    Kind.JOB_HELD: "blocked",
    Kind.HANDLER_TIMED_OUT: "blocked",
    Kind.JOB_BLOCKED: "blocked",
    Kind.DEAD_LETTERS: "workers",
    Kind.SCHEDULER_STOPPED: "schedules",
    Kind.RUN_FAILED: "schedules",
    Kind.OVERDUE: "schedules",
    Kind.RUN_BLOCKED: "schedules",
    Kind.FAILED_JOBS: "failed",
    Kind.BACKLOG: "backlog",
    Kind.GROUP_WAITING: "groups",
    Kind.REPAIR_STOPPED: "repairs",
    Kind.TICKS_UNDONE: "ticks",
    Kind.OLD_APPROVAL: "approvals",
    Kind.AWAITING_SLOT: "slots",
    Kind.DEAD_LETTERS_DELAYED: "letters",
    Kind.FAILURES_DELETED: "failures",
    Kind.WRITES_LOST: "writes",
    Kind.RETRYING: "attempts",
    Kind.AWAITING_INPUT: "schedules",
    Kind.RUN_CANCELLED: "schedules",
    Kind.PAUSED: "pauses",
    Kind.SUSPENDED: "pauses",
}
"""The name of the check that shows each kind."""
_FAILING_KINDS: Final = (Kind.RESTORE_HELD, Kind.MAINTENANCE, Kind.DISK_FULL, Kind.BACKUP_FAILED)
_HEALTHY_TEXTS: Final = {
    "workers": "no queue is missing a worker",
    "attempts": "no queue is failing",
    "schedules": "no schedule is stopped or failing now",
}


def of_problems(problems: Sequence[Problem]) -> Iterator[Finding]:
    """Yield a finding for each problem."""
    for problem in problems:
        yield Finding(
            CHECKS[problem.kind],
            "failed" if problem.kind in _FAILING_KINDS else "warning",
            " ".join(f"{problem.title}. {problem.cause}".split()),
            problem.remedy,
            problem,
        )


def of_healthy_checks(problems: Sequence[Problem]) -> Iterator[Finding]:
    """Yield a finding for each of the main checks that has no problem."""
    troubled = {CHECKS[problem.kind] for problem in problems}
    for check, text in _HEALTHY_TEXTS.items():
        if check not in troubled:
            yield Finding(check, "ok", text)
