"""Describes a scheduler's recent ticks that ended without being done."""

from anvilmq_proto.v1.scheduler_service_pb2 import CONCURRENCY_POLICY_REPLACE, Scheduler


def counts(scheduler: Scheduler) -> dict[str, int]:
    """Return the nonzero numbers of ticks that did not complete by outcome, worst first."""
    undone = scheduler.health.undone
    by_outcome = {
        "failed": undone.failed,
        "missed": undone.missed,
        "cancelled": undone.cancelled,
        "skipped": undone.skipped,
    }
    return {outcome: count for outcome, count in by_outcome.items() if count}


def describe(scheduler: Scheduler) -> str:
    """Return text such as "3 failed, 1 missed since 2030-12-20", or "" if there are none."""
    parts = [f"{count:,} {outcome}" for outcome, count in counts(scheduler).items()]
    if not parts:
        return ""
    return f"{', '.join(parts)} since {scheduler.health.undone.first_date}"


def need_attention(scheduler: Scheduler) -> bool:
    """Return whether the ticks that did not complete call for a warning (rule 6.10)."""
    return scheduler.health.undone.needs_attention


def are_routine(scheduler: Scheduler) -> bool:
    """Return whether each tick that did not complete was skipped or replaced."""
    undone = scheduler.health.undone
    if undone.failed or undone.missed:
        return False
    return not undone.cancelled or scheduler.spec.concurrency_policy == CONCURRENCY_POLICY_REPLACE
