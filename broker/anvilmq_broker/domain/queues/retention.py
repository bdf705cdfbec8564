"""How long finished jobs and related records are kept (rule 1.12)."""

from collections.abc import Iterable
from typing import Final

import msgspec

from anvilmq_broker.domain.state import State

_MINUTE: Final = 60_000
_DAY: Final = 24 * 60 * _MINUTE

PRODUCER_IDLE_MS: Final = 10 * _MINUTE
"""How long a producer's last response is kept, so that a retried request gets it again."""
EVENTS_MAX_AGE_MS: Final = _DAY
TICKS_MS: Final = 8 * _DAY
"""How long a tick is remembered after both its scheduled and actual time, so that it cannot fire
twice (rule 6.2).
"""
MANUAL_RUNS_KEPT: Final = 1_000
PLAIN_RUNS_KEPT: Final = 100
PAST_TIMINGS_KEPT: Final = 20
OLD_TICKS_KEPT: Final = 1_000
"""How many records of ticks each scheduler keeps beyond TICKS_MS (rule 6.15)."""
TICK_DAYS_KEPT: Final = 400
"""For how many days the daily counts of ticks are kept."""
RUNS_KEPT: Final = 3
"""How many completed flows, and how many failed ones, a scheduler keeps by default (rule 6.14)."""
MAX_JOBS_OF_KEPT_RUNS: Final = 100_000
"""The total size of those flows in a broker."""
ENDED_SCHEDULER_MS: Final = 7 * _DAY
"""How long a scheduler that has ended still counts as failing or overdue (rule 6.10)."""
ENDED_REPAIR_MS: Final = 7 * _DAY
"""How long a repair is reported after it has ended (rule 6.17)."""
TRIGGERS_MS: Final = _DAY
"""How long a manual trigger's `run_key` is remembered."""
FOREVER_MS: Final = 1 << 52
"""The retention of a job that is kept indefinitely. Adding a timestamp to it stays below 2^53."""
HISTORY_MS: Final = 3 << 51
"""The retention of the root of a flow that its scheduler keeps by count (rule 6.14). Clients see it
as indefinite.

It is far above FOREVER_MS, so that the time at which a finished job expires also identifies such a
root.
"""
DEFAULT_COUNT: Final = 1_000_000
"""How many completed jobs a queue keeps if it sets no count."""
SMALL_COUNT: Final = 10_000
"""How many completed jobs a queue keeps when a backup needs room.

A queue that sets only a time also keeps them when new jobs need room.
"""
MAX_HISTORY_BYTES: Final = 1 << 30
"""The size of a queue's completed jobs, in a database whose free space the broker cannot see."""
MAX_OLD_FAILURE_BYTES: Final = 1 << 30
"""The total size of the failed jobs that a broker keeps past the default retention."""
_OLD_FAILURE_SHARE: Final = 20
DELETED_FAILURES_MS: Final = 7 * _DAY
"""How long the deletion of old failures is reported."""
_MAX_NAMED_QUEUES: Final = 100
MAX_IDLE_QUEUES: Final = 100_000
"""A broker with more queues than this forgets those that have no jobs, keys or settings."""
MAX_COUNT: Final = 100_000
"""The largest retention count. Applying a count reads that many index entries."""
SMALL_RESULT_BYTES: Final = 4 << 10
"""If a job has a retention count, a result up to this size is kept as long as the job's events."""
LARGE_RESULT_MS: Final = _MINUTE
"""For how long after its completion such a job's larger result survives its retention."""
ATTEMPTS_KEPT: Final = 10
"""Number of recent attempts kept per job."""
FIRST_LOG_LINES_KEPT: Final = 100
LOG_LINES_KEPT: Final = 1_000
"""Number of recent log lines kept per job."""


class QueueRules(msgspec.Struct, frozen=True):
    """A queue's retention for jobs that do not set their own.

    Counts apply to each terminal state, and 0 means no limit. Ages are measured from when the job
    finished. The settings for failed jobs also apply to cancelled jobs.

    Attributes:
        is_completed_ms_set: Whether the queue sets that time itself, even to the default value.
        is_failed_ms_set: The same for failed jobs.
        is_max_completed_set: The same for the count of completed jobs.
    """

    max_completed: int = DEFAULT_COUNT
    max_failed: int = 0
    completed_ms: int = _DAY
    failed_ms: int = 7 * _DAY
    is_completed_ms_set: bool = False
    is_failed_ms_set: bool = False
    is_max_completed_set: bool = False

    @property
    def keeps_old_failures(self) -> bool:
        """Whether the queue sets no retention for failed jobs, so that they outlive the default."""
        return self.has_default_age(State.FAILED) and self.has_default_count(State.FAILED)

    @property
    def protected_count(self) -> int | None:
        """How many of the newest completed jobs are never deleted for space, or None for all."""
        if not self.is_completed_ms_set:
            return 0 if self.has_default_count(State.COMPLETED) else None
        if self.is_max_completed_set or self.completed_ms == FOREVER_MS:
            return None
        return SMALL_COUNT

    def age_ms(self, state: int) -> int:
        """Return how long a job that finished in `state` is kept."""
        return self.completed_ms if state == State.COMPLETED else self.failed_ms

    def max_count(self, state: int) -> int:
        """Return how many jobs in `state` are kept, or 0 if there is no limit."""
        return self.max_completed if state == State.COMPLETED else self.max_failed

    def has_default_age(self, state: int) -> bool:
        """Return whether the queue sets no retention time for the jobs in `state`."""
        return not (self.is_completed_ms_set if state == State.COMPLETED else self.is_failed_ms_set)

    def own_age_ms(self, state: int) -> int:
        """Return the time that the queue sets for the jobs in `state`, or else FOREVER_MS."""
        return FOREVER_MS if self.has_default_age(state) else self.age_ms(state)

    def has_default_count(self, state: int) -> bool:
        """Return whether the queue keeps a default number of jobs in `state`.

        A count that equals a default is one, because clients send back the settings that they read.
        """
        if state != State.COMPLETED:
            return self.max_failed == DEFAULT.max_failed
        if self.max_completed == DEFAULT_COUNT:
            return not (self.is_completed_ms_set and self.is_max_completed_set)
        return self.max_completed == SMALL_COUNT


DEFAULT: Final = QueueRules()


class DeletedFailures(msgspec.Struct, frozen=True):
    """How many old failures were deleted for space, when and where. It is stored as JSON."""

    count: int = 0
    first_at_ms: int = 0
    last_at_ms: int = 0
    queues: tuple[str, ...] = ()

    def as_of(self, now_ms: int) -> DeletedFailures:
        """Return the record, or an empty one if its last deletion is no longer reported."""
        return self if now_ms < self.last_at_ms + DELETED_FAILURES_MS else DeletedFailures()

    def plus(self, count: int, queues: Iterable[str], now_ms: int) -> DeletedFailures:
        """Return the record after another deletion."""
        current = self.as_of(now_ms)
        names = tuple(dict.fromkeys([*current.queues, *sorted(queues)]))[:_MAX_NAMED_QUEUES]
        return DeletedFailures(current.count + count, current.first_at_ms or now_ms, now_ms, names)


def max_old_failure_bytes(volume_bytes: int | None) -> int:
    """Return the limit on the size of the old failures, which is at most 5% of a known volume."""
    if volume_bytes is None:
        return MAX_OLD_FAILURE_BYTES
    return min(MAX_OLD_FAILURE_BYTES, volume_bytes // _OLD_FAILURE_SHARE)
