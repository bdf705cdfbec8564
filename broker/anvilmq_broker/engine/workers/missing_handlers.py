"""Remembers which workers have returned which jobs for lack of a handler (rule 1.7).

Such a release does not count toward `max_starts` while another worker may have the handler. That
worker may be busy whenever the job is due, while the one without the handler is idle. The job is
therefore handed over as soon as the busy worker has room.

Nothing here is stored, so every worker gets another try after a restart.
"""

from collections.abc import Callable, Container, Iterator
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.messages.attempts import Settle, Settlement
from anvilmq_broker.domain.messages.maintenance import Handover
from anvilmq_broker.engine.workers.leases import Lease, Leases

MAX_NAMES: Final = 1_000
"""A worker that has returned this many job names counts as having no handler for any name."""
MAX_WORKERS: Final = 1_000
"""The number of remembered workers above which those that have left are forgotten."""
MAX_HANDOVERS: Final = 100
"""The number of job names, and of jobs per name, that can wait for a handover. The other jobs come
back after their delay.
"""
_COMMIT_MS: Final = 1_000
"""The time that the store may take to apply a release, whose delay begins only then."""

_lacks_handler: Final = attrgetter("no_handler")


class MissingHandlers:
    """The (queue, job name) pairs that each worker has returned.

    Args:
        serving: Yields the IDs of the workers that serve a queue.
    """

    def __init__(
        self, leases: Leases, clock: Clock, serving: Callable[[str], Iterator[str]]
    ) -> None:
        self._leases = leases
        self._clock = clock
        self._serving = serving
        self._by_worker: dict[str, set[tuple[str, str]]] = {}
        self._review_above = MAX_WORKERS
        self.handovers: dict[tuple[str, str], dict[int, Handover]] = {}
        """The returned jobs that wait for another worker, by (queue, name) and job number."""

    def excuse(self, command: Settle) -> Settle:
        """Mark the releases of the jobs that another worker has yet to try."""
        if not any(map(_lacks_handler, command.items)):
            return command
        return replace(command, items=[self._excuse_one(item) for item in command.items])

    def take_handover(self, worker_id: str, queues: Container[str]) -> tuple[str, Handover] | None:
        """Remove a job that the worker has yet to try, and return it with its queue."""
        for job, returned in self.handovers.items():
            queue, _ = job
            if queue in queues and not self._has_tried(worker_id, job):
                handover = returned.pop(next(iter(returned)))
                if not returned:
                    del self.handovers[job]
                return queue, handover
        return None

    def forget(self, worker_id: str) -> None:
        """Let a worker try every job again, because it may have restarted with other handlers."""
        self._by_worker.pop(worker_id, None)

    def _excuse_one(self, item: Settlement) -> Settlement:
        lease = self._leases.find(item.token)
        if lease is None or not item.no_handler:
            return item
        job = (lease.queue, lease.name)
        if not self._has_tried(lease.worker_id, job):
            self._forget_absent_workers()
            self._by_worker.setdefault(lease.worker_id, set()).add(job)
        if all(self._has_tried(worker_id, job) for worker_id in self._serving(lease.queue)):
            self.handovers.pop(job, None)
            return item
        self._add_handover(job, lease, item.delay_ms)
        return replace(item, is_excused=True)

    def _add_handover(self, job: tuple[str, str], lease: Lease, delay_ms: int) -> None:
        if job not in self.handovers and len(self.handovers) >= MAX_HANDOVERS:
            del self.handovers[next(iter(self.handovers))]
        returned = self.handovers.setdefault(job, {})
        if lease.number in returned or len(returned) < MAX_HANDOVERS:
            due_by_ms = self._clock.wall_ms() + delay_ms + _COMMIT_MS
            returned[lease.number] = Handover(
                lease.number, lease.created_ms, lease.token, due_by_ms
            )

    def _has_tried(self, worker_id: str, job: tuple[str, str]) -> bool:
        returned = self._by_worker.get(worker_id, ())
        return job in returned or len(returned) >= MAX_NAMES

    def _forget_absent_workers(self) -> None:
        # A worker without a session never says that it has left.
        if len(self._by_worker) <= self._review_above:
            return
        queues = {queue for returned in self._by_worker.values() for queue, _ in returned}
        present = {worker_id for queue in queues for worker_id in self._serving(queue)}
        for worker_id in self._by_worker.keys() - present:
            self.forget(worker_id)
        self._review_above = max(MAX_WORKERS, 2 * len(self._by_worker))
