"""Calls that are safe to repeat, made again while a broker that was there is away."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

from anvilmq import errors
from anvilmq._transport import retry

if TYPE_CHECKING:
    from anvilmq._clock import Clock

T = TypeVar("T")
LONGEST_S: Final = 60.0


class Patience:
    """Gives a broker a minute to come back; one that never answered gets no second try.

    note: told when it is away.
    """

    def __init__(self, clock: Clock, note: Callable[[str], None], chance: Callable[[], float] = random.random) -> None:
        self._clock = clock
        self.note = note
        self._chance = chance
        self._was_there = False

    async def call(self, make: Callable[[], Awaitable[T]], until: float | None = None) -> T:
        """The answer. `make` starts the call, each time anew.

        until: monotonic seconds after which no further try is made; None = when a minute is over. Raises what the last
        try raised.
        """
        began_at = self._clock.monotonic()
        ends_at = began_at + LONGEST_S if until is None else min(until, began_at + LONGEST_S)
        noted = False
        while True:
            try:
                answer = await make()
            except errors.CallError as error:
                now = self._clock.monotonic()
                pause_s = retry.delay_s(now - began_at, self._chance(), error)
                if not self._may_help(error) or now + pause_s > ends_at:
                    raise
                if not noted:
                    noted = True
                    why = error.cause if isinstance(error, errors.Unreachable) else error.message
                    self.note(f"the broker does not answer ({why}); trying again for a minute")
                await self._clock.sleep(pause_s)
            else:
                self._was_there = True
                return answer

    def _may_help(self, error: errors.CallError) -> bool:
        # An error with a reason comes from the broker itself.
        return (self._was_there or bool(error.reason)) and retry.is_transient(error)
