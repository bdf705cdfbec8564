"""Makes a local pod wait for the terminating pods that it follows, by the rule of a cluster."""

import asyncio
from collections.abc import Coroutine, Mapping
from typing import Any, NamedTuple

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq_local.attempts import Attempt, read_uncached
from anvilmq_local.bundle import Bundle
from anvilmq_manifests.resources import JOB_SCHEDULER
from anvilmq_pods import dependencies, predecessors
from anvilmq_pods.notes import Notes
from anvilmq_pods.predecessors import Kind


class _RunningPod(NamedTuple):
    step: str
    job: Job
    labels: Mapping[str, str]


class RunningPods:
    """The pods of one runner that have not terminated yet."""

    def __init__(self, app: Anvil, bundle: Bundle) -> None:
        self._app = app
        self._bundle = bundle
        self._pods: dict[asyncio.Task[None], _RunningPod] = {}

    async def run(
        self, attempt: Attempt, labels: Mapping[str, str], pod: Coroutine[Any, Any, None]
    ) -> None:
        """Run an attempt's pod. As in a cluster, a timeout ends the attempt while its pod stops."""
        task = asyncio.create_task(pod)
        self._pods[task] = _RunningPod(attempt.path, attempt.job, labels)
        task.add_done_callback(self._pods.pop)
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            task.cancel()
            if attempt.job.cause != "attempt_timeout":
                await task
            raise

    async def wait_for_predecessors(self, attempt: Attempt, notes: Notes) -> None:
        """Wait until no pod that this attempt follows has outlived its own attempt."""
        job = attempt.job
        leftovers = {
            task: pod
            for task, pod in self._pods.items()
            if pod.job.cancelled or pod.job.id == job.id
        }
        if not leftovers:
            return
        unsettled = await dependencies.find_unsettled(self._app, read_uncached, attempt.nodes, None)
        for kind, selector in predecessors.find(job, attempt.nodes, unsettled, is_first_pod=False):
            if kind is Kind.SCHEDULER and self._lets_runs_overlap(job.scheduler or ""):
                continue
            for task, pod in leftovers.items():
                if not task.done() and matches(selector, pod.labels):
                    reason = "CleanupDeferred" if kind is Kind.CLEANUP else "PodTerminating"
                    notes.report_blocked(reason, f"waiting for a pod of {pod.step} to terminate")
                    await asyncio.wait([task])
        notes.clear_blocked()

    def _lets_runs_overlap(self, name: str) -> bool:
        scheduler = self._bundle.find(JOB_SCHEDULER, name)
        policy = None if scheduler is None else scheduler.spec.get("concurrencyPolicy")
        return policy not in ("Forbid", "Replace")


def matches(selector: str, labels: Mapping[str, str]) -> bool:
    """Evaluate a predecessor's label selector, as the API server would."""
    key, is_set, values = selector.partition(" in ")
    if is_set:  # A predecessor never combines this form with another requirement.
        return labels.get(key) in values.strip("()").split(",")
    return all(_meets(requirement, labels) for requirement in selector.split(","))


def _meets(requirement: str, labels: Mapping[str, str]) -> bool:
    if "!=" in requirement:
        key, value = requirement.split("!=")
        return labels.get(key) != value
    if "=" in requirement:
        key, value = requirement.split("=")
        return labels.get(key) == value
    return requirement in labels
