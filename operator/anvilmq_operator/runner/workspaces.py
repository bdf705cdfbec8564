"""Creates and deletes the PersistentVolumeClaim of a workspace, which is a volume that the steps of a flow share.

A step does not start if the claim that held an earlier step's files has been lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import itertools
import weakref
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, TypeVar

import msgspec
import structlog
from google.protobuf.message import Message

from anvilmq import Anvil, errors
from anvilmq.manifests.workspaces import describe_sharing
from anvilmq.outcomes import HandlerFailed
from anvilmq.pods import attempt, lineage, workspace_scope
from anvilmq.pods import workspace as pod_workspace
from anvilmq.pods.handlers import Handler
from anvilmq.pods.lineage import Lineage
from anvilmq.pods.notes import Notes, parse_progress
from anvilmq.pods.workspace_scope import Scope
from anvilmq.tooling.paging import all_pages
from anvilmq.tooling.pod_progress import SCOPE_KEY, WORKSPACE_KEY
from anvilmq_operator import model
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.render import workspace as render
from anvilmq_operator.runner import cleanup
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.worker_service_pb2 import (
    AppendJobLogsRequest,
    AppendJobLogsResponse,
    ReportProgressRequest,
    ReportProgressResponse,
)

T = TypeVar("T")
Response = TypeVar("Response", bound=Message)

_CLAIM: Final = "PersistentVolumeClaim"
_LOCKS: Final = weakref.WeakValueDictionary[str, asyncio.Lock]()
"""Makes the steps of a scope that start together wait for the first one to create the claim."""
_CREATION_LOCK: Final = "any scope"
"""The key in `_LOCKS` that lets only one scope create its owner and claim at a time. It is not a valid ID."""

_log = structlog.get_logger("anvilmq.runner")


class NotReady(Exception):
    """The claim cannot be created yet."""


class StepWorkspace:
    """Gives the Jobs of one attempt their claim. Its methods raise KubeError and HandlerFailed.

    A scope is the part of a flow that shares one PersistentVolumeClaim: the whole flow, or a nested run with a private
    workspace. The claim's owner is a Job with the same name that never has a pod. Its labels hold the workspace's
    state, and deleting it deletes the claim.
    """

    def __init__(self, cluster: Cluster, app: Anvil, notes: Notes, flow_id: str) -> None:
        self._cluster = cluster
        self._app = app
        self._notes = notes
        self._flow_id = flow_id
        self._scope_id = notes.progress.scope or flow_id

    @property
    def _name(self) -> str:
        """The name of both the scope's claim and its owner."""
        return pod_workspace.name(self._scope_id)

    async def attach(
        self, job: Live, handler: Handler, nodes: Lineage, since: float | None, *, is_replacement: bool
    ) -> None:
        """Find or create the claim, mount it in a Job's manifest, and record its UID in the broker.

        Raises NotReady if the claim cannot be created yet.

        Args:
            nodes: The path from the flow's root down to the step.
            since: Another attempt's read is reused if it started after this time. None demands a new read.
            is_replacement: Whether the Job replaces one whose pod was disrupted, and so needs the same claim.
        """
        assert handler.workspace is not None
        if not nodes or nodes[0].root.job.job_id != self._flow_id:
            problem = "a pod with a workspace runs only in a flow that its runner can read; run its template"
            raise HandlerFailed(problem, permanent=True)
        previous_claim_uid = self._notes.progress.workspace
        path = handler.workspace.mount_path
        if is_replacement and previous_claim_uid:
            claim = await self._require(previous_claim_uid)
        else:
            find_template = partial(self._cluster.find_shared, model.FLOW_TEMPLATE, since=since)
            scope = await self._retry_until_available(
                lambda: workspace_scope.find(find_template, self._app, handler, nodes)
            )
            self._scope_id = scope.id
            # Steps that start together wait for the first one to create the claim.
            async with _LOCKS.setdefault(scope.id, asyncio.Lock()):
                claim = await self._provide(job, scope, path, since)
        self._mount(job, path, claim["spec"]["accessModes"])
        job["metadata"]["labels"] |= {pod_workspace.SCOPE: self._scope_id, render.CLAIM_UID: claim["metadata"]["uid"]}
        await self._record(claim["metadata"]["uid"], [node.root.job for node in nodes])

    async def start_problem(self, job: Live, since: float) -> str:
        """Return why the claim of a Job is not bound, if it has one. Fail the attempt if the claim is gone."""
        if not (uid := job["metadata"]["labels"].get(render.CLAIM_UID)):
            return ""
        claim = await self._find(_CLAIM, since)
        if claim is None or not _is_intact(claim, uid):
            claim = await self._require(uid)
        warning = pods.phase(claim) == "Pending" and await self._cluster.last_warning(claim, since)
        return f"claim {self._name} is not bound: {warning}" if warning else ""

    async def quota_remedy(self, error: KubeError) -> str:
        """Return a clause that names the leftovers of finished runs, if they count toward a quota that denied a request."""
        names: list[str] = []
        if error.is_over_quota and self._flow_id:
            with contextlib.suppress(KubeError):
                names = sorted(owner["name"] for owner in await _jobs(self._cluster, f"{render.KEPT}=true"))
        if not names and error.is_over_quota and "count/jobs.batch" in error.message:
            command = f"kubectl delete jobs -l {attempt.REPORTED} -n {self._cluster.pool.namespace}"
            return f"; the finished Jobs that podHistory keeps count too; to remove them, run: {command}"
        if not names:
            return ""
        listed = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")
        command = f"kubectl delete job {names[0]} -n {self._cluster.pool.namespace}"
        return f"; failed or cancelled runs keep the claims {listed}; to release one, run: {command}"

    def _mount(self, job: Live, path: str, access_modes: Sequence[str]) -> None:
        """Add the claim to a Job's pod template. A template that cannot take it fails the job permanently."""
        try:
            pod_workspace.mount(
                job["spec"]["template"], self._scope_id, path, is_shared=pod_workspace.SHARED in access_modes
            )
        except model.Malformed as error:
            raise HandlerFailed(str(error), permanent=True) from None

    async def _record(self, uid: str, nodes: Sequence[types.Job]) -> None:
        """Save the claim's UID in the progress of the step, and of the loops and templates around it in its scope.

        Later steps compare it with their own claim to detect lost files. `nodes` is the path from the flow's root down
        to the step.
        """
        progress = self._notes.progress
        is_private = self._scope_id != self._flow_id
        progress.workspace = uid
        progress.scope = self._scope_id if is_private else msgspec.UNSET
        self._notes.save()
        # Retention can delete the jobs inside a completed loop or template, so those nodes get the record too.
        record = {WORKSPACE_KEY: uid} | ({SCOPE_KEY: self._scope_id} if is_private else {})
        step = nodes[-1]
        inside = list(nodes[1:-1])  # The nodes between the root and the step.
        if is_private:
            inside = list(itertools.dropwhile(lambda node: node.job_id != self._scope_id, inside))
        enclosing = {node.job_id: record for node in inside if node.jobless}  # Loops and templates are jobless.
        for job_id, value in {step.job_id: progress, **enclosing}.items():
            text = msgspec.json.encode(value).decode()
            request = ReportProgressRequest(job_id=job_id, progress_json=text, without_lease=True)
            await self._call(ReportProgressResponse, request)

    async def _require(self, uid: str) -> Live:
        claim = await self._find(_CLAIM)
        if claim is None or not _is_intact(claim, uid):
            raise HandlerFailed(f"the run's workspace, claim {self._name}, was deleted before the pod started")
        return claim

    async def _provide(self, job: Live, scope: Scope, path: str, since: float | None) -> Live:
        """Return the scope's claim, and create it if it is missing.

        Raises HandlerFailed if a completed step left its files on a claim that is gone, and NotReady while an earlier
        claim is still in use or being deleted.
        """
        # Look in the cached reads from after `since` first. If they show no ready claim, read afresh (None).
        reads: list[float | None] = [None]
        if since is not None:
            reads = [since, None]
        for read_since in reads:
            owner = await self._find("Job", read_since)
            claim = await self._find(_CLAIM, read_since)
            is_usable = bool(owner and claim and not pods.is_deleting(owner) and not pods.is_deleting(claim))
            uid = claim["metadata"]["uid"] if claim and is_usable else ""
            # A claim is ready once its UID is on the owner, where an earlier call put it after the checks below.
            if claim and owner and owner["metadata"]["labels"].get(render.CLAIM_UID) == uid:
                await self._warn_of_sharing(owner, scope)
                return claim
        # Check that no step has used another claim: completed steps in the broker, and the others by their Jobs.
        # The Jobs are listed first, so that a step that completes in between is not missed by both checks.
        scope_jobs = await self._cluster.jobs(f"{pod_workspace.SCOPE}={scope.id}")
        await self._require_no_files_elsewhere(uid)
        await self._vacate_earlier_claims(scope_jobs, uid, job["metadata"]["labels"][attempt.JOB_ID])
        if not is_usable and (claim or (owner and pods.is_deleting(owner))):
            raise NotReady(f"waiting for the deletion of the earlier claim {self._name}")
        claim = claim or await self._create_claim(job, scope, path, owner)
        # Record the outermost run that declares the workspace, for `_warn_of_sharing`.
        first_user = scope.declarations[0].node_id if scope.declarations else ""
        labels = {render.CLAIM_UID: claim["metadata"]["uid"], render.FIRST_USER: first_user}
        await self._cluster.patch_job(self._name, labels)
        return claim

    async def _warn_of_sharing(self, owner: Live, scope: Scope) -> None:
        """Warn in the flow's log if a nested run asks for its own size, but gets a claim that another run created.

        The owner's FIRST_USER label names that other run. It is cleared afterwards, so the warning appears only once.
        `scope.declarations` has the workspace settings of the runs around this step, outermost first.
        """
        first_user = owner["metadata"]["labels"].get(render.FIRST_USER)
        if not first_user or not any(one.workspace.size for one in scope.declarations):
            return
        outermost = scope.declarations[0]
        if first_user == outermost.node_id:
            return  # This step's own run created the claim.
        # Another step may have given the warning since the owner was read.
        if (current := await self._find("Job")) and current["metadata"]["labels"].get(render.FIRST_USER):
            text = describe_sharing(outermost.template["metadata"]["name"])
            line = types.JobLogLine(at_ms=self._cluster.clock.wall_ms(), level="warning", line=text)
            request = AppendJobLogsRequest(job_id=self._flow_id, lines=[line], without_lease=True)
            await self._call(AppendJobLogsResponse, request)
            await self._cluster.patch_job(self._name, {render.FIRST_USER: ""})

    async def _require_no_files_elsewhere(self, uid: str) -> None:
        """Fail the job permanently if a completed step of this scope used a claim other than the one with this UID.

        That step's files are lost. `uid` is empty if there is no usable claim. A step's progress records the UID of its
        claim in `workspace`, and its scope in `scope` unless that is the whole flow.
        """
        completed = jobs.JobFilter(flow_id=self._flow_id, states=[types.JOB_STATE_COMPLETED])
        request = jobs.ListJobsRequest(
            filter=completed, view=types.JOB_VIEW_FULL, oldest_first=True, page_size=1_000, omit_payloads=True
        )
        lost = [
            job
            async for page in all_pages(request, lambda: self._call(jobs.ListJobsResponse, request))
            for job in page.jobs
            if (record := parse_progress(job.progress_json)).workspace not in (msgspec.UNSET, uid)
            and (record.scope or self._flow_id) == self._scope_id
        ]
        if not lost:
            return
        # Suggest a retry from the earliest such step, because none of the steps before it needs the lost files.
        first = min(lost, key=lambda job: job.started_at_ms)
        nodes = await self._retry_until_available(
            lambda: lineage.fetch(self._app, self._cluster.shared.read, self._flow_id, first.job_id)
        )
        path = ".".join(node.root.job.node_key for node in nodes[1:])  # A step's path omits the flow's root.
        raise HandlerFailed(
            f"the run's workspace, claim {self._name}, was deleted with the files of step {path}; start a new run, "
            f"or repeat that step with: kubectl anvilmq flow retry {self._flow_id} --from {path}",
            permanent=True,
        )

    async def _vacate_earlier_claims(self, earlier: Sequence[Live], uid: str, step_id: str) -> None:
        for metadata in (item for item in earlier if item["labels"].get(render.CLAIM_UID) != uid):
            if attempt.REPORTED in metadata["labels"]:
                await self._cluster.delete_job(metadata, "Background")  # Its pod holds the earlier claim.
            elif metadata["labels"].get(attempt.JOB_ID) != step_id:
                raise NotReady(f"claim {self._name} was deleted, and Job {metadata['name']} may still be using it")

    async def _create_claim(self, job: Live, scope: Scope, path: str, owner: Live | None) -> Live:
        """Create the claim, and its owner if there is none, provided that a dry run of the step's Job is not denied.

        After a refusal, the owner is deleted again. Otherwise, owners could fill the namespace's quota of Jobs and
        leave no room for any step.
        """
        _, workspace, template = scope.outermost_with_size
        job = copy.deepcopy(job)  # The caller mounts the claim in the original later.
        self._mount(job, path, [workspace.access_mode])
        # One scope at a time, or near the quota, two runs' owners could keep getting each other's steps refused.
        async with _LOCKS.setdefault(_CREATION_LOCK, asyncio.Lock()):
            owner = owner or await self._create(render.owner(job, scope.id, workspace, template))
            try:
                await self._require_admission(job)
                return await self._create(render.claim(scope.id, workspace, owner))
            except (NotReady, KubeError):
                await self._cluster.delete_job(owner["metadata"], "Background")
                raise

    async def _require_admission(self, job: Live) -> None:
        try:
            await self._cluster.kube.create("Job", job, dry_run=True)
        except KubeError as error:
            if error.is_denied:
                raise

    async def _find(self, kind: str, since: float | None = None) -> Live | None:
        return await self._cluster.find_shared(kind, self._name, since)

    async def _create(self, manifest: Live) -> Live:
        try:
            return await self._cluster.kube.create(manifest["kind"], manifest)
        except KubeError as error:
            if error.is_invalid and not error.is_denied:
                raise HandlerFailed(f"Kubernetes rejected the workspace: {error.message}", permanent=True) from None
            cause = pods.without_subject(error.message) + await self.quota_remedy(error)
            raise NotReady(f"cannot create {manifest['kind']} {self._name}: {cause}") from None

    async def _call(self, response_type: type[Response], request: Message) -> Response:
        return await self._retry_until_available(lambda: self._app.client.call(response_type, request))

    async def _retry_until_available(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call until the API server or the broker responds, and report the wait as blocking the attempt.

        Unlike `Waiter.request`, this does not acquire the queue's semaphore, which the caller of `attach` holds.
        """
        return await self._cluster.retry_until_available(call, self._notes.report_blocked)


def _is_intact(claim: Live, uid: str) -> bool:
    return claim["metadata"]["uid"] == uid and not pods.is_deleting(claim)


async def _jobs(cluster: Cluster, selector: str) -> list[Live]:
    listing = cluster.kube.list("Job", cluster.pool.namespace, metadata_only=True, label_selector=selector)
    return [job["metadata"] async for job in listing]


async def collect(cluster: Cluster, cleaner: cleanup.Cleaner) -> None:
    """Periodically delete the workspaces that are no longer needed, until cancelled.

    A workspace's claim is deleted through the podless Job that owns it. The finished Jobs of its steps are deleted too,
    because Kubernetes keeps a claim for as long as a pod refers to it.
    """
    while True:
        by_scope = defaultdict[str, list[Live]](list)
        try:
            for metadata in await _jobs(cluster, pod_workspace.SCOPE):
                by_scope[metadata["labels"][pod_workspace.SCOPE]].append(metadata)
            for scope_id, group in by_scope.items():
                owner = next((item for item in group if item["name"] == pod_workspace.name(scope_id)), None)
                if owner is None or await _has_expired(cluster, cleaner, scope_id, owner):
                    # The REPORTED label shows that the broker no longer needs the outcome of a step's Job.
                    for metadata in (item for item in group if item is owner or attempt.REPORTED in item["labels"]):
                        await cluster.delete_job(metadata, "Background")
        except (KubeError, errors.AnvilError) as error:
            _log.warning("sweep_failed", error=str(error))
        await cluster.clock.sleep(cleanup.SWEEP_S)


async def _has_expired(cluster: Cluster, cleaner: cleanup.Cleaner, scope_id: str, owner: Live) -> bool:
    """Return whether a workspace can be deleted, and keep the labels of the Job that owns its claim up to date.

    A workspace expires when its run completes or is deleted, or `keep_s` after the run fails or is cancelled.
    `scope_id` is the run's job ID in the broker. `owner` is the metadata of the Job that owns the claim.
    """
    labels = owner["labels"]
    now_ms = cluster.clock.wall_ms()
    keep = labels.get(render.KEEP_FAILED, "")
    missing_since = labels.get(render.MISSING_SINCE, "")
    keep_s = int(keep) if keep.isdecimal() else 86_400
    try:
        node = await cleaner.fetch(scope_id)
    except (errors.NotFound, errors.InvalidArgument):
        # STORE_ID identifies the broker's database. Unless that has changed, a missing run was deleted for good.
        if labels.get(attempt.STORE_ID) in (None, (await cleaner.store_labels()).get(attempt.STORE_ID)):
            return True
        # The broker may have started on the wrong volume, in which case the flow can return. Keep the claim for
        # `keep_s` from the time that the run was first missed.
        if missing_since.isdecimal():
            return int(missing_since) + keep_s * 1_000 <= now_ms
        await cluster.patch_job(owner["name"], {render.MISSING_SINCE: str(now_ms)})
        return False
    except errors.PermissionDenied as error:
        _log.warning("job_not_readable", kubernetes_job=owner["name"], error=str(error))
        return False
    if missing_since:
        await cluster.patch_job(owner["name"], {render.MISSING_SINCE: ""})
    if pod_workspace.has_expired(node, keep_s, now_ms):
        return True
    # The label lets a quota error name the claims that only finished runs are keeping.
    kept = "true" if node.finished_at_ms else ""
    if kept != labels.get(render.KEPT, ""):
        await cluster.patch_job(owner["name"], {render.KEPT: kept})
    return False
