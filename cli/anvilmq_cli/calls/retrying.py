"""Retries idempotent requests while the broker is temporarily unavailable."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.rpc.connection import retry

if TYPE_CHECKING:
    from anvilmq.rpc.connection import Clock

RETRY_BUDGET_S: Final = 60.0


class Retrier:
    """Retries transient errors for up to a minute, and calls `note` when an outage begins.

    If the broker has never responded, the address is probably wrong, so the first error is raised
    immediately.
    """

    def __init__(self, clock: Clock, note: Callable[[str], None]) -> None:
        self._clock = clock
        self.note = note
        self._has_responded = False

    async def call[T](self, send: Callable[[], Awaitable[T]], until: float | None = None) -> T:
        """Call `send` until it succeeds, or raise its last error. `until` sets an earlier monotonic
        deadline.
        """
        started_at = self._clock.monotonic()
        deadline = (
            started_at + RETRY_BUDGET_S
            if until is None
            else min(until, started_at + RETRY_BUDGET_S)
        )
        noted = False
        while True:
            try:
                response = await send()
            except errors.CallError as error:
                now = self._clock.monotonic()
                pause_s = retry.delay_s(now - started_at, random.random(), error)
                if not self._should_retry(error) or now + pause_s > deadline:
                    raise
                if not noted:
                    noted = True
                    cause = error.cause if isinstance(error, errors.Unreachable) else error.message
                    self.note(f"the broker is unavailable ({cause}); retrying for up to a minute")
                await self._clock.sleep(pause_s)
            else:
                self._has_responded = True
                return response

    def _should_retry(self, error: errors.CallError) -> bool:
        # Only the broker sets a reason, so an error that has one proves that the address is right.
        return (self._has_responded or bool(error.reason)) and retry.is_transient(error)
