"""Creates and mounts the claim of a workspace, which is a volume that a flow's steps share.

A step does not start if the claim that held an earlier step's files has been lost.
"""

import asyncio
import contextlib
import copy
import weakref
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import msgspec
import structlog
from google.protobuf.message import Message

from anvilmq import Anvil, errors
from anvilmq.outcomes import HandlerFailed
from anvilmq.rpc.paging import all_pages
from anvilmq_manifests.workspaces import describe_sharing
from anvilmq_operator import model
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.render import workspace as render
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.workspace_expiry import keep_failed_s, list_metadata
from anvilmq_pods import attempt, lineage, workspace_records, workspace_scope
from anvilmq_pods import workspace as pod_workspace
from anvilmq_pods.handlers import Handler
from anvilmq_pods.lineage import Lineage
from anvilmq_pods.notes import Notes, parse_progress
from anvilmq_pods.workspace_scope import Scope
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.worker_service_pb2 import (
    AppendJobLogsRequest,
    AppendJobLogsResponse,
    ReportProgressRequest,
    ReportProgressResponse,
)

_CLAIM: Final = "PersistentVolumeClaim"
_LOCKS: Final = weakref.WeakValueDictionary[str, asyncio.Lock]()
"""Makes the steps of a scope that start together wait for the first one to create the claim."""
_CREATION_LOCK: Final = "any scope"
"""The key in `_LOCKS` that lets only one scope create its owner and claim at a time. It is not a
valid ID.
"""

_log = structlog.get_logger("anvilmq.runner")


class NotReady(Exception):
    """The claim cannot be created yet."""


class StepWorkspace:
    """Gives the Jobs of one attempt their claim. Its methods raise KubeError and HandlerFailed.

    A scope is the part of a flow that shares one PersistentVolumeClaim: the whole flow, or a nested
    run with a private workspace. The claim's owner is a Job with the same name that never has a
    pod. Its labels hold the workspace's state, and deleting it deletes the claim.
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
        self,
        job: Live,
        handler: Handler,
        nodes: Lineage,
        since: float | None,
        *,
        is_replacement: bool,
    ) -> None:
        """Find or create the claim, mount it in a Job's manifest, and record its UID in the broker.

        Raises NotReady if the claim cannot be created yet.

        Args:
            nodes: The path from the flow's root down to the step. It is empty outside a flow.
            since: Cached reads from the API server are accepted if they started after this time.
                None bypasses the cache.
            is_replacement: Whether the Job replaces one whose pod was disrupted, and so needs the
                same claim.
        """
        assert handler.workspace is not None
        if not nodes or nodes[0].root.job.job_id != self._flow_id:
            problem = "a pod with a workspace runs only in a flow that its runner can read; run its template"
            raise HandlerFailed(problem, permanent=True)
        previous_claim_uid = self._notes.progress.workspace
        path = handler.workspace.mount_path
        records: list[ReportProgressRequest] = []  # A replaced Job has stored them already.
        if is_replacement and previous_claim_uid:
            claim = await self._require_claim(previous_claim_uid)
        else:
            find_template = partial(self._cluster.find_shared, model.FLOW_TEMPLATE, since=since)
            scope = await self._retry_until_available(
                lambda: workspace_scope.find(find_template, self._app, handler, nodes)
            )
            self._scope_id = scope.id
            # Steps that start together wait for the first one to create the claim.
            async with _LOCKS.setdefault(scope.id, asyncio.Lock()):
                owner, claim = await self._provide(job, scope, path, since)
            keep_s = keep_failed_s(owner["metadata"])
            records = workspace_records.for_step(scope, nodes).requests(
                claim["metadata"]["uid"], keep_s
            )
        self._mount(job, path, claim["spec"]["accessModes"])
        job["metadata"]["labels"] |= {
            pod_workspace.SCOPE: self._scope_id,
            render.CLAIM_UID: claim["metadata"]["uid"],
        }
        for request in records:
            await self._record_in_ancestor(request)
        await self._record_in_step(claim["metadata"]["uid"], nodes[-1].root.job.job_id)

    async def start_problem(self, job: Live, since: float) -> str:
        """Return why a Job's claim is not bound, or an empty string if no problem is known.

        Raises HandlerFailed if the claim is gone. Cached reads are accepted if they started after
        the time `since`.
        """
        uid = job["metadata"]["labels"].get(render.CLAIM_UID)
        if not uid:
            return ""  # The Job has no workspace.
        claim = await self._find(_CLAIM, since)
        if claim is None or not _is_intact(claim, uid):
            claim = await self._require_claim(uid)
        if pods.phase(claim) != "Pending":
            return ""
        warning = await self._cluster.last_warning(claim, since)
        return f"claim {self._name} is not bound: {warning}" if warning else ""

    async def quota_remedy(self, error: KubeError) -> str:
        """Return a clause that names the leftovers of finished runs, if they count toward a quota
        that denied a request.
        """
        names: list[str] = []
        if error.is_over_quota and self._flow_id:
            with contextlib.suppress(KubeError):
                names = sorted(
                    owner["name"]
                    for owner in await list_metadata(self._cluster, f"{render.KEPT}=true")
                )
        if not names and error.is_over_quota and "count/jobs.batch" in error.message:
            command = f"kubectl delete jobs -l {attempt.REPORTED} -n {self._cluster.pool.namespace}"
            return f"; the finished Jobs that podHistory keeps count too; to remove them, run: {command}"
        if not names:
            return ""
        listed = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if names[3:] else "")
        command = f"kubectl delete job {names[0]} -n {self._cluster.pool.namespace}"
        return (
            f"; failed or cancelled runs keep the claims {listed}; to release one, run: {command}"
        )

    def _mount(self, job: Live, path: str, access_modes: Sequence[str]) -> None:
        """Add the claim to a Job's pod template. A template that cannot take it fails the job
        permanently.
        """
        try:
            pod_workspace.mount(
                job["spec"]["template"],
                self._scope_id,
                path,
                is_shared=pod_workspace.SHARED in access_modes,
            )
        except model.Malformed as error:
            raise HandlerFailed(str(error), permanent=True) from None

    async def _record_in_ancestor(self, request: ReportProgressRequest) -> None:
        try:
            await self._call(ReportProgressResponse, request)
        except errors.PermissionDenied as error:
            if request.job_id != self._flow_id:
                raise
            # The root's queue may be one that the token can only read. Without the root's record,
            # the broker cannot refuse a late retry, but its step still fails before a pod starts.
            _log.warning("workspace_not_recorded", flow_id=self._flow_id, error=str(error))

    async def _record_in_step(self, uid: str, step_id: str) -> None:
        """Save the claim's UID as the step's progress, so that later steps can detect a replaced
        claim.
        """
        progress = self._notes.progress
        is_private = self._scope_id != self._flow_id
        progress.workspace = uid
        progress.scope = self._scope_id if is_private else msgspec.UNSET
        self._notes.save()
        text = msgspec.json.encode(progress).decode()
        request = ReportProgressRequest(job_id=step_id, progress_json=text, without_lease=True)
        await self._call(ReportProgressResponse, request)

    async def _require_claim(self, uid: str) -> Live:
        """Return the claim with this UID. Raises HandlerFailed if it was deleted or replaced."""
        claim = await self._find(_CLAIM)
        if claim is None or not _is_intact(claim, uid):
            raise HandlerFailed(
                f"the run's workspace, claim {self._name}, was deleted before the pod started"
            )
        return claim

    async def _provide(
        self, job: Live, scope: Scope, path: str, since: float | None
    ) -> tuple[Live, Live]:
        """Return the owner Job and the claim of a scope, and create them if they are missing.

        The first call checks that no earlier step left its files on a different claim. It then
        labels the owner Job with the claim's UID, so that later calls can skip the check.

        Args:
            job: The manifest of the step's Job, which will mount the claim at `path`.
            since: Cached reads from after this time are tried before a fresh read, if it is set.

        Raises:
            HandlerFailed: A completed step left its files on a claim that is gone.
            NotReady: An earlier claim is still in use or being deleted.
        """
        # Try the cache first, if that is allowed. None forces a fresh read.
        reads: list[float | None] = [None] if since is None else [since, None]
        for read_since in reads:
            owner = await self._find("Job", read_since)
            claim = await self._find(_CLAIM, read_since)
            if claim and owner:
                checked_uid = owner["metadata"]["labels"].get(render.CLAIM_UID)
                if checked_uid == _usable_claim_uid(owner, claim):
                    await self._warn_of_sharing(owner, scope)
                    return owner, claim
        return await self._prepare_claim(job, scope, path, owner, claim)

    async def _prepare_claim(
        self,
        job: Live,
        scope: Scope,
        path: str,
        owner: Live | None,
        claim: Live | None,
    ) -> tuple[Live, Live]:
        """Check that no step's files are on a lost claim, and return the scope's owner Job and
        claim.

        `owner` and `claim` are None if they do not exist, and a missing claim is created. The owner
        is labelled with the claim's UID to show that the check has passed. `job` is the manifest of
        the step's Job, which will mount the claim at `path`. Raises NotReady while an earlier claim
        is in use or being deleted.
        """
        usable_uid = _usable_claim_uid(owner, claim)
        # Two sources show which claim a step used: the broker once the step has completed, and its
        # Job until then. List the Jobs first, so that a step that completes between the two reads
        # appears in at least one.
        scope_jobs = await self._cluster.jobs(f"{pod_workspace.SCOPE}={scope.id}")
        await self._require_no_files_elsewhere(usable_uid)
        own_job_id = job["metadata"]["labels"][attempt.JOB_ID]
        await self._clear_jobs_of_earlier_claims(scope_jobs, usable_uid, own_job_id)
        has_unusable_claim = bool(claim) and not usable_uid
        if has_unusable_claim or (owner and pods.is_deleting(owner)):
            raise NotReady(f"waiting for the deletion of the earlier claim {self._name}")
        if not owner or not claim:
            owner, claim = await self._create_claim(job, scope, path, owner)
        # Record the outermost run that declares the workspace, for `_warn_of_sharing`.
        first_user = scope.declarations[0].node_id if scope.declarations else ""
        labels = {render.CLAIM_UID: claim["metadata"]["uid"], render.FIRST_USER: first_user}
        await self._cluster.patch_job(self._name, labels)
        return owner, claim

    async def _warn_of_sharing(self, owner: Live, scope: Scope) -> None:
        """Warn if a nested run's workspace size is ignored because it shares another run's claim.

        The warning goes to the flow's log. The owner's FIRST_USER label names the run that created
        the claim. Clearing that label afterwards keeps the warning from being repeated.
        `scope.declarations` has the workspace settings of the runs around this step, outermost
        first.
        """
        first_user = owner["metadata"]["labels"].get(render.FIRST_USER)
        asks_for_size = any(declaration.workspace.size for declaration in scope.declarations)
        if not first_user or not asks_for_size:
            return
        outermost = scope.declarations[0]
        if first_user == outermost.node_id:
            return  # This step's own run created the claim.
        # Another step may have given the warning since the owner was read.
        if (current := await self._find("Job")) and current["metadata"]["labels"].get(
            render.FIRST_USER
        ):
            text = describe_sharing(outermost.template["metadata"]["name"])
            line = types.JobLogLine(at_ms=self._cluster.clock.wall_ms(), level="warning", line=text)
            request = AppendJobLogsRequest(job_id=self._flow_id, lines=[line], without_lease=True)
            await self._call(AppendJobLogsResponse, request)
            await self._cluster.patch_job(self._name, {render.FIRST_USER: ""})

    async def _require_no_files_elsewhere(self, uid: str) -> None:
        """Fail the job permanently if a completed step of this scope used a claim other than the
        one with this UID.

        That step's files are lost. `uid` is empty if there is no usable claim. A step's progress
        records the UID of its claim in `workspace`, and its scope in `scope` unless that is the
        whole flow.
        """
        completed = jobs.JobFilter(flow_id=self._flow_id, states=[types.JOB_STATE_COMPLETED])
        request = jobs.ListJobsRequest(
            filter=completed,
            view=types.JOB_VIEW_FULL,
            oldest_first=True,
            page_size=1_000,
            omit_payloads=True,
        )
        lost = []
        async for page in all_pages(request, lambda: self._call(jobs.ListJobsResponse, request)):
            for job in page.jobs:
                progress = parse_progress(job.progress_json)
                used_another_claim = progress.workspace not in (msgspec.UNSET, uid)
                is_in_scope = (progress.scope or self._flow_id) == self._scope_id
                if used_another_claim and is_in_scope:
                    lost.append(job)
        if not lost:
            return
        # Suggest a retry from the earliest step whose files were lost, so that the retry writes
        # them again.
        first = min(lost, key=lambda job: job.started_at_ms)
        nodes = await self._retry_until_available(
            lambda: lineage.fetch(self._app, self._cluster.shared.read, self._flow_id, first.job_id)
        )
        # A step's path omits the flow's root.
        path = ".".join(node.root.job.node_key for node in nodes[1:])
        raise HandlerFailed(
            f"the run's workspace, claim {self._name}, was deleted with the files of step {path}; start a new run, "
            f"or repeat that step with: kubectl anvilmq flow retry {self._flow_id} --from {path} "
            f"-n {self._cluster.pool.namespace}",
            permanent=True,
        )

    async def _clear_jobs_of_earlier_claims(
        self, scope_jobs: Sequence[Live], uid: str, step_id: str
    ) -> None:
        """Delete the Jobs that used a claim other than `uid` and whose outcome has been reported.

        A Job whose outcome has not reached the broker may still be using its claim, so raise
        NotReady for it. An unreported Job of the calling step, `step_id`, is ignored.
        """
        for metadata in (
            item for item in scope_jobs if item["labels"].get(render.CLAIM_UID) != uid
        ):
            if attempt.REPORTED in metadata["labels"]:
                # Kubernetes cannot delete the earlier claim while this Job's pod refers to it.
                await self._cluster.delete_job(metadata, "Background")
            elif metadata["labels"].get(attempt.JOB_ID) != step_id:
                raise NotReady(
                    f"claim {self._name} was deleted, and Job {metadata['name']} may still be using it"
                )

    async def _create_claim(
        self, job: Live, scope: Scope, path: str, owner: Live | None
    ) -> tuple[Live, Live]:
        """Create the claim, and its owner if there is none. Return the owner and the claim.

        The owner counts toward the namespace's quota of Jobs, so a dry run checks that there is
        still room for the step's Job. If the dry run or the claim is refused, the owner is deleted.
        Unused owners could otherwise fill the quota and keep every step from starting.
        """
        _, workspace, template = scope.outermost_with_size
        job = copy.deepcopy(job)  # The caller mounts the claim in the original later.
        self._mount(job, path, [workspace.access_mode])
        # Only one scope does this at a time. If the quota had room for just two more Jobs, two
        # scopes could otherwise each create an owner, both fail the dry run, and repeat that.
        async with _LOCKS.setdefault(_CREATION_LOCK, asyncio.Lock()):
            owner = owner or await self._create(render.owner(job, scope.id, workspace, template))
            try:
                await self._require_admission(job)
                return owner, await self._create(render.claim(scope.id, workspace, owner))
            except NotReady, KubeError:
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
                raise HandlerFailed(
                    f"Kubernetes rejected the workspace: {error.message}", permanent=True
                ) from None
            cause = pods.without_subject(error.message) + await self.quota_remedy(error)
            raise NotReady(f"cannot create {manifest['kind']} {self._name}: {cause}") from None

    async def _call[Response: Message](
        self, response_type: type[Response], request: Message
    ) -> Response:
        return await self._retry_until_available(
            lambda: self._app.client.call(response_type, request)
        )

    async def _retry_until_available[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call until the API server or the broker responds, and report the wait as
        blocking the attempt.

        Unlike `Waiter.request`, this does not acquire the queue's semaphore, which the caller of
        `attach` holds.
        """
        return await self._cluster.retry_until_available(call, self._notes.report_blocked)


def _usable_claim_uid(owner: Live | None, claim: Live | None) -> str:
    """Return a claim's UID, or "" if the claim or the Job that owns it is gone or being deleted."""
    if not owner or not claim:
        return ""
    if pods.is_deleting(owner) or pods.is_deleting(claim):
        return ""
    uid: str = claim["metadata"]["uid"]
    return uid


def _is_intact(claim: Live, uid: str) -> bool:
    return claim["metadata"]["uid"] == uid and not pods.is_deleting(claim)
