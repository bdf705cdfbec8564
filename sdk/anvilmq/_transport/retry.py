"""When a call is made again, and how long before: one rule for adds, bulks, sessions and single calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from anvilmq import errors
from anvilmq._clock import Clock
from anvilmq._transport import Method, Req, Resp, Transport

FIRST_S: Final = 0.2
MOST_S: Final = 20.0
SHARE: Final = 0.5
"""Of the time that a broker has been away, what one pause may add to it."""


def is_transient(error: errors.CallError) -> bool:
    """Another try of something safe to repeat may help: the connection broke, or the broker cannot serve just now.

    INTERNAL and UNKNOWN without a reason are what gRPC makes of a connection that was cut in the middle of a message;
    the broker gives neither. DEADLINE_EXCEEDED is that of one try.
    """
    if isinstance(error, (errors.Unavailable, errors.DeadlineExceeded, errors.Cancelled, errors.Overloaded)):
        return True
    return isinstance(error, (errors.Internal, errors.Unknown)) and not error.reason


def delay_s(away_s: float, chance: float, error: errors.CallError | None = None) -> float:
    """Seconds before the next try. away_s: since the first that failed; chance: in [0, 1).

    Full jitter over half of that time, but over 0.2 s at least and 20 s at most: by the number of failed tries it would
    grow past the time that a broker needs to start again. What the broker asks for in `error` is added.
    """
    asked_s = error.retry_after.total_seconds() if error is not None and error.retry_after else 0.0
    return asked_s + chance * min(MOST_S, max(FIRST_S, SHARE * away_s))


async def pause(seconds: float, clock: Clock, transport: Transport) -> None:
    """Wait before the next try: that long, or only until a broker that could not be reached can be again.

    The jitter is then that of the transport, which tries to connect meanwhile. On the loop of the I/O.
    """
    if seconds <= 0:
        await clock.sleep(seconds)
        return
    back = asyncio.ensure_future(transport.wait_back())
    timer = clock.call_later(seconds, back.cancel)
    try:
        await asyncio.wait([back])
    finally:
        timer.cancel()
        back.cancel()
        # Closed meanwhile: the next try says so.
        await asyncio.gather(back, return_exceptions=True)


async def call_until(
    deadline: float,
    transport: Callable[[], Transport],
    clock: Clock,
    chance: Callable[[], float],
    method: Method[Req, Resp],
    request: Req,
    *,
    try_s: float,
) -> Resp:
    """Call something that is safe to repeat until it is answered or that moment has come; then the last failure.

    try_s: deadline of one try. transport: that of the next try. On the loop of the I/O.
    """
    began_at = clock.monotonic()
    while True:
        left_s = deadline - clock.monotonic()
        try:
            return await transport().unary(method, request, timeout_s=max(0.001, min(try_s, left_s)))
        except errors.CallError as error:
            now = clock.monotonic()
            pause_s = delay_s(now - began_at, chance(), error)
            if not is_transient(error) or now + pause_s >= deadline:
                raise
            await pause(pause_s, clock, transport())
