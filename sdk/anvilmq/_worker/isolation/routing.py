"""Decides which jobs run in child processes."""

from collections.abc import Iterable
from typing import Any, cast

from anvilmq._producer.protocols import RunnableJob
from anvilmq._worker.pools import Slots
from anvilmq.jobs import Isolation, JobDef, Registry


class IsolatedJob:
    """Wraps a job definition whose handler runs in a child process.

    The worker treats it as a sync handler, because a thread waits for the child during each
    attempt.
    """

    is_async = False

    def __init__(self, definition: JobDef[Any, Any]) -> None:
        self._definition = definition

    def __getattr__(self, name: str) -> Any:
        return getattr(self._definition, name)


class Router:
    """Looks up job definitions. A job's own isolation setting overrides the worker's `default`."""

    def __init__(self, registry: Registry, default: Isolation) -> None:
        self._registry = registry
        self._default = default

    def find(self, queue: str, name: str) -> RunnableJob | None:
        job = self._registry.find(queue, name)
        return (
            cast("RunnableJob", IsolatedJob(job))
            if job is not None and self._is_isolated(job)
            else job
        )

    def initial_processes(self, pools: Iterable[Slots]) -> int:
        """Return the number of child processes to start in advance.

        A pool needs one per concurrency slot if all of its jobs are isolated, and just one if only
        some are.
        """
        total = 0
        for pool in pools:
            isolated = [
                self._is_isolated(job) for job in self._registry if job.queue in pool.queues
            ]
            if any(isolated):
                total += pool.slots if all(isolated) else 1
        return total

    def _is_isolated(self, job: JobDef[Any, Any]) -> bool:
        return (job.isolation or self._default) == "process"
