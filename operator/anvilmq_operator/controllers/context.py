"""Dependencies and operations shared by all controllers."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import structlog

from anvilmq.admin import Admin
from anvilmq_manifests.recreate_policy import KEEP_OUTCOME
from anvilmq_operator import commands, conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.clients.events import Events
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clients.statuses import StatusWriter
from anvilmq_operator.clock import Clock
from anvilmq_operator.controllers.notices.notices import Notices
from anvilmq_operator.controllers.pools.managed_pool import ManagedPools
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.controllers.runs.run_line import RunLine
from anvilmq_operator.controllers.slow_calls import SlowCalls
from anvilmq_operator.controllers.upgrades.turns import Upgrades
from anvilmq_operator.controllers.workqueue import Backoff, Workqueue
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import deadlines, view
from anvilmq_operator.plan.brokers.broker import ExpansionBackoff
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import STALLED, Condition, Reason, Status
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1.scheduler_service_pb2 import (
    PreviewScheduleRequest,
    PreviewScheduleResponse,
    Schedule,
)

CREATE_BROKER: Final = "Grace"
RESYNC: Final = "Round"
REMOVAL: Final = "Removal"
DEMAND: Final = "Demand"
HEALTH: Final = "Health"
HANDLERS: Final = "Handlers"
CRONJOBS: Final = "CronJobs"
DEADLINE: Final = "Deadline"
"""Values of `Key.kind` for queued tasks that do not reconcile a resource. The values also appear as
metric labels.
"""

BROKER_LOOKUP_INTERVAL_MS: Final = 5_000


class Context:
    """Shared controller state. The Reconciler assigns `queue`, because the queue calls it back."""

    queue: Workqueue

    def __init__(
        self,
        settings: Settings,
        api: kube.Kube,
        brokers: Brokers,
        clock: Clock,
        telemetry: Telemetry,
    ) -> None:
        self.settings = settings
        self.kube = api
        self.brokers = brokers
        self.clock = clock
        self.telemetry = telemetry
        self.events = Events(api, clock, settings.pod_name)
        self.statuses = StatusWriter(api, clock)
        self.registry = Registry()
        self.run_line = RunLine(api, self.registry, self._queue_now)
        """Keeps the FlowRuns that compete for a concurrency slot in order until they are submitted.
        """
        self.managed_pools = ManagedPools(settings, api, brokers, self.registry, clock, self.events)
        self.notices = Notices(settings, api, brokers, clock, telemetry)
        self.upgrades = Upgrades(settings, brokers, self.registry, clock, self._queue_now)
        self.slow_calls = SlowCalls(brokers, self._queue_now)
        self.log = structlog.get_logger("anvilmq.operator")
        self.expansion_rejected: dict[str, ExpansionBackoff] = {}
        """The most recent rejected volume expansion in each namespace."""
        self.applied: defaultdict[str, dict[tuple[str, str], str]] = defaultdict(dict)
        """The outcome of the last apply of each Broker object, by namespace, kind and name."""
        self.quota_outages: dict[str, int] = {}
        """For each broker that a quota has left with no pod, when its outage began."""
        self._checked_ms: dict[str, float] = {}
        """When the API server was last asked for each namespace's Broker."""
        self._lookup_locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._resync_backoff = Backoff()
        self.broker_backoff = Backoff()
        """Per-namespace backoff for rechecking a Broker that has not converged."""

    def remember(self, resource: model.Resource) -> None:
        """Cache a resource, and queue its dependents if its state changed.

        Call this for direct reads as well as watch events. If a read only updated the cache, the
        following event would show no change and the dependents would never be queued.
        """
        key = resource.key
        self.notices.observe(resource)
        self._queue_at_deadline(resource)
        if key.kind == model.FLOW_RUN:
            # `run_line` tracks unsubmitted FlowRuns, so that those that compete for a concurrency
            # slot are submitted in order.
            self.run_line.observe(resource)
        elif key.kind == model.BROKER:
            self.upgrades.observe(resource)
        previous_broker = self.registry.brokers.get(key.namespace)
        # True only for a FlowTemplate or Broker that changed.
        affects_dependents = self.registry.remember(resource)
        if not affects_dependents:
            return
        if key.kind == model.FLOW_TEMPLATE:
            self.queue_dependents(key)
        else:
            self._queue_broker_dependents(key.namespace, previous_broker)

    def _queue_at_deadline(self, resource: model.Resource) -> None:
        """Queue a waiting resource for the time at which it becomes stalled."""
        due_ms = deadlines.due_at_ms(resource.status)
        now_ms = self.clock.wall_ms()
        # A Broker has its own deadline, and is polled until then.
        if resource.key.kind != model.BROKER and due_ms is not None and due_ms > now_ms:
            # The timer has its own key, because a resync skips a resource that is already queued.
            key = resource.key
            timer = model.Key(DEADLINE, key.namespace, f"{key.kind}/{key.name}")
            self.queue.add(timer, (due_ms - now_ms) / 1_000)

    def _queue_broker_dependents(self, namespace: str, before: BrokerView | None) -> None:
        """Queue the resources affected by the change from `before` to the cached Broker."""
        after = self.registry.brokers[namespace]
        previous_state = before.state if before else BrokerState.MISSING
        previous_database = before.database_id if before else ""
        has_new_database = bool(previous_database) and after.database_id != previous_database
        if has_new_database:
            self.registry.note_new_database(namespace, after.database_id)
        if before is not None and before.missing_records != after.missing_records:
            for entry in self.registry.of(namespace, model.FLOW_RUN):
                if entry.recreate_policy == KEEP_OUTCOME and entry.is_open and not entry.flow_id:
                    self.queue.add(entry.key)
        if after.state is not previous_state or has_new_database:
            # Recheck the namespace's other resources. They are sent to the broker if it became
            # ready, and are otherwise marked as waiting.
            self.queue.add(model.Key(RESYNC, namespace, ""))

    def note_quota_outage(self, namespace: str, start_ms: int | None) -> None:
        """Record when a quota left the broker with no pod, or None, and let the pools react."""
        if self.quota_outages.get(namespace) == start_ms:
            return
        if start_ms is None:
            del self.quota_outages[namespace]
        else:
            self.quota_outages[namespace] = start_ms
        for entry in self.registry.of(namespace, model.WORKER_POOL):
            self.queue.add(entry.key)

    def queue_dependents(self, template: model.Key) -> None:
        """Queue the resources that depend on a changed template.

        These are its schedulers and unstarted FlowRuns, the templates that nest it, and the
        unstarted FlowRuns of those outer templates.
        """
        users = self.registry.dependents_of(template.namespace, template.name)
        outer_templates = self.registry.outer_templates(template.namespace, template.name)
        for key in (*users, *outer_templates):
            # Mark the resource as unsent, so that it is sent again and the broker validates it
            # against the changed template.
            self.registry.sent.discard(key)
            self.queue.add(key)
        for outer in outer_templates:
            for key in self.registry.dependents_of(outer.namespace, outer.name):
                if key.kind == model.FLOW_RUN:
                    # The FlowRun may have been waiting for this nested template to be applied.
                    self.queue.add(key)

    def _queue_now(self, key: model.Key) -> None:
        """Queue a key. Unlike `self.queue.add`, this can be a callback before `queue` is set."""
        self.queue.add(key)

    async def broker(self, namespace: str) -> BrokerView:
        """Return a view of the namespace's Broker, which also says whether it is being upgraded or
        is about to be.

        A cache miss is confirmed with the API server, at most every 5 seconds.
        """
        known = await self._find_broker(namespace)
        return msgspec.structs.replace(known, awaits_upgrade=self.upgrades.is_coming(namespace))

    async def _find_broker(self, namespace: str) -> BrokerView:
        """Return the cached Broker. If there is none, ask the API server, unless it was asked
        recently.
        """
        async with self._lookup_locks[namespace]:
            known = self.registry.brokers.get(namespace)
            if known is not None and known.state is not BrokerState.MISSING:
                return known
            now = self.clock.monotonic_ms()
            # The default makes a namespace's first lookup due at once.
            checked_ms = self._checked_ms.get(namespace, -BROKER_LOOKUP_INTERVAL_MS)
            if now - checked_ms >= BROKER_LOOKUP_INTERVAL_MS:
                with kube.broker_lane():
                    resource = await observe.resource(self.kube, model.broker_key(namespace))
                self._checked_ms[namespace] = now
                if resource is None:
                    # This caches a view whose state is MISSING.
                    self.registry.forget_broker(namespace)
                else:
                    self.remember(resource)
            return self.registry.brokers[namespace]

    async def template(self, namespace: str, name: str) -> TemplateView:
        """Return a view of the FlowTemplate, reading it from the API server on a cache miss.

        A cached view also names a nested template that is still being applied, if any, so that new
        runs wait for it.
        """
        known = self.registry.templates.get((namespace, name))
        if known is not None and known.exists:
            return msgspec.structs.replace(
                known, applying_nested=self.registry.find_applying_nested(namespace, name)
            )
        resource = await observe.resource(
            self.kube, model.Key(model.FLOW_TEMPLATE, namespace, name)
        )
        return TemplateView(name) if resource is None else view.template_view(resource)

    async def preview(self, namespace: str, schedule: Schedule) -> PreviewScheduleResponse:
        """Ask the broker to validate and describe a schedule. Raises AnvilError."""
        request = PreviewScheduleRequest(schedule=schedule, count=1)
        return await self.brokers.call(namespace, Admin.preview_schedule, request)

    def needs_broker(self, namespace: str) -> None:
        """Schedule creation of a default Broker. The delay lets a Broker from the same
        `kubectl apply` arrive first.
        """
        self.queue.add(
            model.Key(CREATE_BROKER, namespace, ""), self.settings.implicit_broker_seconds
        )

    def retry_resync(self, namespace: str) -> None:
        """Schedule an early resync after a failed broker call, with exponential backoff."""
        self.queue.add(
            model.Key(RESYNC, namespace, ""),
            self._resync_backoff.next_s(namespace, self.settings.poll_seconds),
        )

    def reset_resync_backoff(self, namespace: str) -> None:
        """Reset the resync backoff after a successful broker call."""
        self._resync_backoff.forget(namespace)

    async def write_status(self, resource: model.Resource, status: Mapping[str, Any]) -> bool:
        """Write the resource's status. Return False if the resource was deleted or replaced."""
        try:
            await self.statuses.write(resource, status)
        except KubeError as error:
            if error.is_not_found or error.is_conflict:
                return False
            if error.is_denied:
                message = f"cannot update the status: {error.message}"
                await self.events.post(resource, Reason.REQUEST_DENIED, message, warning=True)
            raise
        await self._report_transition(resource, status)
        await self._report_runs(resource, status)
        return True

    async def _report_runs(self, resource: model.Resource, status: Mapping[str, Any]) -> None:
        """Post Events for new schedule warnings, and when a scheduler's runs become unhealthy or
        recover.
        """
        for warning in status.get("warnings", ()):
            stored_form = commands.with_namespace(warning, resource.key.namespace)
            if stored_form not in resource.status.get("warnings", ()):
                await self.events.post(resource, "ScheduleWarning", warning, warning=True)
        before, after = (
            conditions.find(item, Condition.RUNS_HEALTHY) for item in (resource.status, status)
        )
        if before.get("reason") != after.get("reason") and Status.FALSE in (
            before.get("status"),
            after.get("status"),
        ):
            # A wait for another scheduler is part of an ordinary night.
            is_routine = after["reason"] == Reason.AWAITING_INPUT
            is_warning = after["status"] == Status.FALSE and not is_routine
            await self.events.post(resource, after["reason"], after["message"], warning=is_warning)

    async def _report_transition(self, resource: model.Resource, status: Mapping[str, Any]) -> None:
        """Log a status transition and post the matching Event."""
        main = Condition.SUCCEEDED if resource.key.kind == model.FLOW_RUN else Condition.READY
        before, after = (
            conditions.reason_of(resource.status, main),
            conditions.reason_of(status, main),
        )
        stalled = conditions.reason_of(status, Condition.STALLED)
        was_stalled = conditions.reason_of(resource.status, Condition.STALLED)
        if before == after and stalled == was_stalled:
            return
        key = resource.key
        self.log.info(
            "status_changed",
            kind=key.kind,
            namespace=key.namespace,
            name=key.name,
            uid=resource.uid,
            reason=after,
        )
        if conditions.is_true(status, Condition.STALLED) and stalled != was_stalled:
            detail = str(conditions.find(status, Condition.STALLED).get("message", ""))
            is_invalid = stalled in STALLED and stalled not in (
                Reason.REQUEST_DENIED,
                Reason.WORKER_FAILED,
            )
            await self.events.post(
                resource, "Invalid" if is_invalid else stalled, f"{stalled}: {detail}", warning=True
            )
        elif after == Reason.BROKER_REQUIRED:
            await self.events.post(
                resource, after, conditions.find(status, main)["message"], warning=True
            )
        elif after == Reason.APPLIED and before != Reason.COMPLETED:
            await self.events.post(
                resource, "Applied", "the broker has stored the current generation"
            )
        elif (
            key.kind == model.BROKER
            and before == Reason.AVAILABLE
            and after not in (Reason.AVAILABLE, Reason.MIGRATING, Reason.RESTORING)
            and not resource.spec.get("suspend")
        ):
            # Only the Broker gets this Event, rather than each of the resources that depend on it.
            message = str(conditions.find(status, main).get("message", ""))
            await self.events.post(resource, "BrokerUnavailable", message, warning=True)
