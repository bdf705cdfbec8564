"""The requests and pauses of one attempt."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from anvilmq_operator.errors import KubeError
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_pods.notes import Notes


class Waiter:
    """Retries an attempt's requests to the API server and the broker, and decides how fresh their
    results must be.

    Each request takes a turn, which is a place in the semaphore that limits the pending requests of
    its queue. A shared read is a request whose result is cached briefly for other attempts.

    Attributes:
        since: The attempt accepts a shared read that started after this time. None demands a new
            read.
    """

    def __init__(self, cluster: Cluster, queue: str, notes: Notes) -> None:
        self.since: float | None = cluster.now()
        self._cluster = cluster
        self._queue = queue
        self._notes = notes

    def turn(self) -> asyncio.Semaphore:
        """Return the queue's semaphore. Code that holds it must not call `request`, which takes
        another turn.
        """
        return self._cluster.turns[self._queue]

    def require_fresh_reads(self) -> None:
        """From now on, accept no shared read that started before the attempt asked for it."""
        self.since = None

    async def pause(self, seconds: float, until: asyncio.Event | None = None) -> None:
        """Sleep for `seconds`, or until the event is set.

        Later requests do not reuse cached reads, which may be outdated after the pause.
        """
        self.require_fresh_reads()
        if until is not None:
            await self._cluster.wait_for(until, seconds)
        else:
            await self._cluster.clock.sleep(seconds)

    async def request[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Make a call under the queue's semaphore, and repeat it until the API server or the broker
        responds.
        """

        async def in_turn() -> T:
            async with self.turn():
                return await call()

        return await self._cluster.retry_until_available(in_turn, self._on_error)

    async def shared_read[T](self, key: Hashable, call: Callable[[], Awaitable[T]]) -> T:
        """Like `request`, but accept the result of another attempt's call if recent enough."""
        return await self.request(lambda: self._cluster.shared.read(key, call, since=self.since))

    async def unless_refused(self, change: Callable[[], Awaitable[None]]) -> bool:
        """Make an optional change, and return whether it was made.

        If the API server denies it or finds it invalid, warn and return False. Any other error is
        retried.
        """

        async def try_change() -> bool:
            try:
                await change()
            except KubeError as error:
                if not (error.is_denied or error.is_invalid):
                    raise
                self._notes.warn(error.message)
                return False
            return True

        return await self.request(try_change)

    def _on_error(self, reason: str, message: str) -> None:
        """Report an outage as blocking the attempt, and accept no shared read from before it."""
        self.require_fresh_reads()
        self._notes.report_blocked(reason, message)
