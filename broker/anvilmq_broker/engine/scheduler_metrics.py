"""Metrics for the results of each scheduler's runs."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.metrics import Gauge, Snapshot
from anvilmq_broker.store.protocol import Store

MAX_SCHEDULERS: Final = 500


def snapshot(store: Store) -> Snapshot:
    """Return gauges for a bounded number of schedulers."""
    successes = Gauge(
        "anvilmq_scheduler_last_success_timestamp_seconds",
        "Unix time at which a run last completed, or 0 if none has. Reported for the 500 oldest schedulers.",
        "scheduler",
    )
    failures = Gauge(
        "anvilmq_scheduler_consecutive_failures",
        "Failed runs since the last success. Reported for the 500 oldest schedulers.",
        "scheduler",
    )
    for name, success_ms, count in store.scheduler_results(MAX_SCHEDULERS):
        successes.set(success_ms / 1000, (name,))
        failures.set(count, (name,))
    return [successes.family(), failures.family()]
