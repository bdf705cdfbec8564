"""Explains why an attempt's pod has not started, and applies `startTimeoutSeconds`."""

from collections.abc import Sequence
from typing import Final

from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers.output import with_detail
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.quota_line import held_for
from anvilmq_operator.runner.quota_wait import QuotaWait
from anvilmq_operator.runner.waiter import Waiter
from anvilmq_operator.runner.watches import JobView
from anvilmq_operator.runner.workspaces import StepWorkspace
from anvilmq_pods import memory
from anvilmq_pods.handlers import Handler
from anvilmq_pods.notes import Notes

RECHECK_S: Final = 5.0
"""Some reasons for not starting appear only in Events, which are not watched."""
SLOW_START_S: Final = 30.0
"""A pod that gives no reason for not starting is reported as blocked after this long."""
_DEFAULT_TIMEOUT_S: Final = 300
_KUEUE_QUEUE: Final = "kueue.x-k8s.io/queue-name"


class StartReports:
    """Measures how long a pod has waited to start, and reports the cause as the blocking reason."""

    def __init__(
        self,
        cluster: Cluster,
        workspace: StepWorkspace,
        notes: Notes,
        waiter: Waiter,
        quota: QuotaWait,
        handler: Handler,
    ) -> None:
        self._cluster = cluster
        self._workspace = workspace
        self._notes = notes
        self._waiter = waiter
        self._quota = quota
        timeout_s = handler.start_timeout_seconds
        self._timeout_s = _DEFAULT_TIMEOUT_S if timeout_s is None else timeout_s
        self._is_default_timeout = timeout_s is None or handler.has_default_start_timeout
        self._wait_began_at: float | None = None
        self._started_pod_uid: str | None = None

    def is_waiting(self, job_pods: Sequence[Live]) -> bool:
        """Return whether a Job's latest pod has yet to start.

        A pod that was once seen to have started never counts as waiting again, because a watch that
        lags can deliver an earlier state after a read. `job_pods` are ordered from oldest to
        newest.
        """
        if not job_pods:
            return True
        pod = job_pods[-1]
        if attempts.has_started(pod):
            self._started_pod_uid = pod["metadata"]["uid"]
        return pod["metadata"]["uid"] != self._started_pod_uid and attempts.is_starting(pod)

    def reset(self) -> None:
        """End the current wait."""
        self._wait_began_at = None

    def waited_s(self) -> float:
        """Return the length of the current wait, which starts with the first call."""
        now = self._cluster.now()
        if self._wait_began_at is None:
            self._wait_began_at = now
        return now - self._wait_began_at

    def is_overdue(self) -> bool:
        """Return whether the wait has reached the start timeout. A timeout of 0 means no limit."""
        return 0 < self._timeout_s <= self.waited_s()

    def check_timeout(self, cause: str) -> None:
        """Raise HandlerFailed if the wait is too long."""
        if self.is_overdue():
            raise HandlerFailed(
                with_detail(f"the pod did not start within {self._timeout_s} seconds", cause)
            )

    def recheck_s(self, longest_s: float) -> float:
        """Return the time until the next report, which grows to 5% of the time waited so far.

        It never exceeds `longest_s`, or the start timeout if there is one.
        """
        shortest_s = RECHECK_S * self._cluster.load_factor
        interval_s = max(shortest_s, self.waited_s() / 20)
        if self._timeout_s:
            interval_s = min(interval_s, self._timeout_s)
        return min(interval_s, longest_s)

    async def report(
        self, job: Live, job_pods: Sequence[Live], view: JobView, *, is_overdue: bool
    ) -> None:
        """Report what delays the Job's pod, unless `view`, which a watch keeps current, shows that
        it has started.

        `is_overdue` means that the start timeout had passed before `job_pods` were read. Only then
        is HandlerFailed raised, so that an outdated read cannot fail a pod that started in time.
        """
        pod = job_pods[-1] if job_pods else None
        if pod is None and (queue := _queue_in_kueue(job)):
            self._report_admission(queue, is_overdue=is_overdue)
            return
        cause = await self._find_cause(job, pod)
        # The pod may have started during the requests for the cause.
        if not self.is_waiting(view.pods):
            return
        has_node = pod is not None and bool(pod["spec"].get("nodeName"))
        growth = memory.describe_growth(job["spec"]["template"])
        if cause and growth and not has_node:
            cause += f"; {growth}; if that is too much, lower memoryGrowth.max"
        if cause:
            self._notes.report_blocked("PodNotStarting", f"the pod cannot start yet: {cause}")
        else:
            self._notes.clear_blocked()
        if is_overdue:
            self.check_timeout(cause)

    def _report_admission(self, queue: str, *, is_overdue: bool) -> None:
        """Report a wait for Kueue, which counts only toward a timeout that the user has set."""
        cause = (
            f"Kueue has not admitted the Job from its queue {queue}; "
            f"to see why, run: kubectl describe workloads -n {self._cluster.pool.namespace}"
        )
        self._notes.report_blocked("AwaitingAdmission", cause)
        if self._is_default_timeout:
            self.reset()
        elif is_overdue:
            self.check_timeout(cause)

    async def _find_cause(self, job: Live, pod: Live | None) -> str:
        """Return why a Job's pod has not started, or an empty string. `pod` is None if there is
        none yet.

        The pod's status is checked first. The workspace's claim and the Events cost requests, so
        they are read only after a few seconds of waiting. The claim is also read as soon as the
        status shows a problem.
        """
        # Cached reads are accepted if they started after this time.
        since = self._cluster.now() - RECHECK_S / 2
        waited_s = self.waited_s()
        if pod is not None:
            cause = attempts.start_problem(pod)
        elif held_for(job):
            cause = self._quota.explain(job, "")
        else:
            cause = "the Job is suspended" if job["spec"].get("suspend") else ""
        if cause or waited_s >= RECHECK_S:
            # A problem with the workspace's claim is more specific than the pod's own status.
            cause = (
                await self._waiter.request(lambda: self._workspace.start_problem(job, since))
                or cause
            )
        # Read the Events after RECHECK_S, or at the start timeout if that comes first, so that the
        # timeout's error can name a cause.
        if not cause and waited_s >= min(RECHECK_S, self._timeout_s or RECHECK_S):
            warning = await self._waiter.request(
                lambda: self._cluster.last_warning(pod or job, since)
            )
            cause = pods.without_subject(warning)
            if pod is None:
                cause = self._quota.explain(job, cause)
        if not cause and waited_s >= SLOW_START_S:
            node = pod["spec"].get("nodeName") if pod else None
            cause = (
                f"node {node} has not started its containers"
                if node
                else "Kubernetes has not placed it on a node"
            )
        return cause


def _queue_in_kueue(job: Live) -> str:
    """Return the queue in which a Job waits for admission by Kueue, or an empty string."""
    if not job["spec"].get("suspend") or held_for(job):
        return ""
    return str(job["metadata"]["labels"].get(_KUEUE_QUEUE, ""))
