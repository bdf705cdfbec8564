"""The runner's access to the Jobs and pods in its namespace."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Any, Final

import structlog

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.clients import observe
from anvilmq_operator.clients.kube import BULK_LANE, Kube, api_path
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner.deletions import Deletions
from anvilmq_operator.runner.shared_reads import SharedReads
from anvilmq_operator.runner.time_limits import give_up_after
from anvilmq_pods import attempt
from anvilmq_pods.handlers import MANAGED_POOL, POOL_LABEL, HandlerOwner, Pool

RETRY_S: Final = 2.0
POOL_INTERVAL_S: Final = 0.25
"""The shortest time between two reads of the managed pool. Attempts that wait for one share their
next reads too.
"""
_JOBS_PER_LOAD_STEP: Final = 120
_WATCH_S: Final = 300
_STREAM_IDLE_S: Final = _WATCH_S + 10
"""Detects a connection that has silently died."""
_MAX_WARNING_AGE_S: Final = 60.0
_START_WARNINGS: Final = (
    "type=Warning,reason!=BackoffLimitExceeded,reason!=PodFailurePolicy,reason!=DeadlineExceeded"
)
"""Omits the Event that each failed Job leaves. It explains no slow start, and their number grows
with a loop.
"""
_METADATA_ONLY: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"

_log = structlog.get_logger("anvilmq.runner")


class Cluster:
    """The Kubernetes client and the state that all of a runner's attempts share.

    Attributes:
        cleanup_turns: Limits clean-up to as many pending requests as one queue has, so that neither
            starves the other.
        clock: The runner's only source of time.
        deletions: Corrects every pod that a list or a watch returns.
        handlers: The managed pool's handlers as of the last `read_pool`, by queue and job name.
        followed_jobs: The Jobs that this runner's handlers are following, which a sweep does not
            clean up.
        shared: A brief cache of reads. A method that takes `since` reuses a read that started after
            that time.
        turns: Limits the pending requests of each queue's attempts, so that other queues never wait
            behind all of them.
    """

    def __init__(self, pool: Pool, kube: Kube, clock: Clock) -> None:
        self.clock = clock
        self.pool = pool
        self.kube = kube
        # The runner of the pool that the operator creates (MANAGED_POOL) can take over other pools'
        # queues. So it selects every Job that has the pool label, whichever pool the label names.
        self.own_selector = POOL_LABEL if pool.name == MANAGED_POOL else f"{POOL_LABEL}={pool.name}"
        self.handlers: dict[tuple[str, str], dict[str, Any]] = {}
        self.turns: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(BULK_LANE)
        )
        self.cleanup_turns = asyncio.Semaphore(BULK_LANE)
        self.deletions = Deletions()
        self.followed_jobs: list[str] = []
        self.shared = SharedReads(clock)
        self._uids_with_warnings: set[str] = set()
        self._warnings_due_at = 0.0

    @property
    def load_factor(self) -> int:
        """The factor by which a busy runner lengthens its intervals, to work in larger batches."""
        return 1 + len(self.followed_jobs) // _JOBS_PER_LOAD_STEP

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return self.shared.now()

    async def wait_for(self, event: asyncio.Event, timeout_s: float) -> None:
        """Wait until the event is set or the time has passed, then clear the event."""
        async with give_up_after(self.clock, timeout_s):
            await event.wait()
        event.clear()

    async def retry_until_available[T](
        self, call: Callable[[], Awaitable[T]], on_error: Callable[[str, str], None]
    ) -> T:
        """Repeat a request until the API server or the broker responds. `on_error` receives a
        reason and a message.

        Every Kubernetes error is retried, even a 403, because an API server that is starting
        responds with 403 until it has loaded its RBAC rules.
        """
        while True:
            try:
                return await call()
            except KubeError as error:
                on_error("KubernetesUnavailable", f"waiting for the Kubernetes API: {error}")
            except (errors.Unavailable, errors.DeadlineExceeded, errors.ResourceExhausted) as error:
                on_error("BrokerUnavailable", f"waiting for the broker: {error}")
            await self.clock.sleep(RETRY_S)

    @contextlib.contextmanager
    def following(self, job_name: str) -> Iterator[None]:
        """Keep a Job in `followed_jobs` during the block, so sweeps leave it to its attempt."""
        self.followed_jobs.append(job_name)
        try:
            yield
        finally:
            self.followed_jobs.remove(job_name)

    async def close(self) -> None:
        """Close the connections."""
        await self.kube.close()

    async def find_shared(
        self, kind: str, name: str, since: float | None = None
    ) -> dict[str, Any] | None:
        """Return an object that many attempts need, or None if it is missing. Raises KubeError."""
        return await self.shared.read(
            (kind, name), lambda: self.kube.find(kind, self.pool.namespace, name), since=since
        )

    async def find_job(self, name: str) -> dict[str, Any] | None:
        """Return a Job, or None if it does not exist. Raises KubeError."""
        return await self.kube.find("Job", self.pool.namespace, name)

    async def create_job(self, job: Mapping[str, Any]) -> dict[str, Any]:
        """Create a Job. A cancellation waits for the request, so that the Job cannot appear later.
        Raises KubeError.
        """
        request = asyncio.ensure_future(self.kube.create("Job", job))
        try:
            return await asyncio.shield(request)
        finally:
            await asyncio.gather(request, return_exceptions=True)

    async def delete_job(self, metadata: Mapping[str, Any], cascade: str = "Foreground") -> None:
        """Delete a Job and its pods. Raises KubeError."""
        await self.kube.delete(
            "Job", self.pool.namespace, metadata["name"], metadata["uid"], cascade=cascade
        )

    async def patch_job(
        self,
        name: str,
        labels: Mapping[str, str],
        annotations: Mapping[str, str] | None = None,
        **fields: Any,
    ) -> None:
        """Add labels and other fields to a Job, if it exists. Raises KubeError."""
        metadata = {"labels": labels, **({"annotations": annotations} if annotations else {})}
        try:
            await self.kube.patch(
                "Job", self.pool.namespace, name, {"metadata": metadata, **fields}
            )
        except KubeError as error:
            if not error.is_not_found:
                raise

    async def jobs(self, *selectors: str) -> list[dict[str, Any]]:
        """Return the metadata of attempts' Jobs that match all selectors. Raises KubeError."""
        selector = ",".join((attempt.ATTEMPT, *selectors))
        listing = self.kube.list(
            "Job", self.pool.namespace, metadata_only=True, label_selector=selector
        )
        return [_summary(job) async for job in listing]

    async def completed_jobs(self) -> list[dict[str, Any]]:
        """Return the metadata of the pool's complete but unreported Jobs. Raises KubeError."""
        selector = f"{self.own_selector},{attempt.ATTEMPT},!{attempt.REPORTED}"
        listing = self.kube.list(
            "Job",
            self.pool.namespace,
            label_selector=selector,
            field_selector="status.successful=1",
        )
        return [_summary(job) async for job in listing if attempts.is_complete(job)]

    async def find_pod(self, name: str) -> dict[str, Any] | None:
        """Return a pod, or None. Unlike a list by label, this reads one key from etcd. Raises
        KubeError.
        """
        # The runner's role permits listing pods, but not getting them.
        listing = self.kube.list("Pod", self.pool.namespace, field_selector=f"metadata.name={name}")
        return next(iter([pod async for pod in listing]), None)

    async def pods(self, selector: str) -> list[dict[str, Any]]:
        """Return the pods that match a label selector, oldest first. Raises KubeError."""
        listing = self._list_pods(selector)
        return sorted(
            [pod async for pod in listing], key=lambda pod: pod["metadata"]["creationTimestamp"]
        )

    def failed_pods(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the pool's pods that have failed. Raises KubeError."""
        return self._list_pods(self.own_selector, fields="status.phase=Failed")

    async def _list_pods(
        self, selector: str, fields: str | None = None
    ) -> AsyncIterator[dict[str, Any]]:
        async for pod in self.kube.list(
            "Pod", self.pool.namespace, label_selector=selector, field_selector=fields
        ):
            self.deletions.correct(pod)
            yield pod

    async def last_warning(self, subject: Live, since: float) -> str:
        """Return the message of the object's latest Event if that is a warning, or else an empty
        string.

        One shared list shows which objects have warnings, so that only their Events need a request
        of their own.
        """

        async def read() -> None:
            """Refresh the UIDs of the objects with warnings, unless that was done too recently."""
            # Listing Events can be slow, so it is rate-limited. Kubernetes has no index or cache
            # for them, and a flow with a long loop creates tens of thousands.
            started_at = self.now()
            if started_at >= self._warnings_due_at:
                listing = self.kube.list(
                    "Event", self.pool.namespace, field_selector=_START_WARNINGS
                )
                try:
                    self._uids_with_warnings = {
                        event["involvedObject"].get("uid", "") async for event in listing
                    }
                except KubeError as error:
                    _log.warning("events_not_read", error=str(error))
                # Wait 20 times as long as this request took, so that listing takes about 5% of the
                # runner's time.
                duration_s = self.now() - started_at
                self._warnings_due_at = started_at + min(duration_s * 20, _MAX_WARNING_AGE_S)

        await self.shared.read("warnings", read, since=since)
        if subject["metadata"]["uid"] in self._uids_with_warnings:
            return await observe.last_warning(self.kube, subject)
        return ""

    async def evictions(self, pod: Live) -> list[Live]:
        """Return the Events in which the kubelet reports that it has evicted a pod."""
        selector = f"involvedObject.uid={pod['metadata']['uid']},reason=Evicted"
        listing = self.kube.list("Event", self.pool.namespace, field_selector=selector)
        return [event async for event in listing]

    async def read_pool(self) -> None:
        """Bring `handlers` up to date. Raises KubeError."""

        async def read() -> None:
            live = await self.kube.find(model.WORKER_POOL, self.pool.namespace, self.pool.name)
            handlers = live["spec"].get("handlers", ()) if live else ()
            self.handlers = {
                (queue, item["name"]): item for item in handlers for queue in item.get("queues", ())
            }

        await self.shared.read("pool", read, interval_s=POOL_INTERVAL_S * self.load_factor)

    async def live_owner(
        self, owner: HandlerOwner, since: float | None = None
    ) -> HandlerOwner | None:
        """Return the resource with the owner's name, if it exists and the pool knows its UID.
        Raises KubeError.
        """
        live = await self.find_shared(owner.kind, owner.name, since)
        if live is None or "deletionTimestamp" in live["metadata"]:
            return None
        uid = live["metadata"]["uid"]
        is_known = uid == owner.uid or any(
            item.get("owner", {}).get("uid") == uid for item in self.handlers.values()
        )
        return HandlerOwner(owner.kind, owner.name, uid) if is_known else None

    def read_log(
        self, pod: str, query: Mapping[str, str]
    ) -> contextlib.AbstractAsyncContextManager[Any]:
        """Open a container's log. Raises aiohttp.ClientError or TimeoutError."""
        pod_path = api_path("Pod", self.pool.namespace, pod)
        return self.kube.stream(f"{pod_path}/log", query, "*/*", _STREAM_IDLE_S)

    def watch(
        self, kind: str, selectors: Mapping[str, str]
    ) -> contextlib.AbstractAsyncContextManager[Any]:
        """Open a watch, which starts with an event for each object. Raises aiohttp.ClientError or
        TimeoutError.
        """
        accept = _METADATA_ONLY if kind == model.WORKER_POOL else "application/json"
        # Version 0 accepts the API server's cache as it is. On an old etcd, a quiet kind's cache
        # never counts as fresh.
        query = {
            "watch": "true",
            "resourceVersion": "0",
            "timeoutSeconds": str(_WATCH_S),
            **selectors,
        }
        return self.kube.stream(api_path(kind, self.pool.namespace), query, accept, _STREAM_IDLE_S)


def _summary(job: Live) -> dict[str, Any]:
    """Return the parts of a Job's metadata that clean-up needs."""
    fields = ("name", "uid", "labels", "creationTimestamp", "deletionTimestamp")
    return {name: job["metadata"].get(name) for name in fields}
