"""Metrics for the results of each scheduler's runs, and for blocked jobs, waiting approvals and waiting runs."""

from __future__ import annotations

from collections import Counter
from typing import Final

from anvilmq_broker.metrics import Gauge, Snapshot
from anvilmq_broker.store.protocol import Store

MAX_SCHEDULERS: Final = 500
MAX_APPROVALS: Final = 1_000
MAX_WAITING_RUNS: Final = 10_000


def snapshot(store: Store, now_ms: int = 0) -> Snapshot:
    """Return gauges for a bounded number of schedulers, blocked jobs, approvals and waiting runs."""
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
    overdue = Gauge(
        "anvilmq_scheduler_overdue_timestamp_seconds",
        "Unix time from which the scheduler is overdue unless a run succeeds. Reported for the 500 oldest schedulers.",
        "scheduler",
    )
    for name, success_ms, count, overdue_ms in store.scheduler_results(MAX_SCHEDULERS, now_ms):
        successes.set(success_ms / 1000, (name,))
        failures.set(count, (name,))
        if overdue_ms:
            overdue.set(overdue_ms / 1000, (name,))
    blocked = Gauge(
        "anvilmq_jobs_blocked",
        "Jobs that are held, or that their workers report as blocked, up to 1,000 in total.",
        "queue",
    )
    for queue, count in Counter(item.queue for item in store.blocked_jobs()).items():
        blocked.set(count, (queue,))
    approvals = Gauge(
        "anvilmq_approvals_waiting",
        "Steps that are waiting for approval, up to 1,000 in total.",
        "queue",
    )
    for queue, count in store.approval_counts(MAX_APPROVALS).items():
        approvals.set(count, (queue,))
    waiting = Gauge(
        "anvilmq_template_runs_waiting",
        "Runs that are waiting for a slot of their template's concurrency limit, up to 10,000 in total.",
        "template",
    )
    for name, count in store.waiting_run_counts(MAX_WAITING_RUNS).items():
        waiting.set(count, (name,))
    return [gauge.family() for gauge in (successes, failures, overdue, blocked, approvals, waiting)]
