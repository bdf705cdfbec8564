"""Judges the ticks that did not complete by their stored causes (rule 6.10)."""

from enum import Enum, auto
from typing import Final

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.messages.tick_history import Cause, DayCounts, Outcome
from anvilmq_broker.domain.schedules import tick_records, timings
from anvilmq_broker.domain.schedules.tick_records import DAY_MS, TickRecord
from anvilmq_broker.domain.state import CatchUp

_MAX_RARE_TICKS: Final = 24
"""Each tick matters if a schedule has at most this many in a day."""
_TOLERATED_SHARE: Final = 0.1


class Severity(Enum):
    """How much a tick's outcome affects the health of its day."""

    ROUTINE = auto()
    NOTABLE = auto()
    """It gets a warning if the schedule needs each tick, or if many ticks are affected."""
    LOST = auto()
    """It always gets a warning."""


def severity(record: TickRecord) -> Severity:
    """Judge the ticks of a record."""
    outcome = record.current_outcome
    if outcome in (Outcome.FAILED, Outcome.MISSED):
        return Severity.NOTABLE
    if outcome is Outcome.CANCELLED and record.cause != Cause.REPLACED:
        return Severity.NOTABLE
    if outcome is Outcome.SKIPPED and record.cause == Cause.NO_WORKER:
        return Severity.NOTABLE
    if outcome is Outcome.SKIPPED and record.cause in (Cause.ERROR, Cause.DROPPED):
        return Severity.LOST
    return Severity.ROUTINE


def needs_attention(spec: SchedulerSpec, counts: DayCounts) -> bool:
    """Return whether the work that is missing on a day calls for a warning."""
    if counts.lost:
        return True
    if not counts.notable:
        return False
    if spec.catch_up == CatchUp.ALL or counts.notable > counts.total * _TOLERATED_SHARE:
        return True
    timing = timings.parse_leniently(spec)
    after_ms = tick_records.start_of(counts.day, timing.zone_name) - 1
    return timing.count(after_ms, after_ms + DAY_MS) <= _MAX_RARE_TICKS
