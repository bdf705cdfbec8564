"""All of the engine's metrics and log events."""

import math
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

import structlog

from anvilmq_broker import metrics
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.messages.attempts import WorkerIdentity
from anvilmq_broker.domain.messages.maintenance import Pruned
from anvilmq_broker.domain.messages.queues import QueueControls
from anvilmq_broker.domain.queues import throttling
from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, State
from anvilmq_broker.engine.metrics import queue_labels
from anvilmq_broker.engine.metrics.name_metrics import FAILURES, NameMetrics
from anvilmq_broker.engine.metrics.queue_history import BOUNDS_S, Activity, QueueHistory
from anvilmq_broker.engine.metrics.template_metrics import TemplateMetrics
from anvilmq_broker.engine.workers.leases import Lease
from anvilmq_broker.engine.workers.sessions import Sessions
from anvilmq_broker.metrics import Counter, Gauge, Histogram, Labels
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore

_COMPLETED: Final = int(AttemptOutcome.COMPLETED)
_OUTCOMES: Final = {int(outcome): outcome.name.lower() for outcome in AttemptOutcome}
_REASONS: Final = {int(reason): reason.name.lower() for reason in FinishReason}
_STATES: Final = {int(state): state.name.lower() for state in State}
_MAX_DEFINED_NAMES: Final = 200
_NAMES_INTERVAL_MS: Final = 60_000
_SPACE_WARNINGS: Final = {
    "history_pruned_early": "the oldest completed jobs are being deleted early for space; to keep them, set a retention time and count, and make room for them",
    "events_pruned_early": "the oldest events are being deleted early, to keep room for new jobs; expand the volume",
    "old_failures_deleted": "jobs that failed more than seven days ago are being deleted for space; retry the others, or delete those that you do not need",
}


class Telemetry:
    """Updates metrics as events happen, so that a scrape never has to scan the jobs."""

    def __init__(self) -> None:
        self._log = structlog.get_logger("anvilmq.engine")
        self._queues = metrics.QueueNames()
        self._name_metrics = NameMetrics()
        self.templates = TemplateMetrics()
        self.history = QueueHistory(self._all_totals)
        self.read_counts: Callable[[], dict[tuple[str, int], int]] = dict
        """Returns the committed number of jobs by queue and state. The engine sets it when it opens
        the store.
        """
        # The history charts need finer buckets than the Prometheus metrics, so they have their own
        # histograms. These are never exported, so they have no name or description.
        self._history_wait = Histogram("", "", "queue", bounds=BOUNDS_S)
        self._history_run = Histogram("", "", "queue", bounds=BOUNDS_S)
        self._added = Counter(
            "anvilmq_jobs_added_total",
            "Jobs added. The source is `api`, `scheduler` or `dead_letter`.",
            "queue",
            "source",
        )
        self._existing = Counter(
            "anvilmq_jobs_existing_total",
            "Jobs that were not added because they duplicated an existing job.",
            "queue",
            "matched_by",
        )
        self._replaced = Counter(
            "anvilmq_jobs_replaced_total",
            "Jobs replaced by a newer duplicate in the debounce or keep_last_if_active deduplication mode.",
            "queue",
        )
        self._finished = Counter(
            "anvilmq_jobs_finished_total",
            "Jobs that reached a terminal state.",
            "queue",
            "state",
            "reason",
        )
        self._attempts = Counter(
            "anvilmq_attempts_total",
            "Finished job attempts, by outcome. The outcomes are those of `anvilmq_job_name_attempts_total`.",
            "queue",
            "outcome",
        )
        self._wait = Histogram(
            "anvilmq_job_wait_seconds",
            "Time from when a job was added or became due until its attempt started.",
            "queue",
        )
        self._run = Histogram("anvilmq_job_run_seconds", "Duration of job attempts.", "queue")
        self._due_lag = Histogram(
            "anvilmq_job_due_lag_seconds",
            "Time from when a delayed job became due until it started.",
            "queue",
        )
        self._ticks = Counter(
            "anvilmq_scheduler_ticks_total",
            "Scheduled runs that were fired, skipped or missed.",
            "outcome",
        )
        self._tick_lag = Histogram(
            "anvilmq_scheduler_tick_lag_seconds",
            "Time from when a scheduled run was due until it fired.",
        )
        self._administered = Counter(
            "anvilmq_admin_jobs_total",
            "Jobs that were updated, promoted, retried, signalled or removed through the API. Promoting a job ends its delay.",
            "queue",
            "action",
        )
        self._steps = Counter(
            "anvilmq_steps_saved_total", "Step results that durable handlers saved.", "queue"
        )
        self._step_failures = Counter(
            "anvilmq_step_failures_total", "Tries of steps that raised an error.", "queue"
        )
        self._unread_input = Counter(
            "anvilmq_unread_input_jobs_total",
            "Jobs that completed without reading a signal or message.",
            "queue",
        )
        self._restore_hold = Gauge(
            "anvilmq_restore_hold", "1 if the broker is on hold after a restore, and 0 otherwise."
        )
        self._restore_hold.set(0)
        self._unlabelled = Gauge(
            "anvilmq_queues_unlabelled",
            "Queues with unfinished jobs or workers that share the label `_other`, because all labels are in use.",
        )
        self._flows = Counter("anvilmq_flows_created_total", "Flows added.")
        self._flow_nodes = Counter(
            "anvilmq_flow_nodes_created_total", "Jobs created as part of new flows."
        )
        self._parent_failures = Counter(
            "anvilmq_flow_parent_failures_total",
            "Parent jobs that failed because a child with the FAIL_PARENT policy failed.",
        )
        self._merges = Counter(
            "anvilmq_flow_merges_total",
            "AddFlowMerge calls that added children to an existing job.",
        )
        self._merge_nodes = Counter(
            "anvilmq_flow_merge_nodes_total",
            "Child jobs added to existing jobs by AddFlowMerge calls.",
        )
        self._pruned_early = Counter(
            "anvilmq_jobs_pruned_early_total",
            "Completed jobs that were deleted for space before their retention ended.",
        )
        self._pruned_early.add((), 0)
        self._internal_errors = Counter(
            "anvilmq_internal_errors_total",
            "Unexpected errors after which the engine failed one job, tick or request and kept serving.",
        )
        self._next_space_warning_ms: dict[str, float] = {}
        self._next_names_read_ms = -math.inf
        self._commit = Histogram("anvilmq_store_commit_seconds", "Duration of database commits.")
        self._batch = Histogram(
            "anvilmq_store_batch_commands",
            "Number of commands per database transaction.",
            bounds=metrics.COUNTS,
        )
        # Cache the label tuples to avoid building them for every job.
        self._queue_labels: dict[str, Labels] = {}
        self._outcome_labels: dict[tuple[str, int], Labels] = {}
        self._finish_labels: dict[tuple[str, int, int], Labels] = {}

    def added(self, effect: protocol.Added) -> None:
        """Count new and deduplicated jobs."""
        queue = self._queues(effect.queue)
        if effect.count:
            self._added.add((queue, effect.source), effect.count)
        if effect.existing:
            self._existing.add((queue, "receipt"), effect.existing)
        if effect.deduplicated:
            self._existing.add((queue, "deduplication"), effect.deduplicated)
        if effect.replaced:
            self._replaced.add((queue,), effect.replaced)

    def flows_added(self, effect: protocol.FlowsAdded) -> None:
        """Count new flows and merges."""
        if effect.flows:
            self._flows.add((), effect.flows)
            self._flow_nodes.add((), effect.nodes)
        if effect.merged_nodes:
            self._merges.add()
            self._merge_nodes.add((), effect.merged_nodes)

    def administered(self, effect: protocol.Administered) -> None:
        """Count the jobs that an administrative request changed."""
        self._administered.add((self._queues(effect.queue), effect.action), effect.count)

    def steps_saved(self, effect: protocol.StepsSaved) -> None:
        """Count the results or failed tries of steps that handlers saved."""
        (self._step_failures if effect.failed else self._steps).add(
            (self._queues(effect.queue),), effect.count
        )
        # A step's last try is counted with the attempt that it fails.
        if effect.retried:
            self._attempts.add(self._outcome_of(effect.queue, AttemptOutcome.FAILED), effect.count)

    def input_unread(self, effect: protocol.InputUnread) -> None:
        """Count and log a job that completed with unread signals or messages."""
        self._unread_input.add((self._queues(effect.queue),))
        if structlog.is_configured():
            self._log.warning(
                "input_unread", queue=effect.queue, job_number=effect.job.number, names=effect.names
            )

    def ticked(self, effect: protocol.Ticked) -> None:
        """Count scheduled runs and record how late they fired."""
        for outcome, count in (
            ("fired", len(effect.late_ms)),
            ("skipped", effect.skipped),
            ("missed", effect.missed),
        ):
            if count:
                self._ticks.add((outcome,), count)
        for late in effect.late_ms:
            self._tick_lag.observe(late / 1000 if late > 0 else 0.0)

    def started(self, starts: Iterable[protocol.Started], now_ms: int) -> None:
        """Record how long the started jobs waited, and create the metric series for their names."""
        # Many jobs in a batch have the same timestamps. Group them and update the histogram once
        # per group.
        waits: dict[tuple[str, int, bool], int] = {}
        names: dict[tuple[str, str], None] = {}  # An ordered set of (queue, job name).
        for effect in starts:
            delivery = effect.delivery
            since_ms = effect.run_at_ms
            names[delivery.queue, delivery.name] = None
            created_ms = delivery.created_ms
            if not since_ms:
                # The time at which the job became ready is unknown, so use its creation time. That
                # is only valid for a first start, because earlier attempts would count as waiting.
                if delivery.starts != 1:
                    continue
                since_ms = created_ms
            delayed = effect.run_at_ms > created_ms
            group = (delivery.queue, since_ms, delayed)
            waits[group] = waits.get(group, 0) + 1
        for queue, name in names:
            # This creates the name's failure counters.
            self._name_metrics.labels(self._queues(queue), name)
        for (queue, since_ms, delayed), count in waits.items():
            labels = self._labels_of(queue)
            waited = max(0.0, (now_ms - since_ms) / 1000)
            self._wait.observe(waited, labels, count)
            self._history_wait.observe(waited, labels, count)
            if delayed:
                self._due_lag.observe(waited, labels, count)

    def completed(self, effect: protocol.Completed, now_ms: int) -> None:
        """Count successfully completed jobs and record their run times."""
        queue = effect.queue
        count = len(effect.jobs)
        self._attempts.add(self._outcome_of(queue, _COMPLETED), count)
        self._finished.add(self._finish_of(queue, State.COMPLETED, FinishReason.COMPLETED), count)
        # Jobs that started together have the same run time, so each start time needs only one
        # update.
        jobs_by_start: dict[int, int] = {}
        for _, _, _, started_at_ms in effect.jobs:
            jobs_by_start[started_at_ms] = jobs_by_start.get(started_at_ms, 0) + 1
        labels = self._labels_of(queue)
        for started_at_ms, times in jobs_by_start.items():
            self._record_run_time(now_ms - started_at_ms, labels, effect.name, _COMPLETED, times)

    def freed(self, effect: protocol.Freed, now_ms: int) -> None:
        """Count a finished attempt, unless it was never delivered to a worker."""
        if not effect.outcome:
            return
        self._attempts.add(self._outcome_of(effect.queue, effect.outcome))
        self._record_run_time(
            now_ms - effect.started_at_ms,
            self._labels_of(effect.queue),
            effect.name,
            effect.outcome,
            1,
        )

    def _record_run_time(
        self, elapsed_ms: int, labels: Labels, name: str, outcome: int, times: int
    ) -> None:
        """Record `times` attempts that had the same duration and outcome. `labels` holds only the
        queue's label.
        """
        seconds = max(0.0, elapsed_ms / 1000)
        self._run.observe(seconds, labels, times)
        self._history_run.observe(seconds, labels, times)
        self._name_metrics.record(labels[0], name, _OUTCOMES[outcome], seconds, times)

    def ended(self, effect: protocol.Ended) -> None:
        """Count a job that reached a terminal state."""
        if effect.reason == FinishReason.CHILD_FAILED:
            self._parent_failures.add()
        self._finished.add(self._finish_of(effect.queue, effect.state, effect.reason))

    def committed(self, seconds: float, commands: int) -> None:
        """Record the duration and size of a commit."""
        self._commit.observe(seconds)
        self._batch.observe(commands)

    def serving(self, driver: str, schema_version: int, active: int) -> None:
        """Log that the engine has started."""
        self._log.info(
            "engine_serving", driver=driver, schema_version=schema_version, active_jobs=active
        )

    def stopped(self) -> None:
        """Log a clean shutdown."""
        self._log.info("engine_stopped")

    def failed(self, error: Exception) -> None:
        """Log the error that is stopping the engine."""
        self._log.error("engine_failed", err_type=type(error).__name__, err_message=str(error))

    def contained(self, subject: str, error: Exception) -> None:
        """Count and log an unexpected error that did not stop the engine."""
        self._internal_errors.add()
        self._log.error(
            "internal_error", subject=subject, traceback="".join(traceback.format_exception(error))
        )

    def forget(self, queue: str) -> None:
        """Drop a queue's series, so that another queue can have its label."""
        for cached in (self._queue_labels, self._outcome_labels, self._finish_labels):
            cached.clear()
        had_own_label = self._queues.release(queue)
        if had_own_label:
            metrics.drop_series(self, "queue", queue)
            self._name_metrics.forget(queue)
            self.history.forget(queue)

    def reassign_labels(self, use: queue_labels.QueueUse) -> None:
        """Give labels to the live queues that have none, at the expense of unused queues."""
        for queue in sorted(use.live):
            self._queues(queue)
        for giver, taker in queue_labels.transfers(self._queues, use):
            self.forget(giver)
            self._queues(taker)
        self._unlabelled.set(sum(queue not in self._queues for queue in use.live))

    def expect_defined_names(self, store: SqlStore, monotonic_ms: float) -> None:
        """Create the failure counters of the jobs in schedulers and templates, before they start.

        A job can use all of its attempts between two scrapes, which `increase()` would then miss.
        """
        if monotonic_ms < self._next_names_read_ms:
            return
        self._next_names_read_ms = monotonic_ms + _NAMES_INTERVAL_MS
        for queue, name in store.defined_job_names(_MAX_DEFINED_NAMES):
            self._name_metrics.labels(self._queues(queue), name)

    def restart_graces_stored(self, leases: int, workers: int) -> None:
        """Log that the grace periods of a planned restart have been stored."""
        self._log.info("restart_grace_stored", leases=leases, workers=workers)

    def attempt_expired(self, lease: Lease, outcome: int) -> None:
        """Log an attempt that timed out or whose lease expired."""
        event = "attempt_timed_out" if outcome == AttemptOutcome.TIMED_OUT else "attempt_stalled"
        self._log.warning(
            event, queue=lease.queue, job_number=lease.number, worker_id=unscoped(lease.worker_id)
        )

    def worker_reserved(self, worker_id: str, queue: str) -> None:
        """Log that a worker stops receiving jobs, so that it can run a suspect alone."""
        self._log.warning("worker_reserved", queue=queue, worker_id=unscoped(worker_id))

    def worker_connected(self, worker: WorkerIdentity) -> None:
        """Log a new worker session."""
        # An unconfigured logger would print to the standard output of a program that embeds the
        # engine.
        if structlog.is_configured():
            self._log.info(
                "worker_connected", worker_id=unscoped(worker.worker_id), name=worker.name
            )

    def gateway_lost(self, peer_id: int) -> None:
        """Log that a gateway disconnected."""
        self._log.info("gateway_disconnected", gateway=peer_id)

    def protocol_error(self, peer_id: int, error: Exception) -> None:
        """Log that a gateway sent an invalid frame."""
        self._log.error("gateway_breach", gateway=peer_id, err_message=str(error))

    def restore_hold_changed(self, *, held: bool) -> None:
        """Report that the broker has started on hold after a restore, or has been resumed."""
        self._restore_hold.set(held)
        if held:
            self._log.warning(
                "restore_held", message="no job starts until you run `anvilmq admin resume`"
            )
        else:
            self._log.info("restore_resumed")

    def maintenance_changed(self, enabled: bool, reason: str) -> None:
        """Log that maintenance mode was turned on or off."""
        self._log.info("maintenance_changed", enabled=enabled, reason=reason)

    def bulk_incomplete(self, message: str) -> None:
        """Log that the database rejected a flow of a bulk add that had passed validation."""
        self._log.error("bulk_incomplete", err_message=message)

    def pruned_early(self, outcome: Pruned, monotonic_ms: float) -> None:
        """Count what a pass deleted for space, and warn about each kind at most once a minute."""
        self._pruned_early.add((), outcome.early)
        for event, count in (
            ("history_pruned_early", outcome.early),
            ("events_pruned_early", outcome.early_events),
            ("old_failures_deleted", outcome.old_failures),
        ):
            if count and monotonic_ms >= self._next_space_warning_ms.get(event, -math.inf):
                self._next_space_warning_ms[event] = monotonic_ms + 60_000
                self._log.warning(event, text=_SPACE_WARNINGS[event])

    def storage_full(self) -> None:
        """Log that a batch failed because the volume is full."""
        self._log.error("storage_full")

    def paused(self, ms: float) -> None:
        """Log that the process was paused or that a batch was very slow."""
        self._log.warning("engine_stood_still", ms=round(ms))

    def stepped_back(self) -> None:
        """Log a large backward step of the wall clock."""
        self._log.warning("clock_stepped_back")

    def snapshot(
        self,
        counts: dict[tuple[str, int], int],
        ages: dict[str, int],
        sizes: protocol.Sizes | None,
        sessions: Sessions,
        held: Iterable[Lease],
        scheduler_counts: dict[str, int],
        groups: dict[tuple[str, GroupState], int],
    ) -> metrics.Snapshot:
        """Return the accumulated metrics together with gauges for the current state.

        Args:
            counts: The number of jobs by queue and state.
            ages: The age of each queue's oldest ready job in milliseconds.
            sizes: Disk usage, or None if the store has no volume.
            sessions: The connected workers.
            held: The current leases.
            scheduler_counts: The number of schedulers by state.
            groups: The number of groups by queue and state.
        """
        jobs = Gauge("anvilmq_jobs", "Current number of jobs in each state.", "queue", "state")
        for (queue, state), number in counts.items():
            jobs.add((self._queues(queue), _STATES[state]), number)
        waiting = Gauge(
            "anvilmq_flow_waiting_children", "Jobs that are waiting for their children to finish."
        )
        waiting.set(
            sum(number for (_, state), number in counts.items() if state == State.WAITING_CHILDREN)
        )
        schedulers = Gauge(
            "anvilmq_schedulers", "Current number of job schedulers in each state.", "state"
        )
        for scheduler_state, number in scheduler_counts.items():
            schedulers.set(number, (scheduler_state,))
        families: list[Counter | Histogram] = [
            jobs,
            self._oldest(ages),
            self._group_gauge(groups),
            *self._worker_gauges(sessions, held),
            schedulers,
            waiting,
            *(_volume_gauges(sizes) if sizes is not None else ()),
        ]
        return (
            [family.family() for family in families]
            + metrics.collect(self)
            + metrics.collect(self._name_metrics)
            + metrics.collect(self.templates)
        )

    def _group_gauge(self, counts: dict[tuple[str, GroupState], int]) -> Gauge:
        gauge = Gauge(
            "anvilmq_groups",
            "Number of job groups in each state: ready, busy, delayed, paused, halted or no_backlog (no queued "
            "jobs). A group's state is updated only when the group changes.",
            "queue",
            "state",
        )
        for (queue, state), number in counts.items():
            if number:
                gauge.add((self._queues(queue), state.name.lower()), number)
        return gauge

    def tracks(self, queue: str) -> bool:
        """Return whether the queue has its own metrics."""
        return self._queues.has_own_label(queue)

    def _all_totals(self) -> dict[str, Activity]:
        backlogs = defaultdict(int, dict.fromkeys(self._queues, 0))
        for (queue, state), number in self.read_counts().items():
            if state in (State.WAITING, State.DELAYED):
                backlogs[queue] += number
        return self.queue_totals(backlogs)

    def queue_totals(self, backlogs: dict[str, int]) -> dict[str, Activity]:
        """Return the activity since startup of some queues, given the backlog of each.

        Only a limited number of queues get their own metric label. The others are left out.
        """
        names = ("added", "completed", "failed", "failed_attempts")
        jobs = {
            queue: dict.fromkeys(names, 0.0)
            for queue, backlog in backlogs.items()
            if queue in self._queues or (backlog and self._queues(queue) == queue)
        }
        for (queue, _), count in self._added.values.items():
            if queue in jobs:
                jobs[queue]["added"] += count
        for (queue, state, _), count in self._finished.values.items():
            if queue in jobs and state in names:
                jobs[queue][state] += count
        for (queue, outcome), count in self._attempts.values.items():
            if queue in jobs and outcome in FAILURES:
                jobs[queue]["failed_attempts"] += count
        return {
            queue: [
                *map(int, counts.values()),
                backlogs[queue],
                *self._history_wait.counts((queue,)),
                *self._history_run.counts((queue,)),
            ]
            for queue, counts in jobs.items()
        }

    def queue_limits(self, queues: dict[str, QueueControls], now_ms: int) -> metrics.Snapshot:
        """Return gauges for the queues' pauses and limits."""
        paused = Gauge(
            "anvilmq_queue_paused", "1 if the queue is paused, and 0 otherwise.", "queue"
        )
        limited = Gauge(
            "anvilmq_queue_rate_limited",
            "1 if a rate limit is stopping jobs from starting.",
            "queue",
        )
        max_active = Gauge(
            "anvilmq_queue_max_active", "Concurrency limit, for queues that have one.", "queue"
        )
        for queue, controls in queues.items():
            # Only a limited number of queues get their own metric label, so skip idle queues that
            # have no limits.
            if not (queue in self._queues or throttling.applies(controls, now_ms)):
                continue
            labels = (self._queues(queue),)
            paused.add(labels, controls.paused)
            limited.add(labels, bool(throttling.rate_limited_until(controls, now_ms)))
            if controls.settings.max_active:
                max_active.add(labels, controls.settings.max_active)
        return [paused.family(), limited.family(), max_active.family()]

    def group_waits(self, ages: dict[str, int]) -> metrics.Snapshot:
        """Return a gauge for each queue's longest wait behind a group, given in milliseconds."""
        gauge = Gauge(
            "anvilmq_queue_oldest_group_wait_seconds",
            "How long the oldest due job has been waiting behind its group, unless that is paused or halted.",
            "queue",
        )
        return [self._set_ages(gauge, ages).family()]

    def _oldest(self, ages: dict[str, int]) -> Gauge:
        gauge = Gauge(
            "anvilmq_queue_oldest_waiting_age_seconds",
            "How long the oldest ready job has been waiting for a worker.",
            "queue",
        )
        return self._set_ages(gauge, ages)

    def _set_ages(self, oldest: Gauge, ages: dict[str, int]) -> Gauge:
        by_label: dict[str, int] = {}
        for queue, age in ages.items():
            label = self._queues(queue)
            by_label[label] = max(age, by_label.get(label, 0))
        for label, age in by_label.items():
            oldest.set(age / 1000, (label,))
        return oldest

    def _worker_gauges(self, sessions: Sessions, held: Iterable[Lease]) -> list[Gauge]:
        workers = Gauge(
            "anvilmq_workers", "Connected workers that serve the queue.", "queue", "state"
        )
        slots = Gauge(
            "anvilmq_worker_slots",
            "Number of jobs that workers hold (busy) or have spare capacity to accept (open). Spare capacity that"
            " is shared between queues is counted once for each queue.",
            "queue",
            "state",
        )
        in_grace = Gauge(
            "anvilmq_jobs_in_restart_grace",
            "Active jobs whose workers have not renewed their leases since a planned restart of the broker.",
        )
        in_grace.set(0)
        for queue, is_draining in sessions.by_queue():
            workers.add((self._queues(queue), "draining" if is_draining else "working"))
        for queue, credit in sessions.credit_by_queue():
            slots.add((self._queues(queue), "open"), credit)
        for lease in held:
            slots.add((self._queues(lease.queue), "busy"))
            if lease.restart_grace_ms:
                in_grace.add()
        return [workers, slots, in_grace]

    def _outcome_of(self, queue: str, outcome: int) -> Labels:
        labels = self._outcome_labels.get((queue, outcome))
        if labels is None:
            labels = self._outcome_labels[queue, outcome] = (
                self._queues(queue),
                _OUTCOMES[outcome],
            )
        return labels

    def _finish_of(self, queue: str, state: int, reason: int) -> Labels:
        labels = self._finish_labels.get((queue, state, reason))
        if labels is None:
            values = (self._queues(queue), _STATES[state], _REASONS.get(reason, "unspecified"))
            labels = self._finish_labels[queue, state, reason] = values
        return labels

    def _labels_of(self, queue: str) -> Labels:
        labels = self._queue_labels.get(queue)
        if labels is None:
            labels = self._queue_labels[queue] = (self._queues(queue),)
        return labels


def _volume_gauges(sizes: protocol.Sizes) -> list[Gauge]:
    parts = Gauge("anvilmq_store_bytes", "Size of the database and its write-ahead log.", "part")
    for part, size in sizes.parts.items():
        parts.set(size, (part,))
    free = Gauge("anvilmq_store_free_bytes", "Free space on the data volume.")
    free.set(sizes.free)
    capacity = Gauge("anvilmq_store_capacity_bytes", "Total size of the data volume.")
    capacity.set(sizes.capacity)
    return [parts, free, capacity]
