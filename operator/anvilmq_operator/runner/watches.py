"""Follows the Jobs of running attempts, and their pods, with one watch for each kind."""

import asyncio
import contextlib
import itertools
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import aiohttp
import msgspec
import structlog

from anvilmq_common.tasks import essential
from anvilmq_operator import model
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.pods import Live, is_deleting, phase
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner import cluster
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.failures import Failures
from anvilmq_pods import attempt, pod_status
from anvilmq_pods.handlers import MANAGED_POOL

CHECK_S: Final = 30.0
"""How often a watch is compared with a list, in case it has silently stopped."""
_UNFINISHED: Final = "status.phase!=Succeeded,status.phase!=Failed"

_log = structlog.get_logger("anvilmq.runner")


class JobView:
    """The last known state of one Job and its pods, which can lag behind the API server.

    Attributes:
        changed: Set when the state changes or comes into doubt.
        early_success: A pod that was seen being deleted just after its success, if any.
        is_doubtful: Whether the state may be incomplete, so that only a fresh read will do.
        updates: How many changes of each kind a watch has reported.
    """

    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self.early_success: Live | None = None
        self.is_doubtful = False
        self.updates = {"Job": 0, "Pod": 0}
        self._objects: dict[str, dict[str, Live]] = {"Job": {}, "Pod": {}}
        self._seen_disruption = ""
        self._has_seen_success = False

    @property
    def job(self) -> Live | None:
        """The Job, if it has been seen."""
        return next(iter(self._objects["Job"].values()), None)

    @property
    def pods(self) -> list[Live]:
        """The pods, oldest first."""
        return sorted(
            self._objects["Pod"].values(), key=lambda pod: pod["metadata"]["creationTimestamp"]
        )

    @property
    def disruption(self) -> str:
        """Describes an interruption that the watch saw, or is "" if it also saw a pod succeed."""
        return "" if self._has_seen_success else self._seen_disruption

    def note_pod(self, pod: Live) -> None:
        """Remember how a pod ended, because it can be gone before the next read."""
        self._note_early_success(pod)
        disruption = attempts.disruption(job={}, job_pods=[pod])
        # Such a state alone proves nothing: the pod may have finished in the same second, just
        # before its deletion.
        is_finished_and_deleted = pod_status.is_finished(pod) and is_deleting(pod)
        if disruption and not is_finished_and_deleted:
            self._seen_disruption = disruption
        elif not disruption and phase(pod) == "Succeeded":
            self._has_seen_success = True

    def _note_early_success(self, pod: Live) -> None:
        if attempts.succeeded_before_deletion(pod):
            self.early_success = pod

    def start(self, created: Live | None) -> None:
        """Record the response to the Job's creation. None means that it existed, so the view has
        missed its past.
        """
        if created is None:
            self.is_doubtful = True
        else:
            # The watch can be faster.
            self._objects["Job"].setdefault(created["metadata"]["name"], created)

    def replace(self, job: Live | None, pods: Sequence[Live]) -> None:
        """Replace the state with a fresh read. The caller must clear `changed` before that read."""
        self._objects["Job"] = {job["metadata"]["name"]: job} if job else {}
        self._objects["Pod"] = {pod["metadata"]["name"]: pod for pod in pods}
        for pod in pods:
            self._note_early_success(pod)
        # If a watch event arrived during the read, the lines above may have overwritten newer
        # state. Another read is then needed.
        self.is_doubtful = self.changed.is_set()

    def update(self, kind: str, live: Live) -> None:
        """Record an object from a watch, which repeats every object when it reconnects."""
        metadata = live["metadata"]
        known = self._objects[kind].get(metadata["name"])
        if known is None or known["metadata"]["resourceVersion"] != metadata["resourceVersion"]:
            self._objects[kind][metadata["name"]] = live
            self.updates[kind] += 1
            self.changed.set()

    def invalidate(self) -> None:
        """Make the attempt read the state again."""
        self.is_doubtful = True
        self.changed.set()

    def versions(self, kind: str) -> set[str]:
        """Return the resource version of the Job, or those of the pods that have not finished."""
        objects = self._objects[kind].values()
        return {
            live["metadata"]["resourceVersion"]
            for live in objects
            if not pod_status.is_finished(live)
        }


class Watches:
    """Keeps a view of each Job that an attempt follows.

    Attributes:
        pool_changed: Set when the managed pool may have changed.
    """

    def __init__(self, kubernetes: Cluster, failures: Failures) -> None:
        self.pool_changed = asyncio.Event()
        self._cluster = kubernetes
        self._views: defaultdict[str, list[JobView]] = defaultdict(list)
        self._failures = failures
        self._unfinished: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)
        """The Job's name and the job's ID for each unfinished pod, by flow ID and pod name."""

    @contextlib.contextmanager
    def view(self, job_name: str) -> Iterator[JobView]:
        """Provide a view of a Job, which need not exist yet."""
        view = JobView()
        self._views[job_name].append(view)
        try:
            yield view
        finally:
            self._views[job_name].remove(view)
            if not self._views[job_name]:
                del self._views[job_name]

    def unfollowed_jobs(self, flow_id: str) -> set[str]:
        """Return the IDs of a flow's jobs with an unfinished pod, but no attempt in this runner."""
        unfinished = self._unfinished.get(flow_id, {}).values()
        return {job_id for job_name, job_id in unfinished if job_name not in self._views}

    async def run(self) -> None:
        """Watch until cancelled."""
        selector = f"{self._cluster.own_selector},{attempt.ATTEMPT}"
        loops = [
            self._follow("Job", f"{selector},!{attempt.REPORTED}"),
            self._follow("Pod", selector),
        ]
        if self._cluster.pool.name == MANAGED_POOL:
            query = {"fieldSelector": f"metadata.name={MANAGED_POOL}"}
            loops.append(self._watch(model.WORKER_POOL, query, lambda _: self.pool_changed.set()))
        async with asyncio.TaskGroup() as tasks:
            watches = [tasks.create_task(loop) for loop in loops]
            with essential(*watches):
                await asyncio.wait(watches)

    async def _follow(self, kind: str, selector: str) -> None:
        """Watch the Jobs or pods that match a selector, and restart the watch if a periodic check
        finds it behind.
        """
        on_event = partial(self._apply, kind)
        reconnected = asyncio.Event()
        while True:
            async with asyncio.TaskGroup() as tasks:
                watch = tasks.create_task(
                    self._watch(kind, {"labelSelector": selector}, on_event, reconnected.set)
                )
                is_current = True
                with essential(watch):
                    while is_current:
                        # Check right after a reconnection too, because a new watch does not report
                        # earlier deletions.
                        await self._cluster.wait_for(reconnected, CHECK_S)
                        is_current = await self._check(kind, selector)
                _log.info("watch_restarted", kind=kind)
                watch.cancel()

    def _apply(self, kind: str, event: dict[str, Any]) -> None:
        """Pass a watch event to the views of its Job. A deletion makes them need a fresh read.

        A pod's event also records the pod's failure, if any, and updates the index of unfinished
        pods. An ERROR event names no Job, so it reaches no view.
        """
        # This is large and never used.
        event["object"].get("metadata", {}).pop("managedFields", None)
        if kind == "Pod" and event["type"] != "ERROR":
            self._cluster.deletions.correct(event["object"])
            self._failures.note(event["object"])
            self._index(event["object"], is_gone=event["type"] == "DELETED")
        for view in self._views.get(_job_name(event["object"]), ()):
            if kind == "Pod":
                view.note_pod(event["object"])
            if event["type"] == "DELETED":
                view.invalidate()
            else:
                view.update(kind, event["object"])

    def _index(self, pod: Live, *, is_gone: bool) -> None:
        """Add a flow's pod to the index of unfinished pods, or remove it once it has finished or is
        gone.

        The index maps a flow ID and a pod name to the Kubernetes Job's name and the broker job's
        ID.
        """
        name = pod["metadata"]["name"]
        labels = pod["metadata"].get("labels", {})
        if (flow_id := labels.get(attempt.FLOW_ID)) is None:
            return
        if not is_gone and not pod_status.is_finished(pod):
            self._unfinished[flow_id][name] = (_job_name(pod), labels.get(attempt.JOB_ID, ""))
            return
        self._unfinished[flow_id].pop(name, None)
        if not self._unfinished[flow_id]:
            del self._unfinished[flow_id]

    async def _check(self, kind: str, selector: str) -> bool:
        """Compare the views with a fresh list, and return False if the watch has missed a change.

        The resource versions are compared. A view that differs from the list is marked as doubtful,
        so that its attempt reads the state again. `kind` is "Job" or "Pod".
        """
        views = (
            (name, view)
            for name, group in self._views.items()
            for view in group
            if not view.is_doubtful
        )
        snapshots = [(name, view, view.updates[kind], view.versions(kind)) for name, view in views]
        if not snapshots:
            return True
        try:
            listed = await self._list_versions(kind, selector)
        except KubeError:
            # A restart of the watch would not help. Make each attempt read for itself, so that it
            # reports the outage.
            for _, view, *_ in snapshots:
                view.invalidate()
            return True
        # Let the watch deliver the events that are in flight, so that they do not count as missed.
        await self._cluster.clock.sleep(cluster.RETRY_S)
        is_current = True
        for name, view, updates, versions in snapshots:
            # A view that has changed since the snapshot cannot be compared with the list.
            has_news = (
                view.is_doubtful or view.updates[kind] != updates or view.versions(kind) != versions
            )
            is_still_followed = name in self._views
            if is_still_followed and not has_news and listed[name] != versions:
                view.invalidate()
                is_current = False
        return is_current

    async def _list_versions(self, kind: str, selector: str) -> defaultdict[str, set[str]]:
        """Return the resource versions of the Jobs or their unfinished pods, by Job name. Raises
        KubeError.
        """
        namespace = self._cluster.pool.namespace
        fields = _UNFINISHED if kind == "Pod" else None
        while True:
            listed = defaultdict[str, set[str]](set)
            try:
                async for live in self._cluster.kube.list(
                    kind,
                    namespace,
                    metadata_only=True,
                    label_selector=selector,
                    field_selector=fields,
                ):
                    listed[_job_name(live)].add(live["metadata"]["resourceVersion"])
            except KubeError as error:
                if not error.is_throttled:
                    raise
                # Retry here, because raising would make every attempt send its own read to a busy
                # API server.
                await self._cluster.clock.sleep(cluster.RETRY_S)
            else:
                return listed

    async def _watch(
        self,
        kind: str,
        query: dict[str, str],
        on_event: Callable[[dict[str, Any]], None],
        on_reconnect: Callable[[], None] = lambda: None,
    ) -> None:
        """Pass each event of a watch to `on_event` until cancelled, reconnecting when it ends."""
        for earlier_tries in itertools.count():
            try:
                async with self._cluster.watch(kind, query) as content:
                    if kind == "Pod":
                        self._unfinished.clear()  # The new watch repeats the pods that still exist.
                    if earlier_tries > 0:
                        on_reconnect()
                    async for line in _lines(content):
                        on_event(msgspec.json.decode(line))
            except (aiohttp.ClientError, TimeoutError, msgspec.DecodeError, ValueError) as error:
                _log.warning(
                    "watch_failed",
                    kind=f"{kind.lower()}s",
                    error=str(error) or type(error).__name__,
                )
            await self._cluster.clock.sleep(cluster.RETRY_S)


def _job_name(live: Live) -> str:
    """Return the name of a Job, or of a pod's Job. The object of an error event has neither."""
    metadata = live.get("metadata") or {}
    return str(metadata.get("labels", {}).get(attempt.JOB_NAME, metadata.get("name", "")))


async def _lines(content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yield lines of any length. An event with a payload annotation can exceed the limit of
    `readline`.
    """
    rest = b""
    async for chunk in content.iter_any():
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            yield line
