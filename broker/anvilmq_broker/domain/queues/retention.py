"""How long finished jobs and related records are kept (rule 1.12)."""

from __future__ import annotations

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
"""How many completed jobs a queue keeps if it sets neither a time nor a count."""
SMALL_COUNT: Final = 10_000
"""How many completed jobs a queue keeps if it sets only a time.

Such a queue is exempt from early pruning, so the default count could fill its volume. Any other
queue keeps this many when jobs are pruned early to make room for a backup.
"""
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
    """

    max_completed: int = DEFAULT_COUNT
    max_failed: int = 0
    completed_ms: int = _DAY
    failed_ms: int = 7 * _DAY
    is_completed_ms_set: bool = False
    is_failed_ms_set: bool = False

    def age_ms(self, state: int) -> int:
        """Return how long a job that finished in `state` is kept."""
        return self.completed_ms if state == State.COMPLETED else self.failed_ms

    def max_count(self, state: int) -> int:
        """Return how many jobs in `state` are kept, or 0 if there is no limit."""
        return self.max_completed if state == State.COMPLETED else self.max_failed

    def has_default_age(self, state: int) -> bool:
        """Return whether the queue sets no retention time for the jobs in `state`."""
        return not (self.is_completed_ms_set if state == State.COMPLETED else self.is_failed_ms_set)

    def has_default_count(self, state: int) -> bool:
        """Return whether the queue keeps a default number of jobs in `state`.

        A count that equals a default is one, because clients send back the settings that they read.
        """
        if state != State.COMPLETED:
            return self.max_failed == DEFAULT.max_failed
        if self.max_completed == DEFAULT_COUNT:
            return not self.is_completed_ms_set
        return self.max_completed == SMALL_COUNT


DEFAULT: Final = QueueRules()
