"""One path for everything that may have changed: an event, a round, a retry. One object at a time."""

from __future__ import annotations

import asyncio
from typing import Any, Final
from weakref import WeakValueDictionary

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.controllers import broker as broker_controller
from anvilmq_operator.controllers import context
from anvilmq_operator.controllers import definition as definition_controller
from anvilmq_operator.controllers import run as run_controller
from anvilmq_operator.controllers.context import Context, broker_key
from anvilmq_operator.controllers.follow import Follower
from anvilmq_operator.controllers.registry import Removal
from anvilmq_operator.controllers.resync import Resync
from anvilmq_operator.controllers.workqueue import Workqueue
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.run import holds_on
from anvilmq_operator.render.names import NAME

DELETED: Final = "DELETED"
_RETRIED: Final = (KubeError, errors.AnvilError)


class Reconciler:
    """Takes keys and events, and never raises but CancelledError: what fails is logged, counted, and tried again."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        ctx.queue = Workqueue(self._run, ahead=(model.BROKER, context.GRACE, context.ROUND))
        self.resync = Resync(ctx)
        self.follower = Follower(ctx)
        self._locks: WeakValueDictionary[model.Key, asyncio.Lock] = WeakValueDictionary()

    def observed(self, kind: str, type: str | None, body: Any) -> None:
        """An event of a watch. type: None = of the first listing. Never raises."""
        try:
            self._observed(kind, type, model.resource(kind, body))
        except Exception:
            self._ctx.log.exception("event_crashed", kind=kind)
            self._ctx.telemetry.reconcile_errors.labels(kind).inc()
        self.resync.heard(kind)

    def _observed(self, kind: str, type: str | None, resource: model.Resource) -> None:
        if kind == "StatefulSet":
            if resource.key.name == NAME:
                self._ctx.queue.add(broker_key(resource.key.namespace))
        elif type == DELETED:
            self._deleted(resource)
        else:
            if self._ctx.registry.is_news(resource):
                self._ctx.queue.add(resource.key)
            self._ctx.see(resource)

    async def listed(self) -> None:
        """Brokers are known before anything asks for them. Raises KubeError."""
        for namespace in self._ctx.settings.watch_namespaces or (None,):
            async for body in self._ctx.kube.list(model.BROKER, namespace):
                self._ctx.registry.see(model.resource(model.BROKER, body))

    async def let_go(self, body: Any) -> None:
        """A run that is being deleted: cancel its flow, or give up in time. Returns when it may go."""
        resource = model.resource(model.FLOW_RUN, body)
        try:
            # Work that is under way may be starting the flow. Not held for longer: others would wait for ten minutes.
            async with self._lock(resource.key):
                pass
            await run_controller.let_go(self._ctx, resource)
        except Exception as error:
            self._ctx.log.exception("let_go_crashed", namespace=resource.key.namespace, name=resource.key.name)
            self._failed(resource.key, repr(error))

    def _deleted(self, resource: model.Resource) -> None:
        ctx, key = self._ctx, resource.key
        if key.kind == model.BROKER:
            # A new one may stand there already: the reconciliation reads what is.
            ctx.registry.forget_broker(key.namespace)
            ctx.queue.add(key)
            return
        ctx.registry.forget(key, resource.uid)
        if key.kind in model.DEFINITIONS or self._leaves_a_flow(resource):
            removal = model.Key(context.REMOVAL, key.namespace, resource.uid)
            ctx.registry.removals[removal] = Removal(resource)
            ctx.queue.add(removal)
        if key.kind == model.FLOW_TEMPLATE:
            ctx.wake_users(key)

    def _leaves_a_flow(self, resource: model.Resource) -> bool:
        """Whether it is a run that went without a word: there may be no finalizer, or it was not there yet."""
        return resource.key.kind == model.FLOW_RUN and model.FINALIZER not in resource.finalizers and holds_on(resource)

    async def _run(self, key: model.Key) -> bool:
        """Work on a key. Whether it went well."""
        with self._ctx.telemetry.reconcile_seconds.labels(key.kind).time():
            try:
                async with self._lock(key):
                    await self._dispatch(key, self._ctx.registry.brought.pop(key, None))
            except _RETRIED as error:
                if isinstance(error, KubeError) and error.is_ending:
                    return True
                self._failed(key, str(error))
                return False
            except Exception as error:
                self._ctx.log.exception("reconcile_crashed", kind=key.kind, namespace=key.namespace, name=key.name)
                self._failed(key, repr(error))
                return False
        return True

    async def _dispatch(self, key: model.Key, resource: model.Resource | None) -> None:
        ctx = self._ctx
        match key.kind:
            case model.BROKER:
                await broker_controller.reconcile(ctx, key)
            case model.JOB_SCHEDULER | model.FLOW_TEMPLATE:
                await definition_controller.reconcile(ctx, key, resource)
            case model.FLOW_RUN:
                await run_controller.reconcile(ctx, key, resource)
            case context.GRACE:
                await broker_controller.ensure(ctx, key.namespace)
            case context.ROUND:
                await self.resync.round(key.namespace)
            case context.REMOVAL:
                await self._remove(key)

    async def _remove(self, key: model.Key) -> None:
        removal = self._ctx.registry.removals.get(key)
        if removal is not None:
            # An upsert that is under way ends first; else it would bring the definition back.
            async with self._lock(removal.resource.key):
                if removal.resource.key.kind == model.FLOW_RUN:
                    del self._ctx.registry.removals[key]
                    await run_controller.cancel_once(self._ctx, removal.resource)
                else:
                    await definition_controller.remove(self._ctx, key)

    def _failed(self, key: model.Key, error: str) -> None:
        self._ctx.telemetry.reconcile_errors.labels(key.kind).inc()
        self._ctx.log.warning(
            "reconcile_failed", kind=key.kind, namespace=key.namespace, name=key.name, error=error[:500]
        )

    def _lock(self, key: model.Key) -> asyncio.Lock:
        lock = self._locks.get(key)
        if lock is None:
            lock = self._locks[key] = asyncio.Lock()
        return lock
