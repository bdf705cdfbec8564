"""Limits how many messages of unknown size are being transferred at once."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from anvilmq_broker.gateway.overload.usage import Usage

CHECK_MS: Final = 100
SLOW_MS: Final = 400
"""A transfer gives up its slot after others have waited this long, so that a slow client cannot
block them.
"""
SLOW_UNDER_PRESSURE_MS: Final = 2_000

Permit = asyncio.Future[None]
CallLater = Callable[[float, Callable[[], None]], object]


class Slots:
    """A semaphore that serves connections round robin, and revokes the permits of slow clients.

    Attributes:
        waiting: The number of calls that are waiting for a slot.
    """

    def __init__(self, count: int, usage: Usage, call_later: CallLater) -> None:
        self._normal_count = self._count = count
        self._usage = usage
        self._call_later = call_later
        self._holders: set[Permit] = set()
        self._ages_ms: dict[Permit, int] = {}
        self._waiters: dict[str, deque[Permit]] = {}
        self._check_scheduled = False
        self.waiting = 0

    async def acquire(self, source: str) -> Permit:
        """Wait for a free slot. `source` identifies the client connection."""
        permit: Permit = asyncio.get_running_loop().create_future()
        if len(self._holders) < self._count:
            self._holders.add(permit)
            return permit
        self._waiters.setdefault(source, deque()).append(permit)
        self._schedule_check()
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

    @property
    def is_idle(self) -> bool:
        """Whether no call holds a slot, and so none is waiting for one."""
        return not self._holders

    def is_waiting(self, source: str) -> bool:
        """Return whether the connection has a call that is waiting for a slot."""
        return source in self._waiters

    def start_transfer(self, permit: Permit) -> None:
        """Start timing a transfer, so that its permit can be revoked if the client is too slow."""
        self._ages_ms[permit] = 0

    def finish_transfer(self, permit: Permit) -> None:
        """Stop timing a transfer, but keep its slot."""
        self._ages_ms.pop(permit, None)

    def release(self, permit: Permit) -> None:
        """Free a slot. This does nothing if the permit has been released or revoked."""
        self.finish_transfer(permit)
        self._holders.discard(permit)
        while self._waiters and len(self._holders) < self._count:
            self._grant(next(iter(self._waiters)))
        if not self._waiters:
            self._count = self._normal_count

    def _schedule_check(self) -> None:
        if self._waiters and not self._check_scheduled:
            self._check_scheduled = True
            self._call_later(CHECK_MS / 1_000, self._revoke_slow)

    def _revoke_slow(self) -> None:
        """Take the slots away from slow transfers, so that waiting calls can start.

        The slow transfers continue without a slot. Unless memory use is high, each revocation also
        raises the number of slots temporarily. Many idle clients then cannot hold up the others for
        long.
        """
        self._check_scheduled = False
        high = self._usage.memory_is_high
        if high:
            self._count = self._normal_count
        for permit in list(self._ages_ms):
            self._ages_ms[permit] += CHECK_MS
            if self._ages_ms[permit] >= (SLOW_UNDER_PRESSURE_MS if high else SLOW_MS):
                self._count += not high
                self.release(permit)
        self._schedule_check()

    def _grant(self, source: str) -> None:
        queue = self._waiters.pop(source)
        waiter = queue.popleft()
        if queue:
            self._waiters[source] = queue
        if not waiter.cancelled():
            self._holders.add(waiter)
            waiter.set_result(None)
