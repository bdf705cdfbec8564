"""A problem, and the kinds that it can have. docs/reference/problems.md describes each kind."""

import re
from enum import StrEnum
from typing import Any, Final

import msgspec

from anvilmq_common import time_text

_UNSAFE_CHARACTER: Final = re.compile(r"[^\w .,:;+'()-]")
_MAX_SAFE_LENGTH: Final = 255


class SubjectType(StrEnum):
    """The type of a problem's subject."""

    BROKER = "Broker"
    QUEUE = "Queue"
    SCHEDULER = "Scheduler"
    FLOW = "Flow"


class Kind(StrEnum):
    """The stable name of a problem. The list is sorted in this order, with the worst first."""

    UNREACHABLE = "Unreachable"
    RESTORE_HELD = "RestoreHeld"
    MAINTENANCE = "Maintenance"
    DISK_FULL = "DiskFull"
    BACKUP_FAILED = "BackupFailed"
    ATTEMPTS_FAILING = "AttemptsFailing"
    GROUP_HALTED = "GroupHalted"
    NO_WORKER = "NoWorker"
    JOB_HELD = "JobHeld"
    HANDLER_TIMED_OUT = "HandlerTimedOut"
    JOB_BLOCKED = "JobBlocked"
    DEAD_LETTERS = "DeadLetters"
    SCHEDULER_STOPPED = "SchedulerStopped"
    RUN_FAILED = "RunFailed"
    OVERDUE = "Overdue"
    RUN_BLOCKED = "RunBlocked"
    FAILED_JOBS = "FailedJobs"
    BACKLOG = "Backlog"
    GROUP_WAITING = "GroupWaiting"
    REPAIR_STOPPED = "RepairStopped"
    TICKS_UNDONE = "TicksUndone"
    OLD_APPROVAL = "OldApproval"
    AWAITING_SLOT = "AwaitingSlot"
    DEAD_LETTERS_DELAYED = "DeadLettersDelayed"
    FAILURES_DELETED = "FailuresDeleted"
    WRITES_LOST = "WritesLost"
    RETRYING = "Retrying"
    AWAITING_INPUT = "AwaitingInput"
    RUN_CANCELLED = "RunCancelled"
    PAUSED = "Paused"
    SUSPENDED = "Suspended"


_EXPECTED_KINDS: Final = frozenset(
    {Kind.RETRYING, Kind.AWAITING_INPUT, Kind.RUN_CANCELLED, Kind.PAUSED, Kind.SUSPENDED}
)


class Problem(msgspec.Struct, frozen=True):
    """Something that stops work, or has lost some.

    A notice quotes `summary` and `remedy`, so neither may contain text from a job.

    Attributes:
        name: The subject's name, which is empty for the broker.
        summary: The words that follow the subject in a sentence, such as "has no worker".
        cause: Sentences that give the details. They can contain text from a job.
        remedy: What to do, and which work that repeats or skips.
        since_ms: The earliest time at which the broker knows that the problem existed, or 0.
        latest_at_ms: For failed jobs, the time of the latest failure that a notice should report.
        job_id: The job that is stuck, if the problem is about one.
        follows_pause: Whether a deliberate pause explains the problem.
        may_be_starting: Whether a worker or a pod that is still starting would explain it.
        is_covered: Whether the notice of another problem or resource reports the same cause.
    """

    kind: Kind
    subject_type: SubjectType
    name: str
    summary: str
    cause: str
    remedy: str
    since_ms: int = 0
    latest_at_ms: int = 0
    job_id: str = ""
    follows_pause: bool = False
    may_be_starting: bool = False
    is_covered: bool = False

    @property
    def is_expected(self) -> bool:
        """Whether it is deliberate or routine, so that it is listed without raising an alarm."""
        return self.kind in _EXPECTED_KINDS or self.follows_pause

    @property
    def title(self) -> str:
        """A sentence without a full stop, such as "Queue mail has no worker"."""
        if self.subject_type is SubjectType.BROKER:
            return f"The broker {self.summary}"
        return f"{self.subject_type} {self.name} {self.summary}"

    def to_json(self) -> dict[str, Any]:
        """Return the documented JSON form."""
        return {
            "kind": str(self.kind),
            "subject": {"kind": str(self.subject_type), "name": self.name},
            "since": time_text.iso(self.since_ms) or None,
            "summary": self.title,
            "cause": self.cause,
            "remedy": self.remedy,
            "expected": self.is_expected,
        }


def harmless(text: str) -> str:
    """Replace each character with which a chat could mention someone, or format a link."""
    return _UNSAFE_CHARACTER.sub("?", text[:_MAX_SAFE_LENGTH])


def harmless_prose(text: str) -> str:
    """Make a message of the broker harmless, and drop the backticks that mark its code."""
    return harmless(text.replace("`", ""))


def counted(count: int, noun: str) -> str:
    """Return text such as "1 job" or "1,200 jobs"."""
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def sentence(text: str) -> str:
    """End a message with a full stop, unless it is empty."""
    text = text.strip()
    return f"{text.removesuffix('.')}." if text else ""
