"""Remembers which workers have returned which jobs for lack of a handler (rule 1.7).

Such a release does not count toward `max_starts` while another worker may have the handler. Nothing
here is stored, so every worker gets another try after a restart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.attempts import Settle, Settlement
from anvilmq_broker.engine.leases import Leases

MAX_NAMES: Final = 1_000
"""A worker that has returned this many job names counts as having no handler for any name."""
MAX_WORKERS: Final = 1_000
"""The number of remembered workers above which those that have left are forgotten."""

_lacks_handler: Final = attrgetter("no_handler")


class MissingHandlers:
    """The (queue, job name) pairs that each worker has returned.

    Args:
        serving: Yields the IDs of the workers that serve a queue.
    """

    def __init__(self, leases: Leases, serving: Callable[[str], Iterator[str]]) -> None:
        self._leases = leases
        self._serving = serving
        self._by_worker: dict[str, set[tuple[str, str]]] = {}
        self._review_above = MAX_WORKERS

    def excuse(self, command: Settle) -> Settle:
        """Mark the releases of the jobs that another worker has yet to try."""
        if not any(map(_lacks_handler, command.items)):
            return command
        return replace(command, items=[self._excuse_one(item) for item in command.items])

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
        workers = self._serving(lease.queue)
        return replace(item, is_excused=not all(self._has_tried(worker, job) for worker in workers))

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
