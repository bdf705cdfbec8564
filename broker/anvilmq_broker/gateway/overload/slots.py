"""Limits how many messages of unknown size are being transferred at once."""

from __future__ import annotations

import asyncio
from collections import deque

Permit = asyncio.Future[None]


class Slots:
    """A semaphore that favours the connections that have sent the least, and can revoke the permits of slow clients.

    Attributes:
        waiting: The number of calls that are waiting for a slot.
    """

    def __init__(self, count: int) -> None:
        self._normal_count = self._count = count
        self._holders: dict[Permit, str] = {}
        self._ages_ms: dict[Permit, int] = {}
        self._waiters: dict[str, deque[Permit]] = {}
        self._usage: dict[str, int] = {}
        """Bytes transferred by each waiting connection since it began to wait."""
        self.waiting = 0

    async def acquire(self, source: str) -> Permit:
        """Wait for a free slot. `source` identifies the client connection."""
        permit: Permit = asyncio.get_running_loop().create_future()
        if len(self._holders) < self._count:
            self._holders[permit] = source
            return permit
        self._waiters.setdefault(source, deque()).append(permit)
        self._usage.setdefault(source, 0)
        self.waiting += 1
        try:
            await permit
        except asyncio.CancelledError:
            # The slot may have been granted just before the cancellation.
            self.release(permit)
            raise
        finally:
            self.waiting -= 1
        return permit

    def is_waiting(self, source: str) -> bool:
        """Return whether the connection has a call that is waiting for a slot."""
        return source in self._waiters

    def start_transfer(self, permit: Permit) -> None:
        """Start timing a transfer, so that its permit can be revoked if the client is too slow."""
        self._ages_ms[permit] = 0

    def release(self, permit: Permit, size: int = 0) -> None:
        """Free a slot that transferred `size` bytes. This does nothing if the permit has been released or revoked."""
        self._ages_ms.pop(permit, None)
        if (source := self._holders.pop(permit, None)) in self._usage:
            self._usage[source] += size
        while self._waiters and len(self._holders) < self._count:
            self._grant(min(self._waiters, key=self._usage.__getitem__))
        if not self._waiters:
            self._count = self._normal_count

    def revoke_slow(self, elapsed_ms: int, max_age_ms: int, *, may_grow: bool) -> None:
        """Age the transfers by `elapsed_ms` and free the slots of those that are too old. Their calls continue.

        With `may_grow`, each slow transfer adds a temporary slot, so that a crowd of idle clients is cleared quickly.
        """
        if not may_grow:
            self._count = self._normal_count
        for source in self._usage:
            # Forget old traffic, so that a busy connection is not starved.
            self._usage[source] //= 2
        for permit in list(self._ages_ms):
            self._ages_ms[permit] += elapsed_ms
            if self._ages_ms[permit] > max_age_ms:
                self._count += may_grow
                self.release(permit)

    def _grant(self, source: str) -> None:
        # Reinsert the connection at the back, so that ties are broken round robin.
        queue = self._waiters.pop(source)
        waiter = queue.popleft()
        if queue:
            self._waiters[source] = queue
        else:
            del self._usage[source]
        if not waiter.cancelled():
            self._holders[waiter] = source
            waiter.set_result(None)
