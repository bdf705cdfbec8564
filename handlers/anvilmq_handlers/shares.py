"""Serves a changing set of queues, each with its own concurrency limit."""

import asyncio
import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from anvilmq._jobs.attempts import Attempt
from anvilmq._worker.pools import Slots
from anvilmq.app import Anvil
from anvilmq.worker import MAX_POOLS, Worker

_CREDIT: Final = 4
"""A queue requests few jobs at a time, so that a burst in several queues cannot overshoot the total
by much.
"""


class _Share(Slots):
    """The slots of one queue. Its first job starts even if the process has no room for others."""

    has_room: Callable[[], bool]
    wake: Callable[[], None]

    def missing_credit(self, round_trip_s: float) -> int:
        if self.open_credit:
            return 0
        return min(
            super().missing_credit(round_trip_s),
            _CREDIT if self.has_room() else int(not self.running),
        )

    def offer(self, attempts: Sequence[Attempt]) -> Sequence[Attempt]:
        self.wake()
        return super().offer(attempts)


class _ShareWorker(Worker):
    """One session, which serves up to MAX_POOLS queues."""

    shares: list[_Share]

    def wake(self) -> None:
        if self.runtime is not None:
            self.runtime.session.wake()

    def _create_slots(self) -> Sequence[Slots]:
        return list(self.shares)


class SharedWorker:
    """Acts as one worker, and opens as many sessions as its queues need.

    Args:
        app: The app whose registry resolves the handlers.
        concurrency: The maximum number of running jobs in each queue.
        total: While this many jobs are running, only a queue without a running job requests
            another.
        name: The name shown by `anvilmq worker list`.
        http: The address of the health and metrics server.
    """

    def __init__(
        self, app: Anvil, *, concurrency: int, total: int, name: str, http: str | None
    ) -> None:
        self._app = app
        self._concurrency = concurrency
        self._total = total
        self._name = name
        self._http = http
        self._workers: list[_ShareWorker] = []
        self._waits: list[asyncio.Task[None]] = []
        self._numbers = itertools.count(1)
        self._draining = asyncio.Event()

    async def serve(self, queues: Mapping[str, bool]) -> None:
        """Serve exactly these queues. Each value is the queue's `Pool.detached`. Running jobs are
        not affected.
        """
        known = {share.queues[0] for worker in self._workers for share in worker.shares}
        added = [queue for queue in queues if queue not in known]
        for worker in self._workers:
            before = _declared(worker.shares)
            # A removed queue stays, without credit, until its jobs have ended. A session needs at
            # least one queue.
            kept = [share for share in worker.shares if share.queues[0] in queues or share.running]
            worker.shares = self._fill(worker, kept, added) or worker.shares[:1]
            _configure(worker.shares, queues)
            if worker.runtime is not None and _declared(worker.shares) != before:
                worker.runtime.set_pools(list(worker.shares))
        while added and not self._draining.is_set():
            first = self._workers[0].runtime if self._workers else None
            http, observers = (None, [first.metrics]) if first else (self._http, [])
            worker = _ShareWorker(
                self._app, queues=added[:1], name=self._name, http=http, observers=observers
            )
            worker.shares = self._fill(worker, [], added)
            _configure(worker.shares, queues)
            self._workers.append(worker)
            await worker.start()
            self._waits.append(asyncio.create_task(worker.wait()))
            self._waits[-1].add_done_callback(lambda _: self.drain())

    @property
    def ready(self) -> bool:
        """Whether every session is connected and accepting jobs."""
        return all(worker.ready for worker in self._workers)

    def drain(self) -> None:
        """Start a graceful shutdown without waiting for it."""
        if not self._draining.is_set():
            self._draining.set()
            for worker in self._workers:
                worker.drain()

    async def wait(self) -> None:
        """Wait until every session has shut down. Raises AnvilError if one of them failed."""
        await self._draining.wait()
        await asyncio.gather(*self._waits)

    async def stop(self) -> None:
        """Shut down gracefully."""
        self._draining.set()
        await asyncio.gather(*(worker.stop() for worker in self._workers))
        await asyncio.gather(*self._waits, return_exceptions=True)

    def _fill(self, worker: _ShareWorker, shares: list[_Share], added: list[str]) -> list[_Share]:
        """Move as many of the added queues to the shares as one session can serve."""
        while added and len(shares) < MAX_POOLS:
            share = _Share(next(self._numbers), [added.pop(0)], self._concurrency, prefetch=0)
            share.has_room, share.wake = self._has_room, worker.wake
            shares.append(share)
        return shares

    def _has_room(self) -> bool:
        return (
            sum(share.running for worker in self._workers for share in worker.shares) < self._total
        )


def _configure(shares: Sequence[Slots], queues: Mapping[str, bool]) -> None:
    for share in shares:
        share.is_paused = share.queues[0] not in queues
        share.detached = queues.get(share.queues[0], share.detached)


def _declared(shares: Sequence[Slots]) -> list[tuple[int, bool, bool]]:
    return [(share.pool_id, share.is_paused, share.detached) for share in shares]
