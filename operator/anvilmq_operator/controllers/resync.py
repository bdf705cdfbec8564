"""Periodic checks for changes that watches do not report.

A *resync* restores a Broker's deleted objects and compares the namespace's definitions with the
broker's copies. An *audit* compares the cache with the API server to detect dead watches.
"""

import asyncio
import contextlib
import itertools
import random
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.clients import kube, observe, runs
from anvilmq_operator.controllers import database_claims
from anvilmq_operator.controllers.context import (
    CREATE_BROKER,
    HANDLERS,
    HEALTH,
    RESYNC,
    Context,
)
from anvilmq_operator.controllers.definitions import definition as definition_controller
from anvilmq_operator.controllers.definitions import restored
from anvilmq_operator.controllers.registry import (
    ResourceSummary,
    has_drifted,
    has_new_health,
    needs_work,
)
from anvilmq_operator.controllers.runs import records
from anvilmq_operator.controllers.schedulers import cronjobs
from anvilmq_operator.definitions import TYPES, stored_name
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import blockers
from anvilmq_operator.plan.definitions.definition import Stored, outage_message, stored_of
from anvilmq_operator.plan.runs import run
from anvilmq_operator.plan.schedulers import run_health
from anvilmq_operator.plan.view import BrokerState, BrokerView
from anvilmq_operator.reasons import Reason
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import system_service_pb2

AUDIT_S: Final = 600.0
CHECKS_PER_RESYNC: Final = 4
"""The health of schedulers is checked this many times in each resync interval."""
MAX_STALE_MS: Final = 60_000
"""A watch is considered dead if a cached resource stays out of date for this long."""
OVERDUE_MS: Final = 120_000
"""The audit removes a FlowRun's finalizer if it remains this long after its deletion deadline."""
WRITE_EVERY_S: Final = 0.1
"""Minimum interval between status writes that only update schedule times."""
KINDS: Final = {number: kind for kind, number in TYPES.items()}


class Resync:
    """Runs the periodic resyncs and audits."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._last_alive_ms: dict[str, float] = defaultdict(ctx.clock.monotonic_ms)
        self._behind: dict[model.Key, tuple[int, float]] = {}
        self._found_dead_watch = False
        """Whether the current audit has found a change that a watch missed."""
        self._next_write_s = 0.0
        self.dead_watches = 0
        """Number of audits that have found a dead watch."""
        self.is_kind_gone = False
        """Whether the last failed audit found that a CRD was missing."""

    def mark_alive(self, kind: str) -> None:
        """Record that the watch for this kind is working."""
        self._last_alive_ms[kind] = self._ctx.clock.monotonic_ms()

    async def run(self) -> None:
        """Queue a resync of every namespace at the configured interval, with 20% jitter, and health
        checks between.
        """
        for turn in itertools.count(1):
            await asyncio.sleep(
                self._ctx.settings.resync_seconds / CHECKS_PER_RESYNC * random.uniform(0.8, 1.2)
            )
            self._measure()
            for namespace in sorted(self._ctx.registry.namespaces()):
                self._ctx.queue.add(
                    model.Key(HEALTH if turn % CHECKS_PER_RESYNC else RESYNC, namespace, "")
                )

    async def run_audits(self) -> None:
        """Compare the cache with the API server periodically.

        The first audit runs immediately, because resyncs wait for it before they clean up the
        broker's copies of deleted resources.
        """
        while True:
            try:
                await self.audit()
            except KubeError as error:
                self._ctx.log.warning("audit_failed", error=str(error))
                self.is_kind_gone = error.is_not_found
                await asyncio.sleep(10)
                continue
            await asyncio.sleep(AUDIT_S)

    async def sync_namespace(self, namespace: str) -> None:
        """Resync one namespace. Raises KubeError.

        This queues its Broker, its pools, and each resource whose copy in the broker is missing or
        outdated.
        """
        ctx = self._ctx
        broker = ctx.registry.brokers.get(namespace)
        if broker is None or broker.state is BrokerState.MISSING:
            if ctx.registry.wants_broker(namespace):
                ctx.queue.add(model.Key(CREATE_BROKER, namespace, ""))
            return
        ctx.queue.add(model.broker_key(namespace))
        self._queue_outdated_outage_messages(namespace, broker)
        self._enqueue(ctx.registry.of(namespace, model.WORKER_POOL))
        if ctx.managed_pools.is_used(namespace):
            ctx.queue.add(model.Key(HANDLERS, namespace, ""))
        waiting = [entry for entry in ctx.registry.of(namespace) if _is_waiting(entry)]
        if broker.state is not BrokerState.READY:
            self._queue_schedulers_to_show_outage(namespace)
            # Skip resources whose status already reports the broker's state.
            self._enqueue(
                entry for entry in waiting if entry.reason not in _waiting_reasons(broker.state)
            )
            return
        self._enqueue(entry for entry in waiting if entry.key.kind == model.FLOW_RUN)
        with contextlib.suppress(KubeError):
            await cronjobs.refresh(ctx, namespace)
        database = ctx.registry.new_databases.get(namespace)
        is_applied = False
        try:
            is_applied = await self._compare_definitions(namespace)
            await records.sync(ctx, namespace)
        except errors.AnvilError as error:
            ctx.log.info("round_failed", namespace=namespace, error=str(error))
        if database is not None and not database.is_applied:
            database.is_applied = is_applied
            if is_applied:
                ctx.queue.add(model.broker_key(namespace))  # A restore may be waiting for this.
            else:
                ctx.retry_resync(namespace)

    async def _compare_definitions(self, namespace: str) -> bool:
        """Queue the definitions that differ from the broker's copies, and clean up copies whose
        resource is gone.

        Return whether the broker has every definition that can be applied. Raises AnvilError.
        """
        ctx = self._ctx
        before = {entry.key: entry for entry in ctx.registry.of(namespace, *model.DEFINITIONS)}
        is_applied = self._ctx.registry.is_listed
        is_claimed = await self._claim_database(namespace)
        listed = await self._list(namespace)
        has_new_marks = any(
            item.owner.restored and not item.owner.waiting
            for item in itertools.chain.from_iterable(listed.values())
        )
        is_from_backup = has_new_marks and await restored.may_be_from_backup(ctx, namespace)
        # `_with_blocker` asks the broker what blocks a scheduler's run. If that call fails, the
        # remaining definitions are still compared, but without asking.
        can_inspect = True
        pooled = ctx.registry.pooled_queues(namespace)
        for key, entry in before.items():
            definition = _pop_current_definition(listed.get(key, []), entry.uid)
            if definition is not None:
                # The resource may be rejected or paused, and a copy from a backup must not fire
                # then. One that has only outlived a Broker is current, so it keeps running.
                is_recreated = definition.owner.uid != entry.uid
                if entry.is_suspended or (is_recreated and is_from_backup):
                    await restored.make_wait(ctx, namespace, definition)
            stored = None if definition is None else stored_of(definition, pooled)
            if ctx.registry.is_being_sent(entry, stored):
                is_applied = False
            if stored is not None and can_inspect:
                try:
                    stored = await self._with_blocker(key, stored, pooled)
                except errors.AnvilError as error:
                    ctx.log.info("broker_silent", namespace=namespace, error=str(error))
                    can_inspect = False
            self._queue_if_outdated(entry, stored)
        if not is_claimed:
            return False
        # No cached resource has claimed the definitions that remain in `listed`.
        for key, orphans in listed.items():
            for orphan in orphans:
                await self._sweep(namespace, key, orphan)
        return is_applied

    async def _claim_database(self, namespace: str) -> bool:
        """Return whether the claim succeeded. A broker that refuses writes is still compared."""
        try:
            await database_claims.claim(self._ctx.brokers, self._ctx.registry, namespace)
        except errors.AnvilError as error:
            self._ctx.log.info("round_failed", namespace=namespace, error=str(error))
            return False
        return True

    def _queue_if_outdated(self, entry: ResourceSummary, stored: Stored | None) -> None:
        """Queue a resource if its status or the broker's copy of it, `stored`, needs an update.

        `entry` is the resource's cache entry from before `stored` was fetched.
        """
        ctx = self._ctx
        latest = ctx.registry.entries.get(entry.key)
        if latest is not entry:
            # The resource changed during the fetch, so `stored` may be stale. Skip the comparison,
            # but still retry a resource that is waiting to be applied.
            if latest is not None and _is_waiting(latest):
                ctx.queue.add(latest.key)
            return
        if ctx.registry.may_be_outdated(entry.key):
            ctx.queue.add(entry.key)
        is_rejected = ctx.registry.is_rejected(entry)
        undeclared_fields = ctx.statuses.undeclared(entry.key.kind)
        if needs_work(entry, stored, rejected=is_rejected, undeclared=undeclared_fields):
            self._queue_with_stored(entry, stored)

    async def check_health(self, namespace: str) -> None:
        """Queue the schedulers whose health has changed. Other changes wait for the next resync."""
        ctx, broker = self._ctx, self._ctx.registry.brokers.get(namespace)
        if broker is not None:
            self._queue_outdated_outage_messages(namespace, broker)
        if broker is None or broker.state is not BrokerState.READY:
            self._queue_schedulers_to_show_outage(namespace)
            return
        entries = [
            entry for entry in ctx.registry.of(namespace, model.JOB_SCHEDULER) if not entry.paused
        ]
        pooled = ctx.registry.pooled_queues(namespace)
        try:
            listed = await self._list(namespace) if entries else {}
            for entry in entries:
                for item in listed.get(entry.key, ()):
                    stored = await self._with_blocker(entry.key, stored_of(item, pooled), pooled)
                    # If the cache entry was replaced during the calls above, `stored` may be stale.
                    is_current = ctx.registry.entries.get(entry.key) is entry
                    if is_current and has_new_health(entry, stored):
                        self._queue_with_stored(entry, stored)
        except errors.AnvilError as error:
            ctx.log.info("broker_silent", namespace=namespace, error=str(error))

    def _queue_outdated_outage_messages(self, namespace: str, broker: BrokerView) -> None:
        """Queue the applied definitions that must begin or cease to name an outage."""
        message = outage_message(broker, self._ctx.clock.wall_ms())
        for entry in self._ctx.registry.of(namespace, *model.DEFINITIONS):
            is_outdated = entry.synced and not entry.paused and entry.message != message
            if is_outdated and not self._ctx.queue.is_queued(entry.key):
                self._ctx.queue.add(entry.key, self._slot_s())

    def _queue_schedulers_to_show_outage(self, namespace: str) -> None:
        """While a broker is down, queue the schedulers whose status must change as a result.

        That is either to report the outage, or to report that a run has become overdue.
        """
        now_ms = self._ctx.clock.wall_ms()
        broker = self._ctx.registry.brokers.get(namespace)
        lost_node = broker.lost_node if broker else ""
        for entry in self._ctx.registry.of(namespace, model.JOB_SCHEDULER):
            if not entry.synced:
                continue
            if _needs_outage_update(entry, lost_node) or _is_newly_overdue(entry, now_ms):
                self._ctx.queue.add(entry.key)

    async def _with_blocker(self, key: model.Key, stored: Stored, pooled: set[str]) -> Stored:
        """Look up what blocks a scheduler's latest run, unless it finished. Raises AnvilError."""
        run_id, finished = (
            stored.last_flow_id or stored.last_job_id,
            self._ctx.registry.finished_runs,
        )
        entries, stored = self._ctx.registry.entries, self._ctx.registry.with_hazard(key, stored)
        if (
            stored.health is not None
            and stored.health.unserved_queue
            and key in entries
            and entries[key].has_handlers
        ):
            pool = entries.get(model.Key(model.WORKER_POOL, key.namespace, MANAGED_POOL))
            return msgspec.structs.replace(
                stored, blocker=blockers.no_runner(pool.message if pool else "")
            )
        if (
            not run_id
            or finished.get(key) == run_id
            or stored.health is None
            or stored.health.unserved_queue
        ):
            return stored
        inspect = runs.inspect_flow if stored.last_flow_id else runs.inspect_job
        is_finished, blocker, slot_wait, _ = await inspect(
            self._ctx.brokers, key.namespace, run_id, pooled
        )
        if is_finished:
            finished[key] = run_id
        return msgspec.structs.replace(stored, blocker=blocker, slot_wait=slot_wait)

    def _queue_with_stored(self, entry: ResourceSummary, stored: Stored | None) -> None:
        """Queue a resource, and keep the broker's copy of it, `stored`, for its reconciliation.

        If only its status needs updating, it is delayed to the next free time slot, which spaces
        out status writes.
        """
        registry, queue = self._ctx.registry, self._ctx.queue
        registry.stored[entry.key] = stored
        if entry.synced and not has_drifted(entry, stored):
            # Each call of `_slot_s` takes a slot, and pushes the next one further out. A queued
            # resource must not take another on every resync, or the delays would grow forever.
            if not queue.is_queued(entry.key):
                queue.add(entry.key, self._slot_s())
        else:
            queue.add(entry.key)

    def _slot_s(self) -> float:
        """Reserve the next rate-limited status write and return its delay in seconds."""
        now = asyncio.get_running_loop().time()
        self._next_write_s = max(self._next_write_s, now) + WRITE_EVERY_S
        return self._next_write_s - now

    def _enqueue(self, entries: Iterable[ResourceSummary]) -> None:
        for entry in entries:
            self._ctx.queue.add(entry.key)

    async def _list(self, namespace: str) -> dict[model.Key, list[system_service_pb2.Definition]]:
        """Return the definitions that an operator has applied, grouped by owning resource.

        A definition was applied by an operator if its `owner.manager` is set. Each one is also
        passed to the sender of notices, which reports its failed runs. Raises AnvilError.
        """
        stored: dict[model.Key, list[system_service_pb2.Definition]] = {}
        for item in await self._ctx.brokers.definitions(namespace, owner_namespace=namespace):
            if item.owner.manager and (kind := KINDS.get(item.type)) is not None:
                key = model.Key(kind, namespace, item.owner.name)
                stored.setdefault(key, []).append(item)
                self._ctx.notices.observe_runs(key, item)
        return stored

    async def _sweep(
        self, namespace: str, key: model.Key, stored: system_service_pb2.Definition
    ) -> None:
        """Clean up the broker's copy of a resource after confirming that the resource no longer
        exists. A restored copy waits for its resource instead. Raises AnvilError or KubeError.
        """
        ctx = self._ctx
        if stored.owner.waiting:
            return
        entry = ctx.registry.entries.get(key)
        if not self._ctx.registry.is_listed or (
            entry is not None and entry.uid == stored.owner.uid
        ):
            return
        with kube.broker_lane():
            live = await observe.resource(ctx.kube, key)
        if live is not None and live.uid == stored.owner.uid:
            return
        await restored.make_wait(ctx, namespace, stored)
        if live is not None and stored_name(live) == stored.name:
            # The resource was recreated with the same name. Reconciling it makes it the owner of
            # the broker's copy.
            ctx.queue.add(key)
            return
        if stored.owner.restored or await restored.is_kept_by_hold(ctx, namespace):
            return
        ctx.telemetry.drift.labels(key.kind, "release" if stored.owner.retain else "delete").inc()
        ctx.log.info(
            "orphan_swept",
            kind=key.kind,
            namespace=namespace,
            name=key.name,
            retain=stored.owner.retain,
        )
        try:
            await definition_controller.delete_or_release(ctx, key, stored.name, stored.owner)
        except errors.AnvilError as error:
            # Removal can fail, for example if a scheduler still uses the template. The next resync
            # tries again.
            ctx.log.info(
                "sweep_failed", kind=key.kind, namespace=namespace, name=key.name, error=str(error)
            )

    async def audit(self) -> None:
        """Compare the names and generations of all resources with the cache. Raises KubeError."""
        for kind in self._ctx.settings.kinds:
            with kube.broker_lane():
                seen = await self._audit_kind(kind)
            if kind != model.BROKER:
                self._drop_vanished(kind, seen)
            if not any(key.kind == kind for key in self._behind):
                self.mark_alive(kind)
        self.dead_watches += self._found_dead_watch
        self._found_dead_watch = False
        self._ctx.registry.is_listed = True

    async def _audit_kind(self, kind: str) -> dict[model.Key, int]:
        seen: dict[model.Key, int] = {}
        for namespace in self._ctx.settings.watch_namespaces or (None,):
            async for body in self._ctx.kube.list(kind, namespace, metadata_only=True):
                meta = body["metadata"]
                key = model.Key(kind, meta["namespace"], meta["name"])
                seen[key] = meta.get("generation", 1)
                self._compare(key, seen[key])
                # After a start, kopf handles each deletion again, including those that are overdue.
                if self._ctx.registry.is_listed and model.FINALIZER in (
                    meta.get("finalizers") or ()
                ):
                    await self._remove_overdue_finalizer(key, meta)
        return seen

    async def _remove_overdue_finalizer(self, key: model.Key, meta: Mapping[str, Any]) -> None:
        """Remove an overdue finalizer. kopf stops trying after about 20 seconds of API server
        downtime.
        """
        now_ms = self._ctx.clock.wall_ms()
        resource = (
            await observe.resource(self._ctx.kube, key) if "deletionTimestamp" in meta else None
        )
        if resource is None or now_ms - run.deletion_deadline_ms(resource, now_ms) < OVERDUE_MS:
            return
        others = [item for item in meta["finalizers"] if item != model.FINALIZER]
        patch = {"metadata": {"finalizers": others, "resourceVersion": meta["resourceVersion"]}}
        try:
            await self._ctx.kube.patch(key.kind, key.namespace, key.name, patch)
        except KubeError as error:
            self._ctx.log.info(
                "finalizer_not_removed", namespace=key.namespace, name=key.name, error=str(error)
            )

    def _compare(self, key: model.Key, generation: int) -> None:
        if key.kind == model.BROKER:
            known = self._ctx.registry.brokers.get(key.namespace)
            up_to_date = known is not None and known.state is not BrokerState.MISSING
        else:
            entry = self._ctx.registry.entries.get(key)
            up_to_date = entry is not None and entry.generation == generation
        if up_to_date:
            self._behind.pop(key, None)
            return
        now = self._ctx.clock.monotonic_ms()
        previous_generation, since = self._behind.get(key, (generation, now))
        if previous_generation == generation and now - since > MAX_STALE_MS:
            self._found_dead(key)
            return
        self._behind[key] = (generation, since if previous_generation == generation else now)

    def _found_dead(self, key: model.Key) -> None:
        self._behind.pop(key, None)
        self._found_dead_watch = True
        self._ctx.telemetry.drift.labels(key.kind, "watch").inc()
        self._ctx.log.error("watch_dead", kind=key.kind, namespace=key.namespace, name=key.name)
        self._ctx.queue.add(key)

    def _drop_vanished(self, kind: str, seen: dict[model.Key, int]) -> None:
        """Queue resources whose deletion was missed, so that they are evicted and a resync can
        clean them up.
        """
        entries = self._ctx.registry.entries
        vanished = [key for key in entries if key.kind == kind and key not in seen]
        for key in vanished:
            self._ctx.queue.add(key)

    def _measure(self) -> None:
        """Update the gauges from the cache. Clearing a gauge first drops the series of resources
        that are gone.
        """
        telemetry, now = self._ctx.telemetry, self._ctx.clock.monotonic_ms()
        for kind in self._ctx.settings.kinds:
            telemetry.watch_age_seconds.labels(kind).set((now - self._last_alive_ms[kind]) / 1_000)
        telemetry.lost_nodes.clear()
        telemetry.lost_data.clear()
        for namespace, broker in self._ctx.registry.brokers.items():
            if broker.lost_node:
                telemetry.lost_nodes.labels(namespace, broker.lost_node).set(1)
            if broker.data_problem:
                telemetry.lost_data.labels(namespace, broker.data_problem).set(1)
        self._ctx.upgrades.measure(telemetry)
        telemetry.overdue.clear()
        for entry in self._ctx.registry.entries.values():
            if entry.overdue_at_ms:
                telemetry.overdue.labels(entry.key.namespace, entry.key.name).set(
                    entry.overdue_at_ms / 1_000
                )
        telemetry.objects.clear()
        for (kind, is_ready), count in self._count_resources().items():
            telemetry.objects.labels(kind, "true" if is_ready else "false").set(count)

    def _count_resources(self) -> dict[tuple[str, bool], int]:
        """Count the cached resources, including Brokers, by kind and by whether they are ready."""
        counts: dict[tuple[str, bool], int] = defaultdict(int)
        for entry in self._ctx.registry.entries.values():
            counts[entry.key.kind, entry.synced] += 1
        for broker in self._ctx.registry.brokers.values():
            if broker.state is not BrokerState.MISSING:
                is_ready = broker.state is BrokerState.READY
                counts[model.BROKER, is_ready] += 1
        return counts


def _pop_current_definition(
    definitions: list[system_service_pb2.Definition], owner_uid: str
) -> system_service_pb2.Definition | None:
    """Remove and return one of the broker's copies of a resource, preferably one with its UID.

    There are two copies if a Queue was recreated with another queueName. The older one then stays
    in the list, for the caller to clean up.
    """
    if not definitions:
        return None
    definitions.sort(key=lambda definition: definition.owner.uid == owner_uid)  # Matches go last.
    return definitions.pop()


def _needs_outage_update(scheduler: ResourceSummary, lost_node: str) -> bool:
    """Return whether a scheduler whose broker is down has a missing or outdated outage message.

    `lost_node` names the broker's Kubernetes node if that node has stopped responding. Every
    scheduler reports a lost node, because it needs an administrator. Other outages are reported
    only by schedulers that define their own handlers or already show an outage.
    """
    already_reports_outage = scheduler.health_reason == Reason.BROKER_NOT_READY
    reports_any_outage = scheduler.has_handlers or already_reports_outage
    expected = run_health.outage(lost_node, is_shown=reports_any_outage)
    return expected is not None and expected.message != scheduler.health_message


def _is_newly_overdue(scheduler: ResourceSummary, now_ms: int) -> bool:
    """Return whether a scheduler's deadline for a success has passed unnoticed by its status."""
    has_deadline = scheduler.overdue_at_ms > 0
    if not has_deadline or scheduler.is_overdue:
        return False
    return scheduler.overdue_at_ms <= now_ms


def _is_waiting(entry: ResourceSummary) -> bool:
    """Return whether the resource is waiting to be sent to the broker."""
    if entry.key.kind == model.FLOW_RUN:
        return entry.is_open and not (entry.flow_id or entry.deleting or entry.paused)
    return not (entry.synced or entry.deleting or entry.paused or entry.is_stalled)


def _waiting_reasons(state: BrokerState) -> set[str]:
    return {Reason.BROKER_SUSPENDED if state is BrokerState.SUSPENDED else Reason.BROKER_NOT_READY}
