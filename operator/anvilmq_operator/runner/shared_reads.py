"""Lets the attempts that start together share their reads of the API server and the broker."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final, cast

from anvilmq import errors
from anvilmq_operator.clock import Clock
from anvilmq_operator.errors import KubeError

_KEEP_S: Final = 5.0


class _Read:
    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.callers = 0
        self.started_at = -math.inf
        self.outcome: Any = None


class SharedReads:
    """Remembers the latest read for each key, for a few seconds."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reads: dict[Hashable, _Read] = {}
        self._pruned_at = -math.inf

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return self._clock.monotonic_ms() / 1_000

    async def read[T](
        self,
        key: Hashable,
        call: Callable[[], Awaitable[T]],
        *,
        since: float | None = None,
        interval_s: float = 0.0,
    ) -> T:
        """Return the result of the key's latest call if it started after `since`, and otherwise
        make a new call.

        A KubeError or AnvilError is raised to every caller that was already waiting when the call
        started.

        Args:
            key: Identifies the calls that are equivalent.
            call: Reads something. Callers share its result, so they must not change it.
            since: A value of `now`. The default is the present, which makes the result as fresh as
                a call of one's own.
            interval_s: The shortest time between the starts of two calls. Callers that arrive
                during this delay share the next call.
        """
        now = self.now()
        if now > self._pruned_at + 1:
            # At most once per second, forget the old reads that no caller is using.
            self._reads = {
                other_key: other
                for other_key, other in self._reads.items()
                if other.callers or other.started_at > now - _KEEP_S
            }
            self._pruned_at = now
        read = self._reads.setdefault(key, _Read())
        read.callers += 1
        try:
            async with read.lock:
                # Reuse an error only if its call started after this caller arrived, so that a retry
                # makes a new call.
                if since is None or isinstance(read.outcome, Exception):
                    since = now
                is_outdated = read.started_at <= since
                if is_outdated:
                    await self._clock.sleep(max(read.started_at + interval_s - self.now(), 0))
                    started_at = self.now()
                    try:
                        read.outcome = await call()
                    except (KubeError, errors.AnvilError) as error:
                        read.outcome = error
                    read.started_at = started_at
                if isinstance(read.outcome, Exception):
                    raise read.outcome.with_traceback(None)
                return cast("T", read.outcome)
        finally:
            read.callers -= 1
