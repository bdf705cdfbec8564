"""Metrics for each scheduler's run results, blocked jobs, waiting approvals and waiting runs."""

from collections import Counter
from itertools import islice
from typing import Final, TypeGuard

from anvilmq_broker.domain.messages.repairs import Repair, RepairState
from anvilmq_broker.engine.metrics import queue_labels
from anvilmq_broker.metrics import Gauge, Snapshot
from anvilmq_broker.store.protocol import SchedulerResult
from anvilmq_broker.store.store import SqlStore

MAX_SCHEDULERS: Final = 500
PAGE_SIZE: Final = 2_000
"""The number of schedulers that one scrape considers for a label. The next one continues."""
MAX_APPROVALS: Final = 1_000
MAX_WAITING_RUNS: Final = 10_000


class SchedulerLabels:
    """Chooses the schedulers that have series, so that old ones cannot silence new ones' alerts."""

    def __init__(self) -> None:
        self._labelled: list[str] = []
        self._after = 0

    def select(self, store: SqlStore, now_ms: int) -> list[SchedulerResult]:
        """Return the results of the chosen schedulers."""
        page = store.scheduler_results(PAGE_SIZE, now_ms, self._after)
        self._after = page[-1].number if len(page) == PAGE_SIZE else 0
        results = {result.name: result for result in page}
        if missing := [name for name in self._labelled if name not in results]:
            for result in store.named_scheduler_results(missing, now_ms):
                results[result.name] = result
        kept = [name for name in self._labelled if name in results]
        labelled = dict.fromkeys(islice(dict.fromkeys([*kept, *results]), MAX_SCHEDULERS))
        expected = {name for name, result in results.items() if result.overdue_ms}
        unhealthy = {
            name
            for name, result in results.items()
            if result.failures or 0 < result.overdue_ms <= now_ms or _is_unfinished(result.repair)
        }
        for giver, taker in queue_labels.definition_transfers(labelled, expected, unhealthy):
            del labelled[giver]
            labelled[taker] = None
        self._labelled = list(labelled)
        return [results[name] for name in labelled]


def snapshot(store: SqlStore, labels: SchedulerLabels, now_ms: int = 0) -> Snapshot:
    """Return a bounded set of gauges for schedulers, blocked jobs, approvals and waiting runs."""
    successes = Gauge(
        "anvilmq_scheduler_last_success_timestamp_seconds",
        "Unix time at which a run last completed, or 0 if none has. Reported for up to 500 schedulers.",
        "scheduler",
    )
    failures = Gauge(
        "anvilmq_scheduler_consecutive_failures",
        "Failed runs since the last success. Reported for up to 500 schedulers. Failing and overdue"
        " schedulers displace healthy ones, and those displace suspended and ended ones.",
        "scheduler",
    )
    overdue = Gauge(
        "anvilmq_scheduler_overdue_timestamp_seconds",
        "Unix time from which the scheduler is overdue unless a run succeeds. Reported for up to 500 schedulers.",
        "scheduler",
    )
    unrepaired = Gauge(
        "anvilmq_scheduler_unrepaired_ticks",
        "Ticks that a running or stopped repair has selected and not completed. Reported for up to"
        " 500 schedulers.",
        "scheduler",
        "state",
    )
    for _, name, success_ms, count, overdue_ms, repair in labels.select(store, now_ms):
        successes.set(success_ms / 1000, (name,))
        failures.set(count, (name,))
        if overdue_ms:
            overdue.set(overdue_ms / 1000, (name,))
        if _is_unfinished(repair):
            remaining = repair.total - repair.completed - repair.passed
            unrepaired.set(remaining, (name, repair.state.name.lower()))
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
    gauges = (successes, failures, overdue, unrepaired, blocked, approvals, waiting)
    return [gauge.family() for gauge in gauges]


def _is_unfinished(repair: Repair | None) -> TypeGuard[Repair]:
    return repair is not None and repair.state in (RepairState.RUNNING, RepairState.STOPPED)
