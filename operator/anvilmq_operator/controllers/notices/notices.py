"""Sends each namespace's notices in batches. This runs outside the work queue, so a slow receiver
delays nothing else.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from anvilmq import errors
from anvilmq_monitoring.notices.bodies import MAX_LISTED, RECOVERED
from anvilmq_monitoring.notices.delivery import Receiver, Refused
from anvilmq_monitoring.notices.ledger import Report
from anvilmq_operator import model
from anvilmq_operator.clients import notice_runs, receivers
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.controllers.notices.problem_watch import ProblemWatch
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.notices import notice_bodies, notice_subjects
from anvilmq_operator.plan.notices import notices as plan
from anvilmq_operator.plan.notices.notice_subjects import Health, Problem, Subject
from anvilmq_operator.plan.notices.notices import Change, Record, Topic
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1 import system_service_pb2

_KINDS: Final = (
    model.BROKER,
    model.JOB_SCHEDULER,
    model.FLOW_RUN,
    model.FLOW_TEMPLATE,
    model.WORKER_POOL,
)
_MAX_BACKOFF: Final = 5
"""After repeated failures, the request interval grows to this multiple of the usual one."""
_NO_RECEIVER: Final = (
    "no receiver is configured; create a Secret with the key url in the operator's namespace, "
    "and name it in the chart's notices.secretName; if you installed install.yaml, apply the "
    "output of `helm template anvilmq ./anvilmq-chart-*.tgz --namespace anvilmq-system "
    "--set notices.secretName=NAME`"
)
log: Final = structlog.get_logger("anvilmq.operator")


@dataclass
class _Followed:
    """A resource that exists.

    Attributes:
        record: Its `status.notice`. That is read from the status only once, because watch events
            lag.
        saved: The record that its status has.
    """

    subject: Subject
    record: Record
    saved: Record


@dataclass
class _Namespace:
    """The notices of one namespace.

    Attributes:
        pending: The changes to send. A problem stays here even if it ends or its resource is
            deleted.
        next_search_ms: When to look for stuck runs again.
        watch: Follows the broker's list of problems, once the namespace has a Broker.
    """

    resources: dict[model.Key, _Followed] = field(default_factory=dict)
    pending: dict[tuple[model.Key, Topic], Change] = field(default_factory=dict)
    next_request_ms: float = -math.inf
    next_search_ms: float = -math.inf
    consecutive_failures: int = 0
    lacks_receiver: bool = False
    watch: ProblemWatch | None = None

    def find(self, key: model.Key, uid: str) -> _Followed | None:
        """Return the followed resource, or None if there is none with this key and UID."""
        followed = self.resources.get(key)
        return followed if followed is not None and followed.subject.uid == uid else None


class Notices:
    """Follows the health of resources, and reports its changes."""

    def __init__(
        self, settings: Settings, kube: Kube, brokers: Brokers, clock: Clock, telemetry: Telemetry
    ) -> None:
        self._settings = settings
        self._kube = kube
        self._brokers = brokers
        self._clock = clock
        self._telemetry = telemetry
        self._sender = receivers.Sender(
            clock, settings.notice_interval_seconds, settings.notice_proxy
        )
        self._namespaces: defaultdict[str, _Namespace] = defaultdict(_Namespace)
        self.is_enabled = bool(settings.notice_secret or settings.notice_hosts)

    def observe(self, resource: model.Resource) -> None:
        """Record a resource's current state, and update the notices that are pending for it."""
        key = resource.key
        if key.kind not in _KINDS:
            return
        # Brokers are followed even when notices are off, so that a request for a test notice gets
        # an error.
        if not self.is_enabled and key.kind != model.BROKER:
            return
        state = self._namespaces[key.namespace]
        followed = state.find(key, resource.uid)
        previous = followed.subject.reading if followed else None
        if followed is None:
            record = msgspec.convert(resource.notice, Record)
            followed = _Followed(Subject(key, resource.uid), record, saved=record)
            state.resources[key] = followed
            if key.kind == model.BROKER and self.is_enabled and self._settings.notice_problems:
                state.watch = ProblemWatch(self._settings, self._clock, record.problems)
        reading = notice_subjects.reread(resource, previous, self._clock.wall_ms())
        followed.subject = replace(followed.subject, reading=reading)
        if followed.record.count is None and not followed.subject.reading.has_finished_runs:
            # A notice counts the failed runs above a baseline. No run has finished yet, so every
            # failure will be new.
            _set_failure_baseline(followed, 0)
        self._update_pending(state, followed)

    def observe_runs(self, key: model.Key, definition: system_service_pb2.Definition) -> None:
        """Record the broker's counts of the failed runs of a scheduler or template, and update its
        pending notices.
        """
        state = self._namespaces.get(key.namespace)
        followed = state.find(key, definition.owner.uid) if state else None
        if state is None or followed is None:
            return
        followed.subject = notice_subjects.with_failures(followed.subject, definition)
        self._update_pending(state, followed)
        if (key, Topic.FAILED_RUNS) not in state.pending:
            # No failure is waiting to be reported, so make the broker's current total the baseline
            # for the next notice. `other_failure` counts a scheduler's failed backfills, or the
            # failed runs of a template that was started directly.
            failure = followed.subject.other_failure
            _set_failure_baseline(followed, failure.count if failure else 0)

    def forget(self, key: model.Key, uid: str) -> None:
        """Stop following a deleted resource."""
        state = self._namespaces.get(key.namespace)
        if state is not None and state.find(key, uid) is not None:
            del state.resources[key]

    def is_pending(self, key: model.Key) -> bool:
        """Return whether a notice about this resource's failed run is waiting to be sent, and has a
        receiver to go to.
        """
        state = self._namespaces.get(key.namespace)
        return (
            state is not None
            and (key, Topic.FAILED_RUNS) in state.pending
            and not state.lacks_receiver
        )

    async def run(self) -> None:
        """Send notices until cancelled."""
        running: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(self._settings.poll_seconds)
                running = {
                    namespace: task for namespace, task in running.items() if not task.done()
                }
                running |= {
                    name: tasks.create_task(self.send(name))
                    for name in self._namespaces.keys() - running.keys()
                }

    async def send(self, namespace: str) -> None:
        """Send one notice with all of a namespace's changes, and save what was reported in the
        resources' statuses.

        This does nothing until the interval since the namespace's last attempt has passed.
        """
        state = self._namespaces[namespace]
        if self._clock.monotonic_ms() < state.next_request_ms:
            return
        await self._find_stuck_runs(namespace, state)
        reports = await self._find_problems(namespace, state)
        self._drop_expired_changes(state)
        for followed in state.resources.values():
            self._update_pending(state, followed)
        if state.pending or reports:
            await self._deliver(namespace, state, reports)
        elif state.consecutive_failures or not state.resources:
            # Nothing is left to send, so clear the error of a failed attempt, or of a namespace
            # that is now empty.
            self._set_error(namespace, state, error="")
        broker = state.resources.get(model.broker_key(namespace))
        if broker is not None and state.watch is not None:
            broker.record = replace(broker.record, problems=state.watch.records)
        await self._save(state)
        if not (state.resources or state.pending):
            del self._namespaces[namespace]

    async def _find_problems(self, namespace: str, state: _Namespace) -> list[Report]:
        """Return the news in the broker's list of problems that no resource reports."""
        watch = state.watch
        broker = state.resources.get(model.broker_key(namespace))
        if watch is None or broker is None:
            return []
        if broker.subject.reading.health is not Health.HEALTHY:
            watch.interrupt()  # The Broker's own notice reports the outage.
            return []
        watch.templates |= {key.name for key in state.resources if key.kind == model.FLOW_TEMPLATE}
        try:
            is_current = await watch.refresh(self._brokers, namespace)
        except (errors.AnvilError, KubeError) as error:
            log.info("broker_silent", namespace=namespace, error=str(error))
            watch.interrupt()
            return []
        return watch.due(broker.subject.reading) if is_current else []

    def _drop_expired_changes(self, state: _Namespace) -> None:
        """Give up on the unsent changes of deleted resources that are older than MAX_AGE_MS."""
        for (key, topic), change in list(state.pending.items()):
            is_deleted = key not in state.resources
            if is_deleted and self._clock.wall_ms() - change.at_ms > plan.MAX_AGE_MS:
                del state.pending[key, topic]

    async def _find_stuck_runs(self, namespace: str, state: _Namespace) -> None:
        """Ask a healthy broker which templates and FlowRuns have a stuck run, at most once per
        notice interval.

        A run is stuck if one of its jobs has no worker, or its worker reports no progress. The
        result is stored in each resource's `subject`. Schedulers are omitted, because their
        conditions already report stuck runs. If a stuck run has failed or been cancelled, it is
        removed from the resource's record, so that it is not reported as recovered.
        """
        broker = state.resources.get(model.broker_key(namespace))
        is_up = broker is not None and broker.subject.reading.health is Health.HEALTHY
        if not is_up or self._clock.monotonic_ms() < state.next_search_ms:
            return
        state.next_search_ms = (
            self._clock.monotonic_ms() + self._settings.notice_interval_seconds * 1_000
        )
        owners = [
            one
            for key, one in state.resources.items()
            if key.kind in (model.FLOW_RUN, model.FLOW_TEMPLATE)
        ]
        if not owners:
            _note_stuck_jobs(state, ())
            return
        # Only a FlowRun that has started has a flow ID.
        flow_runs = {
            one.subject.reading.flow_id: one.subject.key
            for one in owners
            if one.subject.reading.flow_id
        }
        try:
            stuck_runs = await notice_runs.find_stuck(self._brokers, namespace, flow_runs)
            no_longer_stuck = {
                one.subject.stuck.run_id
                for one in owners
                if one.subject.stuck is not None and one.subject.key not in stuck_runs
            }
            unsuccessful = await notice_runs.find_unsuccessful(
                self._brokers, namespace, no_longer_stuck
            )
        except (errors.AnvilError, KubeError) as error:
            log.info("broker_silent", namespace=namespace, error=str(error))
            return
        _note_stuck_jobs(state, stuck_runs.values())
        for followed in owners:
            subject = followed.subject
            if subject.stuck is not None and subject.stuck.run_id in unsuccessful:
                followed.record = plan.without_stuck_run(followed.record)
            stuck = _stuck_problem(
                stuck_runs.get(subject.key), subject.stuck, self._clock.wall_ms()
            )
            followed.subject = replace(subject, stuck=stuck, is_stuck_known=True)

    def _update_pending(self, state: _Namespace, followed: _Followed) -> None:
        """Compare a resource with its last report, and update its unsent change for each topic."""
        subject = followed.subject
        broker = state.resources.get(model.broker_key(subject.key.namespace))
        situation = plan.Situation(
            broker.subject if broker else None,
            self._clock.wall_ms(),
            settle_ms=self._settings.notice_settle_seconds * 1_000,
            repeat_ms=self._settings.notice_repeat_seconds * 1_000,
        )
        # Record the changes that need no notice. For example, once a scheduler has been reported as
        # failing, its further failed runs are only recorded.
        followed.record = plan.updated_silently(subject, followed.record, situation)
        for topic in Topic:
            if not self.is_enabled and topic is not Topic.TEST:
                continue
            change = plan.change_of(topic, subject, followed.record, situation)
            earlier = state.pending.get((subject.key, topic))
            if change is not None:
                state.pending[subject.key, topic] = change
            elif earlier is not None and (earlier.reason == RECOVERED or earlier.is_repeat):
                # The unsent change no longer applies. Drop it if it is a recovery or a reminder,
                # which would now be false. An unsent problem is kept, because the problem did
                # happen.
                del state.pending[subject.key, topic]
            elif earlier is not None and topic is Topic.TEST and state.consecutive_failures:
                # Removing the annotation withdraws a test that cannot be sent.
                del state.pending[subject.key, topic]
            elif earlier is not None and earlier.subject.uid == subject.uid:
                has_ended = plan.has_ended(earlier, subject)
                state.pending[subject.key, topic] = replace(earlier, has_ended=has_ended)

    async def _deliver(self, namespace: str, state: _Namespace, reports: list[Report]) -> None:
        """Post the pending changes as one notice, and record them as reported.

        After an error, the changes stay pending and the next attempt is delayed. If no receiver is
        configured, the changes are dropped without being recorded. A missing receiver counts as an
        error only if the user has asked for a test notice.
        """
        changes = notice_bodies.by_priority(state.pending.values())
        error = ""
        receiver = None
        try:
            receiver = await receivers.find(self._kube, self._settings, namespace)
            if receiver is not None:
                await self._post(namespace, receiver, changes, reports)
            elif any(change.topic is Topic.TEST for change in changes):
                error = _NO_RECEIVER
        except Refused as refusal:
            error = str(refusal)
        # If `find` itself failed, as on an unreadable Secret, a receiver may still be configured.
        has_lookup_failed = receiver is None and error not in ("", _NO_RECEIVER)
        state.lacks_receiver = receiver is None and not has_lookup_failed
        self._set_error(namespace, state, error)
        self._delay_next_request(state)
        if error:
            return
        if reports and receiver is not None and state.watch is not None:
            state.watch.record(reports)
        for change in changes:
            _remove_pending(state, change)
            followed = state.find(change.subject.key, change.subject.uid)
            if followed is not None and receiver is not None:
                followed.record = replace(followed.record, **change.updates)
                self._update_pending(state, followed)

    def _delay_next_request(self, state: _Namespace) -> None:
        """Set the earliest time of the namespace's next notice.

        The interval doubles with each consecutive failure after the first, up to a limit.
        """
        doublings = max(0, state.consecutive_failures - 1)
        factor = min(2**doublings, _MAX_BACKOFF)
        delay_ms = self._settings.notice_interval_seconds * 1_000 * factor
        state.next_request_ms = self._clock.monotonic_ms() + delay_ms

    async def _post(
        self, namespace: str, receiver: Receiver, changes: list[Change], reports: list[Report]
    ) -> None:
        """Build the notice, with the details of its listed runs, and send it. Raises Refused."""
        settings = self._settings
        run_ids = [change.run_id for change in changes[:MAX_LISTED] if change.run_id]
        notice = notice_bodies.Notice(
            namespace,
            changes,
            await notice_runs.describe(self._brokers, namespace, run_ids),
            reports,
            cluster=settings.notice_cluster,
            dashboard_url=settings.notice_dashboard_url,
            with_errors=settings.notice_errors,
        )
        await self._sender.post(receiver, notice_bodies.body(notice, receiver.format))
        self._telemetry.notices.labels("sent").inc()

    def _set_error(self, namespace: str, state: _Namespace, error: str) -> None:
        """Show a failure to send in the metrics, the log and the Broker's status. An empty `error`
        clears it.
        """
        state.consecutive_failures = state.consecutive_failures + 1 if error else 0
        # Set the gauge in both cases. Without an error, the series is removed again below, and
        # `remove` can raise KeyError for a series that does not exist.
        self._telemetry.notices_failing.labels(namespace).set(1)
        if error:
            self._telemetry.notices.labels("refused").inc()
            log.warning("notice_not_sent", namespace=namespace, error=error)
        else:
            self._telemetry.notices_failing.remove(namespace)
        broker = state.resources.get(model.broker_key(namespace))
        if broker is not None:
            broker.record = replace(broker.record, error=error)

    async def _save(self, state: _Namespace) -> None:
        """Save what has been reported about each resource in its `status.notice`, if that record
        has changed.

        A temporary API error leaves the remaining records for the next call. A permanent one skips
        that record.
        """
        unsaved = [
            followed for followed in state.resources.values() if followed.record != followed.saved
        ]
        # Save the records of recovered resources (those with no `reasons`) first, in case the
        # operator restarts midway. If a recovery were lost, the status would still list the old
        # problem as reported, so its next occurrence would get no notice.
        unsaved.sort(key=lambda followed: bool(followed.record.reasons))
        for followed in unsaved:
            key = followed.subject.key
            record = followed.record
            # In a merge patch, None removes a field. Remove each old field that is not set again.
            removals = dict.fromkeys(msgspec.to_builtins(followed.saved), None)
            fields = removals | msgspec.to_builtins(record)
            try:
                await self._kube.save_notice(key, followed.subject.uid, fields)
            except KubeError as error:
                is_permanent = error.is_not_found or error.is_conflict or error.is_invalid
                if not is_permanent:
                    log.warning(
                        "notice_not_recorded",
                        namespace=key.namespace,
                        name=key.name,
                        error=str(error),
                    )
                    return
            followed.saved = record


def _note_stuck_jobs(state: _Namespace, runs: Iterable[notice_runs.StuckRun]) -> None:
    if state.watch is not None:
        state.watch.stuck_jobs = [run.job for run in runs]


def _remove_pending(state: _Namespace, change: Change) -> None:
    """Remove a change from the pending ones, unless other news replaced it while it was sent."""
    pending_key = (change.subject.key, change.topic)
    latest = state.pending.get(pending_key)
    if latest is not None and change.covers(latest):
        del state.pending[pending_key]


def _set_failure_baseline(followed: _Followed, count: int) -> None:
    """Record the total of failed runs so far, so that the next notice counts only later ones.

    `saved` is updated too, to avoid a status write for this change alone. The status is written
    whenever `record` differs from `saved`.
    """
    followed.record = replace(followed.record, count=count)
    followed.saved = replace(followed.saved, count=count)


def _stuck_problem(
    run: notice_runs.StuckRun | None, previous: Problem | None, now_ms: int
) -> Problem | None:
    """Describe a stuck run as a Problem, or return None if no run is stuck.

    `must_settle` delays the notice until the problem has lasted for a while, counted from
    `since_ms`. The count restarts whenever a different run is stuck, so a queue that is slow but
    moving is not reported.
    """
    if run is None:
        return None
    since_ms = (
        previous.since_ms if previous is not None and previous.run_id == run.flow_id else now_ms
    )
    return Problem(
        str(run.cause.reason), since_ms, run.cause.message, must_settle=True, run_id=run.flow_id
    )
