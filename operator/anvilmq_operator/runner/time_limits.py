"""A timeout that follows an injected clock."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from anvilmq_operator.clock import Clock


class TimeLimit:
    """The limit of a `time_limit` block, which has none until `expire_in` is called."""

    def __init__(self, clock: Clock, timeout: asyncio.Timeout) -> None:
        self._clock = clock
        self._timeout = timeout
        self._timer: asyncio.Task[None] | None = None

    def expire_in(self, seconds: float) -> None:
        """Interrupt the block after this time. Only the first call has an effect."""
        if self._timer is None:
            self._timer = asyncio.create_task(self._expire(seconds))

    def cancel(self) -> None:
        """Stop the timer, if it has been started."""
        if self._timer is not None:
            self._timer.cancel()

    async def _expire(self, seconds: float) -> None:
        await self._clock.sleep(max(seconds, 0))
        self._timeout.reschedule(0)  # A deadline in the past interrupts the block at once.


@contextlib.asynccontextmanager
async def time_limit(clock: Clock) -> AsyncIterator[TimeLimit]:
    """Yield a TimeLimit with which the caller can set a deadline for the block.

    There is no deadline until `expire_in` is called. Once that time has passed on `clock`, the
    block is cancelled and TimeoutError is raised, as with `asyncio.timeout`.
    """
    async with asyncio.timeout(None) as timeout:
        limit = TimeLimit(clock, timeout)
        try:
            yield limit
        finally:
            limit.cancel()


@contextlib.asynccontextmanager
async def give_up_after(clock: Clock, seconds: float) -> AsyncIterator[None]:
    """Leave the block without an error once this time has passed on `clock`."""
    with contextlib.suppress(TimeoutError):
        async with time_limit(clock) as limit:
            limit.expire_in(seconds)
            yield
