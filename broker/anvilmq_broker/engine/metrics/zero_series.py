"""Exports zeros for series that have no value yet.

Prometheus treats a missing series as unknown. Without the zeros, an alert on `anvilmq_workers == 0`
would never fire, and `increase()` would miss the first failure.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, State
from anvilmq_broker.metrics import Family, Labels, Sample, Snapshot

_STATE_UNLESS_FAILED: Final = {
    "completed": "completed",
    "cancel_requested": "cancelled",
    "expired": "cancelled",
    "replaced": "cancelled",
}


def _names(members: Iterable[Enum]) -> list[Labels]:
    return [(member.name.lower(),) for member in members]


_LABEL_VALUES: Final[dict[str, list[Labels]]] = {
    "anvilmq_attempts_total": _names(AttemptOutcome),
    "anvilmq_groups": _names(state for state in GroupState if state is not GroupState.EMPTY),
    "anvilmq_job_run_seconds": [()],
    "anvilmq_job_wait_seconds": [()],
    "anvilmq_jobs": _names(State),
    "anvilmq_jobs_added_total": [("api",), ("scheduler",)],
    "anvilmq_jobs_existing_total": [("receipt",), ("deduplication",)],
    "anvilmq_jobs_finished_total": [
        (_STATE_UNLESS_FAILED.get(reason, "failed"), reason) for (reason,) in _names(FinishReason)
    ],
    "anvilmq_jobs_replaced_total": [()],
    "anvilmq_queue_oldest_group_wait_seconds": [()],
    "anvilmq_queue_oldest_waiting_age_seconds": [()],
    "anvilmq_queue_paused": [()],
    "anvilmq_queue_rate_limited": [()],
    "anvilmq_scheduler_ticks_total": [("fired",), ("skipped",), ("missed",)],
    "anvilmq_schedulers": [("active",), ("suspended",), ("ended",), ("problem",)],
    "anvilmq_worker_slots": [("busy",), ("open",)],
    "anvilmq_workers": [("working",), ("draining",)],
}
"""The values of each metric's labels, apart from `queue`."""


def with_zero_series(snapshot: Snapshot) -> Snapshot:
    """Add the missing series for the broker as a whole, and for every queue in any metric."""
    queues = sorted(
        {
            sample.labels[0]
            for family in snapshot
            if _is_per_queue(family)
            for sample in family.samples
        }
    )
    return [
        replace(family, samples=family.samples + _missing_samples(family, queues))
        for family in snapshot
    ]


def _is_per_queue(family: Family) -> bool:
    return family.label_names[:1] == ["queue"]


def _missing_samples(family: Family, queues: list[str]) -> list[Sample]:
    expected = _LABEL_VALUES.get(family.name, []) if family.label_names else [()]
    if _is_per_queue(family):
        expected = [(queue, *labels) for queue in queues for labels in expected]
    present = {tuple(sample.labels) for sample in family.samples}
    buckets = [0] * (len(family.bounds) + 1) if family.bounds else []
    return [Sample(list(labels), 0.0, buckets) for labels in expected if labels not in present]
