"""Keeps the pod and HTTP handlers of a namespace's schedulers and templates in one WorkerPool.

The operator owns this "managed" pool, and the runner is its worker. The pool stores each resource's
last valid handlers, so an invalid edit leaves the previous ones running.

A placeholder is a renamed copy of a removed handler, and never runs. It stays in the pool either to
keep the runner's permissions for active runs, or to record that jobs must still be cancelled.
"""

import asyncio
import contextlib
import math
from collections import defaultdict
from typing import Final

from anvilmq import errors
from anvilmq_handlers.request_parts import check_url
from anvilmq_manifests import inline, pod_references
from anvilmq_operator import model
from anvilmq_operator.clients import statuses
from anvilmq_operator.clients.events import Events
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.controllers import database_claims
from anvilmq_operator.controllers.pools.removed_handlers import RemovedHandlers
from anvilmq_operator.controllers.registry import DryRun, Registry
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import drift, pods
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.pools import PLACEHOLDER
from anvilmq_operator.reasons import Reason
from anvilmq_operator.render import Manifest
from anvilmq_operator.render import names as n
from anvilmq_operator.settings import Settings
from anvilmq_pods import attempt, parts, workspace
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool

OWNER_KINDS: Final = (model.JOB_SCHEDULER, model.FLOW_TEMPLATE)
DRY_RUN_EVERY_MS: Final = 600_000
"""Interval between checks of an accepted pod. A refused pod is checked at each resync."""
_DISABLED: Final = (
    "pod and http are turned off, because the cluster does not check who may use them; "
    "set the chart's inlineHandlers and workerPools to true, or put the handler in a WorkerPool"
)
_OPTIONAL_FIELD: Final = "hasDefaultStartTimeout"
"""A handler runs without this field, so a CRD that lacks it must not block the pool."""

Changes = dict[tuple[str, str], list[Manifest]]
"""The handlers of each resource, by its kind and name."""


class PoolTaken(Exception):
    """A user's own pool has the managed pool's name."""


class ManagedPools:
    """Writes each namespace's managed pool. Concurrent changes share one write."""

    def __init__(
        self,
        settings: Settings,
        kube: Kube,
        brokers: Brokers,
        registry: Registry,
        clock: Clock,
        events: Events,
    ) -> None:
        self._clock = clock
        self._settings = settings
        self._kube = kube
        self._brokers = brokers
        self._registry = registry
        self._removed_handlers = RemovedHandlers(kube, brokers, registry, events)
        self._pending: defaultdict[str, Changes] = defaultdict(dict)
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._written: dict[str, tuple[object, set[tuple[str, str]]]] = {}
        """The version of each namespace's pool after the last write, and the resources that it is
        known to match.
        """
        self._retry_at_ms: dict[str, float] = {}
        """When to write each pool again that lacks a field because its CRD was outdated."""

    def is_used(self, namespace: str) -> bool:
        """Return whether the namespace has a managed pool or needs one."""
        has_pool = model.Key(model.WORKER_POOL, namespace, MANAGED_POOL) in self._registry.entries
        return self._settings.runs_handlers and (
            has_pool
            or any(entry.has_handlers for entry in self._registry.of(namespace, *OWNER_KINDS))
        )

    async def check(self, resource: model.Resource) -> tuple[Diagnosis | None, str]:
        """Validate a resource's handlers. Return an error, and a denial that may be temporary.
        Raises KubeError.
        """
        return await self._check(resource.key, _handlers(resource))

    async def _check(
        self, key: model.Key, handlers: list[Manifest]
    ) -> tuple[Diagnosis | None, str]:
        """Validate the URLs of HTTP handlers, and create each handler's pod as a dry run. Raises
        KubeError.

        Returns:
            `(diagnosis, "")` if a handler is invalid, `(None, message)` if an admission policy
            refused a pod, and `(None, "")` otherwise. A refusal does not make the handler invalid,
            because the policy can change. Unless a handler is invalid, the outcome is also cached
            in `registry.dry_runs`.
        """
        denial = ""  # The cluster refused a pod as the user wrote it.
        # The cluster refused a pod whose `$(...)` references had sample values. Real pods may pass.
        warning = ""
        if handlers and not self._settings.runs_handlers:
            return Diagnosis(Reason.HANDLERS_DISABLED, _DISABLED), ""
        for handler in (model.parse(item, Handler) for item in handlers):
            # A template's handlers are named TEMPLATE/STEP. A scheduler's handler has no step.
            _, _, step = handler.name.partition("/")
            form = "http.url" if handler.http else "pod"
            field = f"the {form} of step {step}" if step else f"spec.jobTemplate.{form}"
            try:
                if not handler.http:
                    await self._dry_run_pod(key.namespace, handler)
                elif handler.http.url_from is None:  # Otherwise, the URL is in a Secret.
                    check_url(handler.http.url)
            except (model.Malformed, ValueError) as error:
                return Diagnosis(Reason.INVALID_TEMPLATE, f"{field}: {error}"), ""
            except KubeError as error:
                message = f"{field}: {pods.without_subject(error.message)}"
                if error.is_over_quota:
                    continue  # Not a fault: the resource's own running pod may fill the quota.
                if error.is_denied and attempt.has_sample_values(handler):
                    warning = pods.sample_warning(field, error.message)
                elif error.is_denied:
                    denial = message
                elif error.is_invalid:
                    remedy = pod_references.rejection_remedy(handler.pod, message) if step else ""
                    return Diagnosis(Reason.INVALID_TEMPLATE, message + remedy), ""
                else:
                    raise
        self._registry.dry_runs[key] = DryRun(self._clock.monotonic_ms(), denial, warning)
        return None, denial or warning

    async def _dry_run_pod(self, namespace: str, handler: Handler) -> None:
        """Create a sample of the handler's pod as a dry run. Raises KubeError if it is refused."""
        sample = attempt.sample_pod(Pool(namespace, MANAGED_POOL, uid=""), handler)
        volume = handler.workspace
        if volume is not None:
            # Mount the workspace, as a real pod would. `mount` restricts some pods if the volume is
            # not shared between nodes. The access mode of an outer template's workspace is unknown
            # here, so assume that it is shared rather than reject a pod that may be valid.
            is_from_outer_template = not volume.size
            is_shared = volume.access_mode == workspace.SHARED or is_from_outer_template
            workspace.mount(sample, "sample", volume.mount_path, is_shared=is_shared)
        await self._kube.create("Pod", sample, dry_run=True)

    async def publish(self, resource: model.Resource) -> None:
        """Replace a resource's handlers in the pool. Raises KubeError or PoolTaken."""
        namespace, owner = resource.key.namespace, (resource.key.kind, resource.key.name)
        pending = self._pending[namespace]
        pending[owner] = _handlers(resource)
        async with self._locks[namespace]:
            if owner not in pending:
                return
            changes = dict(pending)
            try:
                await self._write(namespace, changes)
            except KubeError:
                if len(changes) == 1:
                    raise
                # Another resource's handlers may be the ones that do not fit.
                changes = {owner: changes[owner]}
                await self._write(namespace, changes)
            finally:
                # After a failure, each of the other resources makes its own attempt.
                del pending[owner]
            for written in changes:
                pending.pop(written, None)

    async def sync(self, namespace: str) -> None:
        """Restore the handlers of applied resources, remove those of deleted ones, and repeat dry
        runs.

        Raises KubeError.
        """
        async with self._locks[namespace]:
            live = await self._kube.find(model.WORKER_POOL, namespace, MANAGED_POOL)
            handlers = _owned_handlers(live)
            if self._clock.monotonic_ms() >= self._retry_at_ms.get(namespace, math.inf):
                del self._retry_at_ms[namespace]
                self._written.pop(namespace, None)
            if not self._is_current(namespace, live):
                try:
                    handlers = await self._rebuild(namespace, handlers)
                except PoolTaken:
                    return  # The status of each resource that needs the pool reports this.
        await self._repeat_dry_runs(namespace, handlers)

    def _is_current(self, namespace: str, live: Manifest | None) -> bool:
        """Return whether the pool needs no change, judging by the cache. Any change needs a fresh
        read.
        """
        handlers, matched = _owned_handlers(live), self._matched(namespace, live)
        owners, entries = (
            {item["owner"]["uid"] for item in handlers},
            list(self._registry.of(namespace, *OWNER_KINDS)),
        )
        needed = (
            entry.key
            for entry in entries
            if entry.synced and (entry.has_handlers or entry.uid in owners)
        )
        return (
            bool(matched)
            and all((key.kind, key.name) in matched for key in needed)
            and owners <= {entry.uid for entry in entries}
            # A placeholder becomes unnecessary when runs finish, which changes no resource.
            and not any(PLACEHOLDER in item["name"] for item in handlers)
        )

    def _matched(self, namespace: str, live: Manifest | None) -> set[tuple[str, str]]:
        """Return the resources that the pool is known to match. There are none if someone else has
        changed it.
        """
        version, matched = self._written.get(namespace, (None, set()))
        return matched if live is not None and _version(live) == version else set()

    async def _rebuild(self, namespace: str, handlers: list[Manifest]) -> list[Manifest]:
        """Compare the pool's handlers with every resource, as read from the API server, and return
        the new ones.
        """
        resources = [
            model.resource(kind, body)
            for kind in OWNER_KINDS
            async for body in self._kube.list(kind, namespace)
        ]
        changes = {
            (item.key.kind, item.key.name): _handlers(item)
            for item in resources
            if definition.is_applied(item)
        }
        # A restored resource has a new UID. Removing its handlers before it is applied would cancel
        # its runs.
        existing = {item.uid for item in resources} | {
            h["name"] for item in resources for h in _handlers(item)
        }
        if not existing.issuperset(item["owner"]["uid"] for item in handlers):
            existing |= await self._restored_owners(namespace)
        return await self._write(namespace, changes, existing)

    async def _restored_owners(self, namespace: str) -> set[str]:
        """Return the UIDs that own restored definitions, whose handlers wait with them."""
        try:
            await database_claims.claim(self._brokers, self._registry, namespace)
            stored = await self._brokers.definitions(namespace, owner_namespace=namespace)
        except errors.AnvilError:
            return set()  # No job is cancelled either until the broker responds.
        return {item.owner.uid for item in stored if item.owner.restored}

    async def _repeat_dry_runs(self, namespace: str, handlers: list[Manifest]) -> None:
        """Check again that the cluster would accept the pods of each applied resource.

        A resource is checked if its last dry run was denied, or is older than DRY_RUN_EVERY_MS.
        """
        by_uid = defaultdict(list)
        for item in handlers:
            is_placeholder = PLACEHOLDER in item["name"]
            if not is_placeholder:
                by_uid[item["owner"]["uid"]].append(item)
        for entry in self._registry.of(namespace, *OWNER_KINDS):
            dry_run = self._registry.dry_run(entry.key)
            is_due = (
                dry_run.denial
                or self._clock.monotonic_ms() - dry_run.checked_ms >= DRY_RUN_EVERY_MS
            )
            if is_due and entry.synced and entry.uid in by_uid:
                await self._check(entry.key, by_uid[entry.uid])

    async def _write(
        self, namespace: str, changes: Changes, existing: set[str] | None = None
    ) -> list[Manifest]:
        """Apply changes to the managed pool, and return its handlers. An empty pool is deleted.

        Args:
            changes: The new handlers of each resource, which replace its previous ones.
            existing: The UIDs and handler names of all the namespace's schedulers and templates. If
                it is given, the handlers of deleted resources are removed too.

        Raises:
            PoolTaken: There are handlers to write, but a user's pool has the managed pool's name.
        """
        live = await self._kube.find(model.WORKER_POOL, namespace, MANAGED_POOL)
        belongs_to_user = (
            live is not None and live["metadata"].get("labels", {}).get(n.MANAGED_BY) != n.MANAGER
        )
        if belongs_to_user:
            if any(changes.values()):
                raise PoolTaken(
                    f"WorkerPool {MANAGED_POOL} does not belong to the operator; rename it"
                )
            return []
        before = _owned_handlers(live)
        reads_revisions = self._runner_reads_revisions(namespace, live)
        # The runner is allowed to call the Kubernetes API only if it needs to: to read a template's
        # earlier handlers from ControllerRevisions, or to create pods.
        has_kube_access = reads_revisions or any("pod" in item for item in before)
        handlers = await self._merge(
            namespace, before, changes, existing, has_kube_access=has_kube_access
        )
        # Cancel the jobs of removed handlers before writing the pool. If the operator crashes in
        # between, the pool still lists those handlers, so the next sync repeats the cancellation.
        placeholders = await self._cancel_removed(
            namespace, before, handlers, has_kube_access=has_kube_access
        )
        handlers = sorted(handlers + placeholders, key=lambda item: item["name"])
        if not handlers:
            if live is not None:
                await self._kube.delete(
                    model.WORKER_POOL, namespace, MANAGED_POOL, live["metadata"]["uid"]
                )
            return []
        manifest = self._render(namespace, handlers)
        if reads_revisions:
            manifest["spec"]["readsRevisions"] = True
        # Remember which resources have their current handlers in the pool, so that `sync` need not
        # read every resource again.
        current_resources = set(changes)
        changes_cover_every_resource = existing is not None
        if not changes_cover_every_resource:
            current_resources |= self._matched(namespace, live)
        if live is None or handlers != before or drift.differs(manifest, live):
            live = await self._apply(namespace, manifest)
            self._registry.remember(model.resource(model.WORKER_POOL, live))
        self._written[namespace] = (_version(live), current_resources)
        return handlers

    async def _apply(self, namespace: str, manifest: Manifest) -> Manifest:
        """Write the pool, without the optional field if the installed CRD does not declare it."""
        try:
            return await self._kube.apply(manifest)
        except KubeError as error:
            if f".{_OPTIONAL_FIELD}: {statuses.NOT_DECLARED}" not in error.message:
                raise
        if namespace not in self._retry_at_ms:
            statuses.log_outdated_crd(model.WORKER_POOL, f"spec.handlers.{_OPTIONAL_FIELD}")
            self._retry_at_ms[namespace] = self._clock.monotonic_ms() + statuses.RETRY_MS
        handlers = [
            {name: value for name, value in handler.items() if name != _OPTIONAL_FIELD}
            for handler in manifest["spec"]["handlers"]
        ]
        spec = manifest["spec"] | {"handlers": handlers}
        return await self._kube.apply(manifest | {"spec": spec})

    def _runner_reads_revisions(self, namespace: str, pool: Manifest | None) -> bool:
        """Return whether the runner must read earlier handlers from ControllerRevisions.

        This is needed if any template pins its runs, which makes each run keep the handlers that it
        started with. The setting is never turned off again, because pinned runs can still be active
        after the user has turned pinning off.
        """
        if pool and pool["spec"].get("readsRevisions"):
            return True
        templates = list(self._registry.of(namespace, model.FLOW_TEMPLATE))
        # A template without handlers also pins those of the templates that it nests.
        return any(entry.has_handlers for entry in templates) and any(
            entry.pins_runs and (entry.has_handlers or entry.uses_templates) for entry in templates
        )

    async def _merge(
        self,
        namespace: str,
        before: list[Manifest],
        changes: Changes,
        existing: set[str] | None,
        *,
        has_kube_access: bool,
    ) -> list[Manifest]:
        """Return the handlers in `before`, with those of each resource in `changes` replaced.

        Args:
            existing: The UIDs and handler names of the resources that still exist, or None to skip
                this check. A handler is dropped unless its owner's UID or its own name is listed.
                Names count too, because a resource that is restored from a backup has a new UID.
            has_kube_access: Whether the runner can read a template's earlier revisions.
        """
        handlers = []
        for item in before:
            owner = item["owner"]
            if (owner["kind"], owner["name"]) in changes:
                continue
            if existing is None or owner["uid"] in existing or item["name"] in existing:
                handlers.append(item)
        for (kind, name), current in changes.items():
            handlers += current
            if has_kube_access and kind == model.FLOW_TEMPLATE:
                # Active runs may still need a removed handler, which the runner reads from a
                # revision. Add placeholders, so that the runner keeps the permissions and Secrets
                # for it.
                handlers += await self._placeholders(namespace, name, before, current)
        return handlers

    async def _cancel_removed(
        self,
        namespace: str,
        before: list[Manifest],
        handlers: list[Manifest],
        *,
        has_kube_access: bool,
    ) -> list[Manifest]:
        """Stop the work of the handlers that are in `before` but not in `handlers`.

        Returns:
            A placeholder for each queue or step whose clean-up is unfinished. The caller writes
            these to the pool, so that the next sync finds them and tries again, even after a
            restart. Delaying the write instead would block the handlers of other resources.
        """
        kept_names = {item["name"] for item in handlers}
        kept_queues = {_queue_of(item) for item in handlers}
        removed = [item for item in before if item["name"] not in kept_names]
        placeholders = []
        # Pick one removed handler for each queue that has no handlers left. `clean_up` cancels the
        # jobs of all of the queue's handlers, so one call per queue is enough.
        abandoned_queues = {
            _queue_of(item): item for item in removed if _queue_of(item) not in kept_queues
        }
        for item in abandoned_queues.values():
            is_done = await self._removed_handlers.clean_up(namespace, item)
            if not is_done:
                owner = item["owner"]
                placeholder_name = f"{owner['name']}{PLACEHOLDER}removed-{owner['kind'].lower()}"
                placeholders.append(item | {"name": placeholder_name})
        # If a removed handler's queue still has other handlers, a template has lost one step. A
        # runner with Kubernetes access deals with that step's jobs itself, by looking in the
        # template's earlier revisions. Otherwise, the operator must fail the runs that need the
        # step.
        if not has_kube_access:
            steps = [item for item in removed if _queue_of(item) in kept_queues]
            placeholders += await self._cancel_removed_steps(namespace, steps, kept_names)
        return placeholders

    async def _cancel_removed_steps(
        self, namespace: str, steps: list[Manifest], kept_names: set[str]
    ) -> list[Manifest]:
        """Fail the runs that need these steps, and return a placeholder for each one to repeat.

        The placeholder of TEMPLATE/STEP is named TEMPLATE/.STEP. A longer marker could exceed the
        limit on a handler's name.
        """
        placeholders = []
        for item in steps:
            job_name = item["name"].replace(PLACEHOLDER, "/")
            if job_name in kept_names:
                continue  # The step has been added again, so its jobs can run.
            step = item | {"name": job_name}
            is_done = await self._removed_handlers.fail_runs_of_step(namespace, step)
            if not is_done:
                placeholders.append(item | {"name": job_name.replace("/", PLACEHOLDER)})
        return placeholders

    async def _placeholders(
        self, namespace: str, template: str, before: list[Manifest], current: list[Manifest]
    ) -> list[Manifest]:
        """Return the placeholders that let the runner finish a template's active runs.

        The runner gets only the access that the pool's handlers need, such as permission to create
        pods, or a mounted Secret. Removing a handler could therefore take away access that active
        runs still need. Return one placeholder for each kind of access that an old handler needed
        and no `current` handler needs.
        """
        # All of a template's steps share this queue.
        queue, _ = inline.step_target(template, step="")
        current_needs = set(map(_needs, current))
        previous = [item for item in before if item["queues"] == [queue]]
        old_by_need = {_needs(item): item for item in previous if _needs(item) not in current_needs}
        if not old_by_need:
            return []
        # If the broker cannot say whether the template has active runs, assume that it has some.
        with contextlib.suppress(errors.AnvilError):
            has_active_runs = (await self._brokers.template(namespace, template)).HasField("runs")
            if not has_active_runs:
                return []
        return [
            item | {"name": f"{template}{PLACEHOLDER}{parts.fingerprint(need)}"}
            for need, item in old_by_need.items()
        ]

    def _render(self, namespace: str, handlers: list[Manifest]) -> Manifest:
        labels = self._settings.broker_defaults.common_labels | {n.MANAGED_BY: n.MANAGER}
        return {
            "apiVersion": model.API_VERSION,
            "kind": model.WORKER_POOL,
            "metadata": {"name": MANAGED_POOL, "namespace": namespace, "labels": labels},
            "spec": {
                "queues": sorted({queue for item in handlers for queue in item["queues"]}),
                "concurrency": self._settings.runner_defaults.concurrency,
                "handlers": handlers,
            },
        }


def _version(pool: Manifest) -> object:
    """Return a value that changes with the pool, except with its status."""
    return [pool["metadata"].get(name) for name in ("uid", "generation", "labels")]


def _owned_handlers(pool: Manifest | None) -> list[Manifest]:
    return [item for item in pool["spec"].get("handlers", ()) if "owner" in item] if pool else []


def _queue_of(handler: Manifest) -> str:
    """Return a handler's only queue, which it shares with the other handlers of its resource."""
    queue: str = handler["queues"][0]
    return queue


def _needs(handler: Manifest) -> str:
    """Describe what a handler needs from the runner: following pods, or sending requests with a
    certain Secret.
    """
    if (http := handler.get("http")) is None:
        return "pod"
    return f"http {http.get('headersFrom')}{http.get('urlFrom', '')}"


def _handlers(resource: model.Resource) -> list[Manifest]:
    owner = {"kind": resource.key.kind, "name": resource.key.name, "uid": resource.uid}
    return [
        item | {"owner": owner}
        for item in inline.handlers(resource.key.kind, resource.key.name, resource.spec)
    ]
