"""Decides how long after a tick a scheduler without a successful run is overdue (rule 6.12)."""

from typing import Final

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import timings

MIN_DEFAULT_MS: Final = 3_600_000
MAX_DEFAULT_MS: Final = 86_400_000


def allowance_ms(spec: SchedulerSpec) -> int:
    """Return the scheduler's own allowance, or derive one from its schedule and its job."""
    if spec.overdue_after_ms:
        return spec.overdue_after_ms
    run_ms = min(max(interval_ms(spec), MIN_DEFAULT_MS), MAX_DEFAULT_MS)
    if spec.job is not None:
        timeout_ms = spec.job.policy.attempt_timeout_ms if spec.job.policy else None
        run_ms += spec.job.delay_ms + (timeout_ms or 0)
    return spec.jitter_ms + run_ms


def interval_ms(spec: SchedulerSpec) -> int:
    """Return the shortest time between two ticks."""
    return timings.shortest_interval_ms(spec) or MAX_DEFAULT_MS
