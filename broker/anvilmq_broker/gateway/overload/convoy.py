"""Groups concurrent unary calls, so that they share one write to the engine and one commit."""

import asyncio
from functools import partial
from typing import Final

from anvilmq_broker.gateway.overload.slots import CallLater

MAX_CALLS: Final = 32
MAX_WAIT_S: Final = 0.005


class Convoy:
    """Holds calls that have been read while more are being read, and then releases them together.

    The gateway reads only two calls at a time. Without this, the engine would commit each pair
    separately.
    """

    def __init__(self, call_later: CallLater) -> None:
        self._call_later = call_later
        self._held: list[asyncio.Future[None]] = []

    async def join(self, *, is_last: bool) -> None:
        """Wait until the convoy leaves. A call with no others before or behind it does not wait."""
        if is_last and not self._held:
            return
        if not self._held:
            self._call_later(MAX_WAIT_S, partial(self._release, self._held))
        self._held.append(turn := asyncio.get_running_loop().create_future())
        if is_last or len(self._held) >= MAX_CALLS:
            self._release(self._held)
        await turn

    def _release(self, held: list[asyncio.Future[None]]) -> None:
        if held is self._held:
            self._held = []
            for turn in held:
                if not turn.done():
                    turn.set_result(None)
