"""What no watch tells: deleted Services and Secrets, definitions lost or left over in a broker, watches that died.

A *round* compares one namespace with its broker, every minute; an *audit* compares our memory with the API server.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from anvilmq import errors
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.controllers import definition as definition_controller
from anvilmq_operator.controllers import run as run_controller
from anvilmq_operator.controllers.context import GRACE, ROUND, Context, broker_key
from anvilmq_operator.controllers.registry import Entry, has_drifted, needs_work
from anvilmq_operator.definitions import TYPES
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.definition import Stored, stored_of
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import system_service_pb2

AUDIT_S: Final = 600.0
BEHIND_MS: Final = 60_000
"""How long the memory of an object may be behind before its watch counts as dead."""
OVERDUE_MS: Final = run_controller.LET_GO_MS + 120_000
"""How long after its deletion a run may still have its finalizer."""
WRITE_EVERY_S: Final = 0.1
"""Between two objects whose times alone have changed."""
PAGE: Final = 1_000
KINDS: Final = {number: kind for kind, number in TYPES.items()}


class Resync:
    """The loop and the audit of one operator."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._heard_ms: dict[str, float] = defaultdict(ctx.clock.monotonic_ms)
        self._behind: dict[model.Key, tuple[int, float]] = {}
        self._is_one_dead = False
        """Whether the audit that runs has found an object of whose change nobody told us."""
        self._next_write_s = 0.0
        self.dead_watches = 0
        """In how many audits a watch was found dead. Two are one too many: the process is to be started anew."""
        self.is_kind_gone = False
        """Whether the last listing said that there is no such kind."""
        self.is_listed = False
        """Whether every kind was listed once: before, an unknown object is not an orphan."""

    def heard(self, kind: str) -> None:
        """A watch of that kind lives."""
        self._heard_ms[kind] = self._ctx.clock.monotonic_ms()

    async def run(self) -> None:
        """Rounds for ever, 60 s ± 20 %."""
        while True:
            await asyncio.sleep(self._ctx.settings.resync_seconds * random.uniform(0.8, 1.2))
            self._measure()
            for namespace in sorted(self._ctx.registry.namespaces()):
                self._ctx.queue.add(model.Key(ROUND, namespace, ""))

    async def run_audits(self) -> None:
        """Audits for ever, the first one soon: sweeps wait for it."""
        while True:
            try:
                await self.audit()
            except KubeError as error:
                self._ctx.log.warning("audit_failed", error=str(error))
                self.is_kind_gone = error.is_absent
                await asyncio.sleep(10)
                continue
            await asyncio.sleep(AUDIT_S)

    # ---------------------------------------------------------------------------------------------- rounds

    async def round(self, namespace: str) -> None:
        """Compare one namespace with its broker. An outage is one call and no write. Raises KubeError."""
        ctx = self._ctx
        broker = ctx.registry.brokers.get(namespace)
        if broker is None or broker.state is BrokerState.MISSING:
            if ctx.registry.wants_broker(namespace):
                ctx.queue.add(model.Key(GRACE, namespace, ""))
            return
        ctx.queue.add(broker_key(namespace))
        waiting = [entry for entry in ctx.registry.of(namespace) if _waits(entry)]
        if broker.state is not BrokerState.READY:
            # Once each: what says already that it waits is left alone.
            self._enqueue(entry for entry in waiting if entry.reason not in _said(broker.state))
            return
        self._enqueue(entry for entry in waiting if entry.key.kind == model.FLOW_RUN)
        before = {entry.key: entry for entry in ctx.registry.of(namespace, *model.DEFINITIONS)}
        try:
            listed = await self._list(namespace)
        except errors.AnvilError as error:
            ctx.log.info("round_failed", namespace=namespace, error=str(error))
            return
        for key, entry in before.items():
            held = listed.pop(key, None)
            found = None if held is None else stored_of(held)
            now = ctx.registry.entries.get(key)
            if now is not entry:
                # It belongs to a change that the listing may not show. It may also just have said that it waits for us.
                self._enqueue([now] if now is not None and _waits(now) else [])
                continue
            if needs_work(entry, found, refused=ctx.registry.is_refused(entry)):
                self._work(entry, found)
        for key, orphan in listed.items():
            await self._sweep(namespace, key, orphan)

    def _work(self, entry: Entry, found: Stored | None) -> None:
        registry, queue = self._ctx.registry, self._ctx.queue
        registry.stored[entry.key] = found
        if entry.held and not has_drifted(entry, found):
            # One that waits has its slot: with one more each round the slots would run away from the clock.
            if not queue.waits(entry.key):
                queue.add(entry.key, self._slot_s())
        else:
            queue.add(entry.key)

    def _slot_s(self) -> float:
        """Seconds from now at which one more status may be written for its times alone."""
        now = asyncio.get_running_loop().time()
        self._next_write_s = max(self._next_write_s, now) + WRITE_EVERY_S
        return self._next_write_s - now

    def _enqueue(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self._ctx.queue.add(entry.key)

    async def _list(self, namespace: str) -> dict[model.Key, system_service_pb2.Definition]:
        """What the namespace's broker holds for this installation. Raises AnvilError."""
        found: dict[model.Key, system_service_pb2.Definition] = {}
        request = system_service_pb2.ListDefinitionsRequest(
            owner_namespace=namespace, owner_manager=self._ctx.settings.manager, page_size=PAGE
        )
        while True:
            page = await self._ctx.brokers.call(
                namespace, "ListDefinitions", lambda admin: admin.list_definitions(request)
            )
            for each in page.definitions:
                if (kind := KINDS.get(each.type)) is not None:
                    found[model.Key(kind, namespace, each.owner.name)] = each
            if not page.next_page_token:
                return found
            request.page_token = page.next_page_token

    async def _sweep(self, namespace: str, key: model.Key, found: system_service_pb2.Definition) -> None:
        """Take away what belongs to a resource that is gone, which a live read must confirm. Raises KubeError."""
        ctx = self._ctx
        if not self.is_listed or key in ctx.registry.entries:
            return
        with kube.broker_lane():
            live = await observe.resource(ctx.kube, key)
        if live is not None and live.uid == found.owner.uid:
            return
        if live is not None:
            # A namesake: its own upsert takes the definition over.
            ctx.queue.add(key)
            return
        ctx.telemetry.drift.labels(key.kind, "release" if found.owner.retain else "delete").inc()
        ctx.log.info("orphan_swept", kind=key.kind, namespace=namespace, name=key.name, retain=found.owner.retain)
        try:
            await definition_controller.take_away(ctx, namespace, key, found.owner)
        except errors.AnvilError as error:
            # Such as a template that a scheduler names: the next round finds it again.
            ctx.log.info("sweep_failed", kind=key.kind, namespace=namespace, name=key.name, error=str(error))

    # ----------------------------------------------------------------------------------------------- audit

    async def audit(self) -> None:
        """Compare names and generations of everything with our memory. Raises KubeError."""
        for kind in model.KINDS:
            with kube.broker_lane():
                seen = await self._audit_kind(kind)
            if kind != model.BROKER:
                self._drop_vanished(kind, seen)
            if not any(key.kind == kind for key in self._behind):
                self.heard(kind)
        self.dead_watches += self._is_one_dead
        self._is_one_dead = False
        self.is_listed = True

    async def _audit_kind(self, kind: str) -> dict[model.Key, int]:
        seen: dict[model.Key, int] = {}
        for namespace in self._ctx.settings.watch_namespaces or (None,):
            async for body in self._ctx.kube.list(kind, namespace, metadata_only=True):
                meta = body["metadata"]
                key = model.Key(kind, meta["namespace"], meta["name"])
                seen[key] = meta.get("generation", 1)
                self._compare(key, seen[key])
                if model.FINALIZER in (meta.get("finalizers") or ()):
                    await self._free(key, meta)
        return seen

    async def _free(self, key: model.Key, meta: Mapping[str, Any]) -> None:
        """Take the finalizer off a run that should be gone: kopf gives that up after 20 s without an API server."""
        deleted = conditions.parse_ms(meta.get("deletionTimestamp"))
        if deleted is None or self._ctx.clock.wall_ms() - deleted < OVERDUE_MS:
            return
        others = [each for each in meta["finalizers"] if each != model.FINALIZER]
        patch = {"metadata": {"finalizers": others, "resourceVersion": meta["resourceVersion"]}}
        try:
            await self._ctx.kube.patch(key.kind, key.namespace, key.name, patch)
        except KubeError as error:
            self._ctx.log.info("finalizer_not_removed", namespace=key.namespace, name=key.name, error=str(error))

    def _compare(self, key: model.Key, generation: int) -> None:
        if key.kind == model.BROKER:
            known = self._ctx.registry.brokers.get(key.namespace)
            in_step = known is not None and known.state is not BrokerState.MISSING
        else:
            entry = self._ctx.registry.entries.get(key)
            in_step = entry is not None and entry.generation == generation
        if in_step:
            self._behind.pop(key, None)
            return
        now = self._ctx.clock.monotonic_ms()
        was, since = self._behind.get(key, (generation, now))
        if was == generation and now - since > BEHIND_MS:
            self._found_dead(key)
            return
        self._behind[key] = (generation, since if was == generation else now)

    def _found_dead(self, key: model.Key) -> None:
        self._behind.pop(key, None)
        self._is_one_dead = True
        self._ctx.telemetry.drift.labels(key.kind, "watch").inc()
        self._ctx.log.error("watch_dead", kind=key.kind, namespace=key.namespace, name=key.name)
        self._ctx.queue.add(key)

    def _drop_vanished(self, kind: str, seen: dict[model.Key, int]) -> None:
        """A deletion that nobody told us of: what it left in the broker is found by the sweep."""
        for key in [key for key in self._ctx.registry.entries if key.kind == kind and key not in seen]:
            self._ctx.queue.add(key)

    def _measure(self) -> None:
        telemetry, now = self._ctx.telemetry, self._ctx.clock.monotonic_ms()
        for kind in model.KINDS:
            telemetry.watch_age_seconds.labels(kind).set((now - self._heard_ms[kind]) / 1_000)
        counts: dict[tuple[str, str], int] = defaultdict(int)
        for entry in self._ctx.registry.entries.values():
            counts[entry.key.kind, str(entry.held).lower()] += 1
        for broker in self._ctx.registry.brokers.values():
            if broker.state is not BrokerState.MISSING:
                counts[model.BROKER, str(broker.state is BrokerState.READY).lower()] += 1
        telemetry.objects.clear()
        for (kind, ready), count in counts.items():
            telemetry.objects.labels(kind, ready).set(count)


def _waits(entry: Entry) -> bool:
    """Whether it waits for its Broker, or for what only the Broker can tell."""
    if entry.key.kind == model.FLOW_RUN:
        return entry.is_open and not (entry.flow_id or entry.deleting or entry.paused)
    return not (entry.held or entry.deleting or entry.paused or entry.is_stalled)


def _said(state: BrokerState) -> set[str]:
    return {Reason.BROKER_SUSPENDED if state is BrokerState.SUSPENDED else Reason.BROKER_NOT_READY}
