"""Keeps one volume for the workspace of each run."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

import docker

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.outcomes import HandlerFailed
from anvilmq.rpc.paging import all_pages
from anvilmq_local.engine.connection import Engine
from anvilmq_local.engine.ownership import Owner, remove_volume
from anvilmq_local.runner import Workspace
from anvilmq_pods import workspace as pod_workspace
from anvilmq_pods.notes import parse_progress
from anvilmq_pods.workspace_records import Recording
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_SIGNAL, GetFlowRequest
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, JobFilter, ListJobsRequest

STORE_LABEL: Final = "anvilmq.io/local-store"
_KEEP_FAILED: Final = "anvilmq.io/keep-failed-seconds"


class Volume:
    """The volume of one workspace.

    Attributes:
        path: Its directory on the engine's machine.
        groups: The fsGroup of each pod that has mounted it during this command, or None for a pod
            without one.
        preparing: Held while a pod sets the owner of its top directory.
    """

    def __init__(self, name: str, path: str) -> None:
        self.name = name
        self.path = path
        self.groups: set[int | None] = set()
        self.preparing = asyncio.Lock()


class Workspaces:
    """Creates the volumes, and removes each when a cluster would.

    Args:
        store_id: The ID of the broker's database, if that is kept after the command ends. The
            volumes are then kept too, and labelled with this ID. If it is None, they are removed
            when the command ends.
    """

    def __init__(self, engine: Engine, owner: Owner, admin: Admin, store_id: str | None) -> None:
        self._engine = engine
        self._admin = admin
        self._store_id = store_id or owner.id
        self._labels = {STORE_LABEL: self._store_id}
        if not store_id:
            # The owner's labels cause the volumes to be removed when the command ends.
            self._labels |= owner.labels
        self._volumes: dict[str, Volume] = {}
        # By volume, the keep time that it was created with, which a later edit does not change.
        self._keep_failed_s: dict[str, int] = {}
        self._lock = asyncio.Lock()

    async def provide(self, workspace: Workspace) -> Volume:
        """Return the volume of a workspace, creating it on first use, and record its use in the
        broker.

        Raises HandlerFailed if the volume was deleted after a completed step had used it.
        """
        name = f"{pod_workspace.name(workspace.scope_id)}-{self._store_id}"
        async with self._lock:
            if name not in self._volumes:
                try:
                    details = await self._engine.call(self._engine.api.inspect_volume, name)
                except docker.errors.NotFound:
                    details = await self._create(name, workspace)
                self._volumes[name] = Volume(name, details["Mountpoint"])
                self._keep_failed_s[name] = int(details["Labels"][_KEEP_FAILED])
        for request in workspace.recording.requests(name, self._keep_failed_s[name]):
            await self._admin.report_progress(request)
        return self._volumes[name]

    async def _create(self, name: str, workspace: Workspace) -> dict[str, Any]:
        """Create a missing volume, and return the engine's details of it.

        If a completed step has already used a volume of this name, its files are lost, so this
        raises HandlerFailed.
        """
        if writer := await self._find_writer(name, workspace):
            problem = f"the run's workspace was deleted with the files of step {writer.node_key}"
            raise HandlerFailed(
                f"{problem}; start a new run, or retry from that step", permanent=True
            )
        # The clean-up reads these labels to find the owning run, and how long to keep the volume if
        # that run fails.
        labels = {
            pod_workspace.SCOPE: workspace.scope_id,
            _KEEP_FAILED: str(workspace.keep_failed_s),
        }
        details: dict[str, Any] = await self._engine.call(
            self._engine.api.create_volume, name, labels=self._labels | labels
        )
        return details

    async def _find_writer(self, name: str, workspace: Workspace) -> types_pb2.Job | None:
        """Return a completed step that left files on a volume of this name, or None."""
        selection = JobFilter(flow_id=workspace.flow_id, states=[types_pb2.JOB_STATE_COMPLETED])
        request = ListJobsRequest(
            filter=selection, view=types_pb2.JOB_VIEW_FULL, omit_payloads=True
        )
        completed: list[types_pb2.Job] = []
        async for page in all_pages(request, lambda: self._admin.list_jobs(request)):
            completed += page.jobs
        for job in completed:
            if parse_progress(job.progress_json).workspace == name:
                return job
        return await self._find_unrecorded_writer(workspace, completed)

    async def _find_unrecorded_writer(
        self, workspace: Workspace, completed: list[types_pb2.Job]
    ) -> types_pb2.Job | None:
        """Return a completed loop or template that has lost its jobs, and may have used an expired
        volume.

        Before version 0.8, only those jobs recorded their use of a workspace.
        """
        owner = (await self._admin.get_job(_full_job(workspace.scope_id))).job
        if parse_progress(owner.progress_json).workspace:
            return None  # Every use has been recorded.
        recording = workspace.recording
        parents = {parent for job in completed for parent in job.parent_ids}
        expired_before_ms = workspace.started_at_ms - workspace.keep_failed_s * 1_000
        for job in completed:
            is_old_and_empty = job.finished_at_ms <= expired_before_ms and job.job_id not in parents
            is_in_scope = not recording.scope or set(job.parent_ids) & set(recording.job_ids)
            used_another_volume = bool(parse_progress(job.progress_json).workspace)
            is_candidate = job.jobless and is_old_and_empty and is_in_scope
            if is_candidate and not used_another_volume and await self._lost_pods(job, recording):
                return job
        return None

    async def _lost_pods(self, job: types_pb2.Job, recording: Recording) -> bool:
        """Return whether a loop or template has lost all of its jobs, and those may have been
        pods.
        """
        request = GetFlowRequest(job_id=job.job_id, depth=1, max_children=1)
        node = (await self._admin.get_flow(request)).root
        may_run_pods = node.step.template or node.step.queue in recording.handlers
        if node.children or node.step.kind == STEP_KIND_SIGNAL or not may_run_pods:
            return False
        # The payload of a loop is its list of items.
        return (await self._admin.get_job(_full_job(job.job_id))).job.data != b"[]"

    async def remove_expired(self, now_ms: int) -> list[str]:
        """Remove the workspace volumes that have expired, and return the names of those that their
        runs still need.
        """
        listing = await self._engine.call(
            self._engine.api.volumes, filters={"label": f"{STORE_LABEL}={self._store_id}"}
        )
        remaining = []
        for details in listing["Volumes"] or ():
            name = details["Name"]
            async with self._lock:
                if not await self._has_expired(details["Labels"], now_ms):
                    remaining.append(name)
                    continue
                try:
                    await remove_volume(self._engine, name)
                except docker.errors.APIError:
                    # A container that is being removed still uses the volume. Try again later.
                    continue
                self._volumes.pop(name, None)
                self._keep_failed_s.pop(name, None)
        return remaining

    async def _has_expired(self, labels: Mapping[str, str], now_ms: int) -> bool:
        """Return whether a volume's run was deleted, has completed, or failed or was cancelled long
        enough ago.
        """
        try:
            run_id = labels[pod_workspace.SCOPE]
            run = (await self._admin.get_job(GetJobRequest(job_id=run_id))).job
        except errors.NotFound:
            return True
        return pod_workspace.has_expired(run, int(labels[_KEEP_FAILED]), now_ms)


def _full_job(job_id: str) -> GetJobRequest:
    return GetJobRequest(job_id=job_id, view=types_pb2.JOB_VIEW_FULL)
