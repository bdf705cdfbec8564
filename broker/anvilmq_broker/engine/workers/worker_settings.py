"""Applies what worker pools declare for as long as they are connected: rate limits and an interest
in failures.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from anvilmq_broker.domain.commands import QueryResult
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages import workers
from anvilmq_broker.domain.messages.jobs import GetJob, JobFound
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.workers.dispatch import Dispatcher, Pool
from anvilmq_broker.ipc import link
from anvilmq_broker.store.protocol import Setback

MAX_HELD: Final = 1_000
"""Number of failures per queue kept while no worker can receive them. Older ones are dropped."""
MAX_SENT: Final = 100
MAX_SENT_BYTES: Final = 4 << 20
"""Limits on the jobs that one loop iteration reads and sends."""

SetLimits = Callable[[str, tuple[RateLimit, ...]], None]


class WorkerLimits:
    """Tells the store which rate limits the connected workers declare for each queue (rule 4.3)."""

    def __init__(self, dispatcher: Dispatcher, set_limits: SetLimits) -> None:
        self._dispatcher = dispatcher
        self._set_limits = set_limits
        self._by_queue: dict[str, dict[Pool, RateLimit]] = {}

    def open(self, pool: Pool, limit: RateLimit) -> None:
        for queue in pool.queues if limit.max else ():
            self._by_queue.setdefault(queue, {})[pool] = limit
            self._publish(queue)

    def close(self, pool: Pool) -> None:
        for queue in pool.queues:
            if self._by_queue.get(queue, {}).pop(pool, None) is not None:
                self._publish(queue)
                # The queue's other workers may be waiting for this limit.
                self._dispatcher.queued(queue, 0)

    def _publish(self, queue: str) -> None:
        self._set_limits(queue, tuple(dict.fromkeys(self._by_queue[queue].values())))
        if not self._by_queue[queue]:
            del self._by_queue[queue]


class SetbackNotices:
    """Sends each failure or stall that the broker decides to a worker of the queue (rule 1.20)."""

    def __init__(self) -> None:
        self._listeners: dict[str, dict[Pool, int]] = {}
        """By queue, the pools that asked for notices, each with the number of its session."""
        self._held: dict[str, deque[Setback]] = {}

    def open(self, pool: Pool, session: int) -> None:
        for queue in pool.queues:
            self._listeners.setdefault(queue, {})[pool] = session

    def close(self, pool: Pool) -> None:
        for queue in pool.queues:
            if (
                self._listeners.get(queue, {}).pop(pool, None) is not None
                and not self._listeners[queue]
            ):
                del self._listeners[queue]

    def add(self, setback: Setback) -> None:
        """Queue a notice. A stall is only of interest to the workers that are connected now."""
        if setback.failed or setback.queue in self._listeners:
            self._held.setdefault(setback.queue, deque(maxlen=MAX_HELD)).append(setback)

    def is_due(self) -> bool:
        """Return whether `send` has work to do."""
        return bool(self._listeners and self._held) and self._next_recipient() is not None

    def send(self, read: Callable[[GetJob], QueryResult]) -> None:
        """Read and send a limited number of jobs. Call this between batches."""
        size = 0
        for _ in range(MAX_SENT):
            if size >= MAX_SENT_BYTES or (recipient := self._next_recipient()) is None:
                return
            queue, pool = recipient
            setback = self._held[queue].popleft()
            if not self._held[queue]:
                del self._held[queue]
            found = read(GetJob(setback.ref, full=setback.failed))
            # The job may have been deleted or retried in the meantime.
            if isinstance(found, JobFound) and (found.job.state == State.FAILED) == setback.failed:
                # Move the pool to the back, so that the workers take turns.
                session = self._listeners[queue][pool] = self._listeners[queue].pop(pool)
                pool.peer.send(link.encode(0, workers.Setbacks(session, [found.job])))
                size += view.size(found.job)

    def _next_recipient(self) -> tuple[str, Pool] | None:
        for queue in self._held:
            for pool in self._listeners.get(queue, ()):
                # The worker that let the lease expire is paused until it responds again.
                if not (pool.paused or pool.peer.congested):
                    return queue, pool
        return None
