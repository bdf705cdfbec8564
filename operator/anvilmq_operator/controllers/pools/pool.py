"""Reconciles WorkerPools, and polls the brokers for their demand."""

import asyncio
from dataclasses import dataclass, field
from typing import Any, Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.worker import MAX_QUEUES
from anvilmq_manifests import inline, pitfalls
from anvilmq_manifests.specs import ManifestError
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import observe
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.controllers.context import DEMAND, Context
from anvilmq_operator.controllers.upgrades.runner_upgrades import RunnerUpgrades
from anvilmq_operator.controllers.workqueue import Backoff
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import drift, pods, rollout, view
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.pools import giving_way, pool_status
from anvilmq_operator.plan.pools.scaling import Demand, Scaler
from anvilmq_operator.plan.upgrades import runner_upgrade
from anvilmq_operator.pools import PoolSpec
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_operator.render import Manifest, tokens
from anvilmq_operator.render import names as n
from anvilmq_operator.render import pool as render
from anvilmq_pods import attempt, parts
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool
from anvilmq_proto.v1.queue_service_pb2 import GetQueueDemandRequest, GetQueueDemandResponse

MAX_POLL_S: Final = 2.0
_PERMISSION_KINDS: Final = ("RoleBinding", "ServiceAccount")


@dataclass
class _State:
    """The operator's memory of a pool. Losing it only delays scaling down.

    Attributes:
        reading: The latest demand, or why it is unknown. It is None if the pool does not need its
            demand.
        replicas: The size that the latest reconciliation asked for.
        max_replicas: The limit on its size while it gives way to the broker.
        is_superseded: Whether the managed pool has taken over all of the pool's handlers.
        valid: The handlers whose pod templates have passed a dry run, by name.
        applied: For each kind, the manifest that was last applied and the object that resulted.
        up_to_date: The UpToDate condition, while the pool's runner is being upgraded.
    """

    pool: Pool
    spec: PoolSpec
    scaler: Scaler
    replicas: int
    reading: Demand | Diagnosis | None = None
    max_replicas: int | None = None
    is_superseded: bool = False
    valid: dict[str, Handler] = field(default_factory=dict)
    applied: dict[str, tuple[str, str]] = field(default_factory=dict)
    up_to_date: DesiredCondition | None = None

    @property
    def demand(self) -> Demand | None:
        return self.reading if isinstance(self.reading, Demand) else None


class _NameConflict(Exception):
    """An object that the pool needs belongs to someone else."""


class PoolController:
    """Keeps each pool's Deployment up to date and at the size that its demand requires."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._states: dict[model.Key, _State] = {}
        self._backoff = Backoff()
        self._runners = RunnerUpgrades(ctx)

    async def reconcile(self, key: model.Key) -> None:
        """Apply the pool's objects and update its status. Raises KubeError."""
        ctx = self._ctx
        resource = await observe.resource(ctx.kube, key)
        if resource is None or resource.deleting or resource.is_paused:
            self._states.pop(key, None)
            self._runners.forget(key)
            self._backoff.forget(str(key))
            self._measure()
            if resource is None:
                ctx.registry.forget(key)
            elif not resource.deleting:
                await ctx.write_status(resource, view.paused_status(resource, ctx.clock.wall_ms()))
            return
        ctx.remember(resource)
        deployment = await ctx.kube.find("Deployment", key.namespace, render.object_name(key.name))
        state = self._state(resource, deployment)
        ctx.queue.add(model.Key(DEMAND, key.namespace, key.name), self._poll_s(state.spec))
        await self._read_demand(state)
        deployment, problem, waiting_for = await self._apply_and_diagnose(
            key, resource, state, deployment
        )
        status = pool_status.build(
            resource, deployment, state.demand, problem, waiting_for, ctx.clock.wall_ms()
        )
        status = pool_status.with_upgrade(
            status, state.up_to_date, resource.generation, ctx.clock.wall_ms()
        )
        warnings = pitfalls.warnings(model.WORKER_POOL, resource.spec, {})
        status = pool_status.with_warnings(status, warnings)
        await ctx.write_status(resource, status)
        await self._report_failed_upgrade(resource, status)
        self._measure()
        # Until the pool is ready and rolled out, check it again with backoff. No watch event would
        # report a pod's failure, because that does not change the Deployment.
        is_settled = (
            conditions.is_true(status, Condition.READY)
            and deployment
            and rollout.is_complete(deployment)
        )
        upgrade_reason = conditions.reason_of(status, Condition.UP_TO_DATE)
        if upgrade_reason == Reason.UPGRADING:
            ctx.queue.add(key, ctx.settings.poll_seconds)  # The trial has a time limit.
        elif is_settled and upgrade_reason != Reason.AWAITING_TURN:
            self._backoff.forget(str(key))
        else:
            ctx.queue.add(key, self._backoff.next_s(str(key), ctx.settings.poll_seconds))

    async def _report_failed_upgrade(self, before: model.Resource, status: dict[str, Any]) -> None:
        condition = conditions.find(status, Condition.UP_TO_DATE)
        previous_reason = conditions.reason_of(before.status, Condition.UP_TO_DATE)
        if condition.get("reason") == Reason.UPGRADE_FAILED != previous_reason:
            await self._ctx.events.post(
                before, Reason.UPGRADE_FAILED, condition["message"], warning=True
            )

    async def _apply_and_diagnose(
        self, key: model.Key, resource: model.Resource, state: _State, deployment: Manifest | None
    ) -> tuple[Manifest | None, Diagnosis | None, str]:
        """Apply the pool's objects, and find out why the pool is not working, if it is not.

        Return its Deployment (or None), its problem (or None), and a message that says what its
        workers are waiting for (or ""). Raises KubeError for errors that a retry may fix.
        """
        # If the demand could not be read, `state.reading` is a Diagnosis that says why.
        problem = state.reading if isinstance(state.reading, Diagnosis) else None
        waiting_for = ""
        try:
            deployment = await self._apply(resource, state, deployment)
            problem = await self._check_templates(resource, state) or problem
        except model.Malformed as error:
            problem = Diagnosis(Reason.INVALID_SPEC, str(error))
        except _NameConflict as error:
            deployment = None
            problem = Diagnosis(Reason.NAME_CONFLICT, str(error))
        except KubeError as error:
            # Server-side apply reports a field that does not fit the schema as a status 500 with
            # this text.
            violates_schema = "typed patch" in error.message
            if not (error.is_invalid or error.is_denied or violates_schema):
                raise
            problem = Diagnosis(
                Reason.REQUEST_DENIED if error.is_denied else Reason.INVALID_SPEC, error.message
            )
        if problem is None and deployment is None:
            # `_apply` creates nothing until the broker's Secret exists.
            problem = Diagnosis(Reason.BROKER_NOT_READY, f"Secret {n.BINDING} does not exist yet")
        elif problem is None and deployment is not None:
            problem, waiting_for = await self._inspect_workers(key, deployment)
        return deployment, problem, waiting_for

    async def poll(self, namespace: str, name: str) -> None:
        """Read a pool's demand, and queue the pool if it has changed. This makes no Kubernetes
        requests.
        """
        ctx, key = self._ctx, model.Key(model.WORKER_POOL, namespace, name)
        state = self._states.get(key)
        if state is None:
            return
        ctx.queue.add(model.Key(DEMAND, namespace, name), self._poll_s(state.spec))
        before = state.reading
        await self._read_demand(state)
        # A superseded pool stays at zero replicas, because the operator's own pool runs its
        # handlers.
        needs_scaling = self._desired(state) != state.replicas and not state.is_superseded
        # The reading changes type when the demand becomes known or unknown.
        if needs_scaling or type(before) is not type(state.reading):
            ctx.queue.add(key)
        elif state.reading != before:
            # Only the numbers in the status are outdated, so limit the rate of writes.
            ctx.queue.add(key, ctx.settings.poll_seconds)

    def _poll_s(self, spec: PoolSpec) -> float:
        # A pool of a fixed size needs its demand only for its status.
        poll_s = self._ctx.settings.poll_seconds
        if len(spec.queues) > MAX_QUEUES:
            return 12 * poll_s
        return 2 * poll_s if spec.replicas.is_fixed else min(MAX_POLL_S, poll_s)

    def _state(self, resource: model.Resource, deployment: Manifest | None) -> _State:
        key, spec = resource.key, model.parse(resource.spec, PoolSpec)
        state = self._states.get(key)
        if state is None or state.pool.uid != resource.uid:
            replicas = deployment["spec"]["replicas"] if deployment else 0
            scaler = Scaler(replicas, self._ctx.clock.monotonic_ms())
            state = self._states[key] = _State(
                Pool(key.namespace, key.name, resource.uid), spec, scaler, replicas
            )
        state.spec = spec
        return state

    def _desired(self, state: _State) -> int:
        # The scaler does not know the limit, so the pool returns to its size afterwards.
        needed = state.scaler.replicas(state.spec, state.demand, self._ctx.clock.monotonic_ms())
        return needed if state.max_replicas is None else min(needed, state.max_replicas)

    async def _give_way(self, state: _State, deployment: Manifest | None) -> int | None:
        """Stop the idle workers while a quota leaves the broker with no pod.

        Return the limit on the pool's size, or None if it has none. Runners are exempt, and so
        are workers that may have jobs from another broker.
        """
        pool = state.pool
        outage_ms = self._ctx.quota_outages.get(pool.namespace)
        if outage_ms is None or state.spec.handlers or render.overrides_broker(state.spec):
            return None
        if deployment is None or not _is_owned(deployment, pool):
            return 0
        workers = await self._list_workers(pool.namespace, pool.name)
        decision = giving_way.decide(deployment, workers, outage_ms)
        for worker in decision.idle_workers:
            metadata = worker["metadata"]
            await self._ctx.kube.delete("Pod", pool.namespace, metadata["name"], metadata["uid"])
        return decision.max_replicas

    async def _list_workers(self, namespace: str, pool_name: str) -> list[Manifest]:
        """Return the pool's pods that have neither ended nor been deleted."""
        labels = render.selector(pool_name)
        selector = ",".join(f"{name}={value}" for name, value in labels.items())
        return [
            worker
            async for worker in self._ctx.kube.list("Pod", namespace, label_selector=selector)
            if not pods.is_deleting(worker) and pods.phase(worker) in ("Pending", "Running")
        ]

    async def _read_demand(self, state: _State) -> None:
        """Set `state.reading` to the pool's demand, to a Diagnosis that says why it is unknown, or
        to None if unneeded.
        """
        ctx = self._ctx
        namespace = state.pool.namespace
        broker = ctx.registry.brokers.get(namespace) or await ctx.broker(namespace)
        if (obstacle := view.broker_obstacle(broker)) is not None:
            reason, message = obstacle
            if reason is Reason.BROKER_MISSING:
                ctx.needs_broker(namespace)
            state.reading = Diagnosis(reason, message)
            return
        handlers = state.spec.handlers
        is_operators_own_pool = bool(handlers) and state.pool.is_managed(handlers)
        if state.spec.replicas.is_fixed and is_operators_own_pool:
            # Skip reading the demand, because it cannot change a fixed size. It would also be
            # costly: one call for the queue of every scheduler and template that has handlers.
            state.reading = None
            return

        async def fetch(queue: str) -> GetQueueDemandResponse:
            request = GetQueueDemandRequest(queue=queue)
            return await ctx.brokers.call(namespace, Admin.get_queue_demand, request)

        try:
            queues = [await fetch(queue) for queue in state.spec.queues]
        except errors.Unimplemented as error:
            too_old = Diagnosis(Reason.BROKER_TOO_OLD, error.message)
            state.reading = view.unless_upgrading(too_old, await ctx.broker(namespace))
        except errors.AnvilError as error:
            state.reading = Diagnosis(
                Reason.BROKER_NOT_READY, f"cannot read the demand from the broker: {error}"
            )
        else:
            active = sum(queue.active for queue in queues)
            runnable = sum(queue.runnable for queue in queues)
            state.reading = Demand(active + runnable, active)

    async def _apply(
        self, resource: model.Resource, state: _State, deployment: Manifest | None
    ) -> Manifest | None:
        """Apply the pool's objects and return its Deployment. Nothing is created before the
        broker's Secret exists.
        """
        ctx, pool, settings = self._ctx, state.pool, self._ctx.settings
        state.max_replicas = await self._give_way(state, deployment)
        state.replicas = self._desired(state)
        binding = await ctx.kube.find("Secret", pool.namespace, n.BINDING)
        if binding is None:
            self._runners.forget(resource.key)
            return deployment
        environment = render.Environment(
            url=tokens.decoded(binding, "uri"),
            ca=tokens.decoded(binding, "ca.crt"),
            runner_image=settings.runner_image,
            runner_image_pull_policy=settings.runner_image_pull_policy,
            role_kind="ClusterRole" if settings.is_clusterwide else "Role",
            defaults=settings.broker_defaults,
            runner=settings.runner_defaults,
        )
        try:
            _check_references(resource)
            spec = state.spec.bound(await self._managed_pool_queues(state))
            state.is_superseded = bool(state.spec.handlers and not spec.handlers)
            if state.is_superseded:
                spec, state.replicas = state.spec.bound(), 0
            manifest = await self._render(resource.key, state, spec, environment, deployment)
            if manifest is None:
                await self._scale(state, deployment)
                return deployment
            if state.spec.needs_account:
                await self._apply_permissions(state, environment)
            applied = await self._apply_object(state, manifest, deployment)
        except (model.Malformed, KubeError, _NameConflict) as error:
            if not isinstance(error, KubeError) or error.is_invalid or error.is_denied:
                self._runners.forget(resource.key)  # The other runners must not wait for this one.
            # The previous version keeps running after an invalid edit, so it must keep scaling too.
            await self._scale(state, deployment)
            raise
        if (
            not state.spec.needs_account
            and resource.status.get("observedGeneration") != resource.generation
        ):
            await self._remove_permissions(pool)
        if deployment is not None and (before := deployment["spec"]["replicas"]) != state.replicas:
            ctx.telemetry.pool_scalings.labels("up" if state.replicas > before else "down").inc()
            cause = f" for a demand of {state.demand.total}" if state.demand else ""
            if state.max_replicas is not None:
                cause = ", because a quota leaves no room for the broker's pod"
            await ctx.events.post(
                resource, "Scaled", f"scaled from {before} to {state.replicas} replicas{cause}"
            )
        return applied

    async def _render(
        self,
        key: model.Key,
        state: _State,
        spec: PoolSpec,
        environment: render.Environment,
        live: Manifest | None,
    ) -> Manifest | None:
        """Render the Deployment, with the release that its runner should have now.

        Return None if the Deployment must stay as it is. Raises Malformed or KubeError.
        """

        def rendered(release: render.RunnerRelease) -> Manifest:
            return render.deployment(
                state.pool, spec, release.applied_to(environment), state.replicas
            )

        state.up_to_date = None
        if not spec.handlers:
            self._runners.forget(key)
            state.up_to_date = pool_status.CURRENT
            return render.deployment(state.pool, spec, environment, state.replicas)
        target = self._runners.target
        latest = rendered(target)
        runner = runner_upgrade.read(live, target) if live else None
        if runner and runner.release != target and rendered(runner.release) == latest:
            # The pool overrides whatever has changed, so it can neither suffer from it nor prove
            # it.
            self._runners.forget(key)
            decision = runner_upgrade.Decision(runner.release)
        else:
            decision, state.up_to_date = await self._runners.decide(key, live, rendered)
        manifest = latest if decision.release == target else rendered(decision.release)
        manifest["metadata"]["annotations"] = decision.annotations
        state.up_to_date = state.up_to_date or pool_status.CURRENT
        return manifest

    async def _scale(self, state: _State, deployment: Manifest | None) -> None:
        """Change the number of replicas, and nothing else."""
        pool = state.pool
        if (
            deployment
            and _is_owned(deployment, pool)
            and deployment["spec"]["replicas"] != state.replicas
        ):
            name, patch = render.object_name(pool.name), {"spec": {"replicas": state.replicas}}
            await self._ctx.kube.patch("Deployment", pool.namespace, name, patch)

    async def _managed_pool_queues(self, state: _State) -> set[str]:
        """Return the queues of the operator's own pool, which this pool's handlers must not serve.

        The two pools can list the same queue if a CronJob was imported into this pool, and later
        imported again without `--pool`. Its scheduler keeps the queue, but the operator's pool now
        runs its jobs. The result is empty if this pool is the operator's or has no scheduler queue.
        """
        pool = state.pool
        scheduler_queue_prefix = inline.scheduler_queue("")
        if pool.name == MANAGED_POOL:
            return set()
        if not any(queue.startswith(scheduler_queue_prefix) for queue in state.spec.queues):
            return set()
        managed = await self._ctx.kube.find(model.WORKER_POOL, pool.namespace, MANAGED_POOL)
        return set(managed["spec"]["queues"]) if managed else set()

    async def _find(self, kind: str, pool: Pool) -> Manifest | None:
        return await self._ctx.kube.find(kind, pool.namespace, render.object_name(pool.name))

    async def _apply_object(
        self, state: _State, manifest: Manifest, live: Manifest | None
    ) -> Manifest:
        kind, name = manifest["kind"], manifest["metadata"]["name"]
        if live is not None and live["metadata"].get("labels", {}).get(n.MANAGED_BY) != n.MANAGER:
            raise _NameConflict(
                f"{kind} {name} does not belong to this pool; delete it, or rename the pool"
            )
        # The API server normalizes parts of a user's template, which would otherwise look like
        # drift forever.
        if live is not None and (
            state.applied.get(kind) == _fingerprints(manifest, live)
            or not drift.differs(manifest, live)
        ):
            return live
        if live is not None and live.get("roleRef") != manifest.get("roleRef"):
            # The role of a binding is immutable. It changes when the chart's watchNamespaces is set
            # or cleared, and when a pool gains its first pod handler.
            await self._ctx.kube.delete(kind, state.pool.namespace, name, live["metadata"]["uid"])
        applied = await self._ctx.kube.apply(manifest)
        state.applied[kind] = _fingerprints(manifest, applied)
        return applied

    async def _apply_permissions(self, state: _State, environment: render.Environment) -> None:
        live = {kind: await self._find(kind, state.pool) for kind in _PERMISSION_KINDS}
        role = render.role_for(state.spec, live["RoleBinding"])
        for item in render.permissions(state.pool, environment, role):
            await self._apply_object(state, item, live[item["kind"]])

    async def _remove_permissions(self, pool: Pool) -> None:
        for kind in _PERMISSION_KINDS:
            live = await self._find(kind, pool)
            if live is not None and _is_owned(live, pool):
                await self._ctx.kube.delete(
                    kind, pool.namespace, live["metadata"]["name"], live["metadata"]["uid"]
                )

    async def _check_templates(self, resource: model.Resource, state: _State) -> Diagnosis | None:
        """Dry-run the pod templates that have not passed yet, and return one diagnosis for all that
        are invalid.

        A handler with an owner is skipped, because it is validated with its JobScheduler or
        FlowTemplate.
        """
        handlers = {
            handler.name: handler
            for handler in state.spec.handlers
            if handler.pod is not None and not handler.owner
        }
        changed = [name for name, handler in handlers.items() if state.valid.get(name) != handler]
        messages = await asyncio.gather(
            *(self._template_error(resource, state.pool, handlers[name]) for name in changed)
        )
        invalid = {
            name: message for name, message in zip(changed, messages, strict=True) if message
        }
        state.valid = {name: handler for name, handler in handlers.items() if name not in invalid}
        summary = "; ".join(f"handler {name}: {message}" for name, message in invalid.items())
        return Diagnosis(Reason.INVALID_TEMPLATE, summary) if invalid else None

    async def _template_error(self, resource: model.Resource, pool: Pool, handler: Handler) -> str:
        """Create a handler's pod as a dry run. Return why its template is invalid, or else ""."""
        try:
            await self._ctx.kube.create("Pod", attempt.sample_pod(pool, handler), dry_run=True)
        except model.Malformed as error:
            return str(error)
        except KubeError as error:
            if not (error.is_invalid or error.is_denied):
                raise
            # A full quota delays pods, but does not make their template invalid.
            if error.is_over_quota:
                return ""
            # The dry run used made-up values for references, so real pods may still be accepted.
            # Only warn.
            if error.is_denied and attempt.has_sample_values(handler):
                warning = pods.sample_warning(f"handler {handler.name}", error.message)
                await self._ctx.events.post(resource, Reason.REQUEST_DENIED, warning, warning=True)
                return ""
            return pods.without_subject(error.message)
        return ""

    async def _inspect_workers(
        self, key: model.Key, deployment: Manifest
    ) -> tuple[Diagnosis | None, str]:
        """Return a worker's failure, or else the reason why one is still starting."""
        if not deployment["spec"]["replicas"]:
            return None, ""
        kube = self._ctx.kube
        workers = [
            worker
            for worker in await self._list_workers(key.namespace, key.name)
            # The failures of outdated pods must not fail the rollout that fixes them.
            if render.is_up_to_date(worker, deployment)
        ]
        self._runners.note_crash(key, pool_status.crash(workers, self._ctx.clock.wall_ms()))
        if failure := pool_status.failure(deployment, workers, self._ctx.clock.wall_ms()):
            return failure, ""
        pending = next((worker for worker in workers if pods.phase(worker) == "Pending"), None)
        cause = (
            await observe.last_warning(kube, pending)
            if pending
            else pods.unreachable_cause(*workers)
        )
        return pool_status.overdue(deployment, workers, cause, self._ctx.clock.wall_ms()), cause

    def _measure(self) -> None:
        self._ctx.telemetry.pool_replicas.set(
            sum(state.replicas for state in self._states.values())
        )


def _is_owned(live: Manifest, pool: Pool) -> bool:
    return any(owner["uid"] == pool.uid for owner in live["metadata"].get("ownerReferences", ()))


def _fingerprints(manifest: Manifest, live: Manifest) -> tuple[str, str]:
    """Return hashes of the desired manifest and the live version, to detect a change to either."""
    metadata: dict[str, Any] = live["metadata"]
    # Prefer `generation`, because it ignores status updates. Some kinds have only a
    # `resourceVersion`. `generation` also ignores label edits, so the labels are hashed too.
    version = metadata.get("generation") or metadata["resourceVersion"]
    return parts.fingerprint(manifest), parts.fingerprint(
        [metadata["uid"], version, metadata.get("labels")]
    )


def _check_references(resource: model.Resource) -> None:
    """Raise Malformed for a new or changed pool in which a reference would stay as text."""
    ready = conditions.find(resource.status, Condition.READY)
    is_observed = resource.status.get("observedGeneration") == resource.generation
    if is_observed and ready.get("reason") != Reason.INVALID_SPEC:
        return
    try:
        pitfalls.check(model.WORKER_POOL, resource.spec)
    except ManifestError as error:
        raise model.Malformed(f"spec.{error}") from None
