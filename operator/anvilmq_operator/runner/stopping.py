"""Makes an attempt wait for earlier pods to stop before it starts, and for its own before it
reports its outcome.
"""

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from anvilmq import Anvil, errors
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner import cluster
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.time_limits import give_up_after
from anvilmq_operator.runner.waiter import Waiter
from anvilmq_operator.runner.watches import Watches
from anvilmq_pods import attempt, dependencies, pod_status, predecessors
from anvilmq_pods.handlers import Handler
from anvilmq_pods.lineage import Lineage
from anvilmq_pods.notes import Notes
from anvilmq_pods.predecessors import Kind, Predecessor

REPORT_AFTER_S: Final = 60.0
"""An attempt reports its outcome this long after its pod's grace period, even if the pod has not
terminated.
"""
_DEFAULT_GRACE_S: Final = 30
_TIMEOUT_MARGIN_S: Final = 2.0


class Stopping:
    """Waits for pods to stop on behalf of one attempt.

    A pod can keep running after its attempt has ended in the broker, for example after a
    cancellation. A predecessor is a label selector for related pods, such as those of the same job
    or group, whose leftovers a new pod must wait for. A pod is lost if it has not terminated
    `lostPodTimeoutSeconds` after it should have.
    """

    def __init__(
        self,
        kubernetes: Cluster,
        watches: Watches,
        cleaner: Cleaner,
        app: Anvil,
        handler: Handler,
        job: Job,
        notes: Notes,
        waiter: Waiter,
    ) -> None:
        self._cluster = kubernetes
        self._watches = watches
        self._cleaner = cleaner
        self._app = app
        self._handler = handler
        self._job = job
        self._notes = notes
        self._waiter = waiter

    async def wait_for_predecessors(self, nodes: Lineage, *, is_first_pod: bool) -> None:
        """Find the predecessors of the job's next pod, and wait until the pods of their ended
        attempts have stopped.
        """
        unsettled = await self._waiter.request(partial(self._find_unsettled, nodes))
        await self.wait_for(
            predecessors.find(self._job, nodes, unsettled, is_first_pod=is_first_pod)
        )

    async def wait_for(self, earlier: tuple[Predecessor, ...]) -> None:
        """Delete the matching Jobs that outlived their attempts, and wait until their pods
        terminate or are lost.
        """
        if not earlier:
            return
        # Only a flow's clean-up (`finally`) step has predecessors of this kind.
        is_cleanup = any(one.kind is Kind.CLEANUP for one in earlier)
        stop = partial(self._cleaner.stop_ended, earlier, self._job.scheduler)
        while True:
            # Attempts with the same predecessors share one call, which returns the pods that are
            # still stopping.
            stopping = await self._waiter.shared_read(earlier, stop)
            if not self.must_wait_for(stopping, is_cleanup=is_cleanup):
                return
            await self._waiter.pause(cluster.RETRY_S)

    async def halt(self, job_name: str, annotations: Mapping[str, str]) -> bool:
        """Make Kubernetes stop a Job's pods and start no others, and add annotations that record
        why.

        Returns False if the API server refuses the change.
        """
        change = partial(
            self._cluster.patch_job, job_name, {}, annotations, spec={"parallelism": 0}
        )
        return await self._waiter.unless_refused(change)

    async def end(self, job_name: str, error: HandlerFailed | None) -> None:
        """Wait for a limited time until a Job's pods have terminated.

        If the attempt has failed, first stop the pods and save `error` on the Job, so that a runner
        that adopts the Job reports the same error.
        """
        async with give_up_after(self._cluster.clock, self._max_wait_s()):
            is_halted = error is not None and await self.halt(
                job_name, attempts.runner_failure_record(error)
            )
            while True:
                listed = await self._waiter.request(
                    lambda: self._cluster.pods(f"{attempt.JOB_NAME}={job_name}")
                )
                # Unless the Job was halted, only a pod that is being deleted is sure to stop.
                stopping = [pod for pod in listed if is_halted or pods.is_deleting(pod)]
                if not self.must_wait_for(stopping):
                    return
                await self._waiter.pause(cluster.RETRY_S)

    def must_wait_for(self, stopping: Sequence[Live], *, is_cleanup: bool = False) -> bool:
        """Return whether one of the pods may still be running, and if so, report that it blocks the
        attempt.

        A lost pod only causes a warning. `is_cleanup` means that the waiting job is a flow's
        clean-up step. Such a step reports CleanupDeferred, which restarts the flow's time limit for
        clean-up, so that waiting does not use it up. If the wait might never end, the step reports
        PodTerminating instead, so that the limit can still expire.
        """
        timeout_s = self._handler.lost_pod_timeout_seconds
        now_ms = self._cluster.clock.wall_ms()
        for pod in stopping:
            subject = f"pod {pod['metadata']['name']} on node {pod['spec'].get('nodeName', 'none')}"
            if attempts.may_be_running(pod, timeout_s, now_ms):
                is_bounded = _is_wait_bounded(pod, timeout_s, now_ms)
                reason = "CleanupDeferred" if is_cleanup and is_bounded else "PodTerminating"
                self._notes.report_blocked(
                    reason, f"waiting for {subject} to terminate{_orphan_remedy(pod)}"
                )
                return True
            if not pod_status.is_finished(pod):
                self._notes.warn(f"{subject} did not terminate in time, so it is considered lost")
        return False

    def _max_wait_s(self) -> float:
        """Return how long to wait for the pod to terminate before reporting: its grace period plus
        a margin.
        """
        grace_s = (self._handler.pod or {}).get("spec", {}).get("terminationGracePeriodSeconds")
        wait_s = REPORT_AFTER_S + (grace_s if isinstance(grace_s, int) else _DEFAULT_GRACE_S)
        if self._job.deadline is None:
            return wait_s
        # Report before the attempt times out, or the broker would record a timeout instead of the
        # real outcome. Reporting early is safe, because a retry waits for this pod before it starts
        # its own.
        left_s = self._job.deadline.timestamp() - self._cluster.clock.wall_ms() / 1_000
        return min(wait_s, left_s - _TIMEOUT_MARGIN_S)

    async def _find_unsettled(self, nodes: Lineage) -> set[str] | None:
        """Return the IDs of this job's dependencies that may still have a pod, or None if unknown.

        `nodes` is the path from the flow's root down to this job.
        """
        if not self._job.flow_id:
            return set()
        unsettled = await dependencies.find_unsettled(
            self._app, self._cluster.shared.read, nodes, self._waiter.since
        )
        if unsettled is None:
            return None
        # A job that was deleted from the broker may have been a dependency, and can leave a pod.
        # Look for such jobs among the flow's unfinished pods that no attempt here is following.
        for job_id in self._watches.unfollowed_jobs(self._job.flow_id):
            # Most of these jobs still exist, and are followed by other runner replicas. Accept a
            # cached result of any age, so that parallel steps do not all repeat the same request.
            read = partial(self._is_removed, job_id)
            if await self._cluster.shared.read(("removed", job_id), read, since=-math.inf):
                unsettled.add(job_id)
        return unsettled

    async def _is_removed(self, job_id: str) -> bool:
        """Return whether the broker says that a job does not exist. One that cannot be looked up
        may still exist.
        """
        try:
            await self._cleaner.fetch(job_id)
        except errors.NotFound:
            return True
        except errors.InvalidArgument, errors.PermissionDenied:
            return False
        return False


def _is_wait_bounded(pod: Live, lost_timeout_s: int, now_ms: int) -> bool:
    """Return whether a pod is being deleted and is not overdue, so the wait for it should end.

    A pod that is being deleted either stops, or is considered lost `lost_timeout_s` after its grace
    period. A timeout of 0 means that no pod is ever considered lost, so the wait could last
    forever. In that case, return False once the pod is 1 second past its grace period.
    """
    max_overdue_s = lost_timeout_s or 1
    return pods.is_deleting(pod) and attempts.may_be_running(pod, max_overdue_s, now_ms)


def _orphan_remedy(pod: Live) -> str:
    """Return the end of a message about a pod whose Job was deleted with `--cascade=orphan`, or an
    empty string.
    """
    metadata = pod["metadata"]
    if metadata.get("ownerReferences") or pods.is_deleting(pod):
        return ""
    # The runner stops a pod through its Job, and has no permission to delete pods.
    command = f"kubectl delete pod {metadata['name']} -n {metadata['namespace']}"
    return f"; it has no Job, so the runner cannot stop it; to stop it, run: {command}"
