"""Routes watch events and queued work to the controllers."""

import asyncio
from typing import Any, Final
from weakref import WeakValueDictionary

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.controllers import context, slow_calls
from anvilmq_operator.controllers.brokers import broker as broker_controller
from anvilmq_operator.controllers.brokers import default_broker
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.definitions import definition as definition_controller
from anvilmq_operator.controllers.pools.pool import PoolController
from anvilmq_operator.controllers.registry import Removal
from anvilmq_operator.controllers.resync import Resync
from anvilmq_operator.controllers.runs import run as run_controller
from anvilmq_operator.controllers.runs.flow_poller import FlowPoller
from anvilmq_operator.controllers.schedulers import cronjobs
from anvilmq_operator.controllers.upgrades import upgrade_backups
from anvilmq_operator.controllers.workqueue import Workqueue
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.runs.run import can_be_retried, needs_cancellation
from anvilmq_operator.render.names import DASHBOARD, NAME
from anvilmq_pods.handlers import MANAGED_POOL, POOL_LABEL

DELETED: Final = "DELETED"
_RETRIED: Final = (KubeError, errors.AnvilError)


class Reconciler:
    """Runs the controllers, with a lock per resource. Failures are logged, counted and retried."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        ctx.queue = Workqueue(
            self._run, priority_kinds=(model.BROKER, context.CREATE_BROKER, context.RESYNC)
        )
        self.resync = Resync(ctx)
        self.poller = FlowPoller(ctx)
        self._pools = PoolController(ctx)
        self._locks: WeakValueDictionary[model.Key, asyncio.Lock] = WeakValueDictionary()

    def handle_event(self, kind: str, type: str | None, body: Any) -> None:
        """Handle a watch event without raising. `type` is None for objects in the initial list."""
        try:
            self._handle_event(kind, type, model.resource(kind, body))
        except Exception:
            self._ctx.log.exception("event_crashed", kind=kind)
            self._ctx.telemetry.reconcile_errors.labels(kind).inc()
        self.resync.mark_alive(kind)

    def _handle_event(self, kind: str, type: str | None, resource: model.Resource) -> None:
        """Update the cache from a watch event, and queue the resources that need reconciling."""
        if kind in model.WORKLOADS:
            self._queue_workload_owner(resource)
        elif type == DELETED:
            self._deleted(resource)
        else:
            is_user_change = self._ctx.registry.record_event(resource)
            if is_user_change:
                self._ctx.queue.add(resource.key)
            self._ctx.remember(resource)
            if kind == model.FLOW_RUN:
                self._ctx.run_line.note_event(resource.key, type)

    def _queue_workload_owner(self, workload: model.Resource) -> None:
        """Queue the Broker or WorkerPool that owns a StatefulSet or Deployment, if any does."""
        namespace = workload.key.namespace
        belongs_to_broker = workload.key.name in (NAME, DASHBOARD)
        if belongs_to_broker:
            self._ctx.queue.add(model.broker_key(namespace))
        elif POOL_LABEL in workload.labels and model.WORKER_POOL in self._ctx.settings.kinds:
            pool_name = workload.labels[POOL_LABEL]
            self._ctx.queue.add(model.Key(model.WORKER_POOL, namespace, pool_name))

    async def load_brokers(self) -> None:
        """Cache all Brokers before the watches start. Raises KubeError."""
        for namespace in self._ctx.settings.watch_namespaces or (None,):
            async for body in self._ctx.kube.list(model.BROKER, namespace):
                broker = model.resource(model.BROKER, body)
                self._ctx.registry.remember(broker)
                self._ctx.upgrades.load(broker)

    async def finalize(self, body: Any) -> None:
        """Cancel a deleted FlowRun's flow, and return when its finalizer can be removed."""
        resource = model.resource(model.FLOW_RUN, body)
        try:
            # Wait for any reconciliation that may be submitting the flow. Release the lock
            # immediately, because cancellation can take ten minutes.
            async with self._lock(resource.key):
                pass
            await run_controller.finalize(self._ctx, resource)
        except Exception as error:
            self._ctx.log.exception(
                "let_go_crashed", namespace=resource.key.namespace, name=resource.key.name
            )
            self._failed(resource.key, repr(error))

    def _deleted(self, resource: model.Resource) -> None:
        """Drop a deleted resource from the caches, and queue the clean-up that its kind needs."""
        ctx, key = self._ctx, resource.key
        # A run can fail and be deleted between two watch events, so check its final state for a
        # failure that needs a notice (an alert).
        ctx.notices.observe(resource)
        ctx.notices.forget(key, resource.uid)
        if key.kind == model.BROKER:
            # The Broker may already have been recreated. Reconciliation reads the live state to
            # find out.
            ctx.registry.forget_broker(key.namespace)
            ctx.queue.add(key)
            return
        ctx.registry.forget(key, resource.uid)
        if key.kind in model.DEFINITIONS or self._may_have_left_flow_running(resource):
            # Queue the clean-up of the definition or flow that remains in the broker.
            removal = model.Key(context.REMOVAL, key.namespace, resource.uid)
            ctx.registry.removals[removal] = Removal(resource)
            ctx.queue.add(removal)
        if key.kind == model.FLOW_TEMPLATE:
            ctx.queue_dependents(key)
        elif key.kind == model.FLOW_RUN and key not in ctx.registry.entries:
            # Remove the run from the line of unsubmitted runs. The condition above skips this if a
            # new FlowRun already has the same name, because the line's entry is then the new run's.
            ctx.run_line.forget(key)
        elif key.kind == model.WORKER_POOL:
            ctx.queue.add(key)
            if key.name == MANAGED_POOL and ctx.managed_pools.is_used(key.namespace):
                # The operator's own pool is still needed, so recreate it.
                ctx.queue.add(model.Key(context.HANDLERS, key.namespace, ""))

    def _may_have_left_flow_running(self, resource: model.Resource) -> bool:
        """Return whether this FlowRun was deleted without our finalizer while its flow may run."""
        return (
            resource.key.kind == model.FLOW_RUN
            and model.FINALIZER not in resource.finalizers
            and (
                needs_cancellation(resource) or (can_be_retried(resource) and not resource.retains)
            )
        )

    async def _run(self, key: model.Key) -> bool:
        """Process a key and return whether it succeeded."""
        with self._ctx.telemetry.reconcile_seconds.labels(key.kind).time():
            try:
                async with self._lock(key):
                    await self._dispatch(key, self._ctx.registry.from_watch.pop(key, None))
            except _RETRIED as error:
                if isinstance(error, KubeError) and error.is_namespace_terminating:
                    return True
                self._failed(key, str(error))
                return False
            except Exception as error:
                self._ctx.log.exception(
                    "reconcile_crashed", kind=key.kind, namespace=key.namespace, name=key.name
                )
                self._failed(key, repr(error))
                return False
        return True

    async def _dispatch(self, key: model.Key, resource: model.Resource | None) -> None:
        ctx = self._ctx
        match key.kind:
            case model.BROKER:
                await broker_controller.reconcile(ctx, key)
            case model.JOB_SCHEDULER | model.FLOW_TEMPLATE | model.QUEUE:
                await definition_controller.reconcile(ctx, key, resource)
            case model.FLOW_RUN:
                await run_controller.reconcile(ctx, key, resource)
            case model.WORKER_POOL:
                await self._pools.reconcile(key)
            case context.DEMAND:
                await self._pools.poll(key.namespace, key.name)
            case context.CREATE_BROKER:
                await default_broker.ensure(ctx, key.namespace)
            case context.RESYNC:
                await self.resync.sync_namespace(key.namespace)
            case context.HEALTH:
                await self.resync.check_health(key.namespace)
            case context.CRONJOBS:
                await cronjobs.refresh(ctx, key.namespace)
            case context.DEADLINE:
                kind, name = key.name.split("/")
                ctx.queue.add(model.Key(kind, key.namespace, name))
            case context.HANDLERS:
                await ctx.managed_pools.sync(key.namespace)
            case upgrade_backups.BACKUP:
                await ctx.upgrades.backups.run(key)
            case slow_calls.SLOW_CALL:
                await ctx.slow_calls.run(key)
            case context.REMOVAL:
                await self._remove(key)

    async def _remove(self, key: model.Key) -> None:
        """Clean up after a deleted resource in the broker: cancel a FlowRun's flow, or remove a
        definition.

        `key` is the work queue's key for the removal, which differs from the key of the deleted
        resource.
        """
        removal = self._ctx.registry.removals.get(key)
        if removal is not None:
            # Wait for any in-flight upsert, which could otherwise recreate the definition.
            async with self._lock(removal.resource.key):
                if removal.resource.key.kind == model.FLOW_RUN:
                    # If this raises, the removal stays in the registry, and the work queue retries
                    # it.
                    await run_controller.cancel_deleted(self._ctx, removal.resource)
                    del self._ctx.registry.removals[key]
                else:
                    await definition_controller.remove(self._ctx, key)

    def _failed(self, key: model.Key, error: str) -> None:
        self._ctx.telemetry.reconcile_errors.labels(key.kind).inc()
        self._ctx.log.warning(
            "reconcile_failed",
            kind=key.kind,
            namespace=key.namespace,
            name=key.name,
            error=error[:500],
        )

    def _lock(self, key: model.Key) -> asyncio.Lock:
        return self._locks.setdefault(key, asyncio.Lock())
