"""The retry and backoff policy for all calls to the broker."""

import asyncio
from collections.abc import Callable
from typing import Final

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Method, Transport
from anvilmq._transport.clock import Clock

MIN_WINDOW_S: Final = 0.2
MAX_WINDOW_S: Final = 20.0
UNAVAILABLE_WINDOW_S: Final = 2.0
"""The longest backoff while the broker is away. Unlike a slow broker, it pays nothing for a try."""
OUTAGE_FRACTION: Final = 0.5
"""The longest backoff, as a fraction of how long the broker has been unavailable."""


def is_transient(error: errors.CallError) -> bool:
    """Return whether retrying an idempotent call could succeed.

    INTERNAL and UNKNOWN are transient only if they have no `reason`. The broker always sets one, so
    an error without it comes from gRPC, which reports a connection lost in mid-message this way.
    """
    if isinstance(
        error, (errors.Unavailable, errors.DeadlineExceeded, errors.Cancelled, errors.Overloaded)
    ):
        return True
    return isinstance(error, (errors.Internal, errors.Unknown)) and not error.reason


def delay_s(outage_s: float, jitter: float, error: errors.CallError | None = None) -> float:
    """Return the delay before the next retry, given a random `jitter` in [0, 1).

    The delay is proportional to the length of the outage so far. Exponential backoff would keep
    clients waiting long after a quick broker restart. Any delay that the broker requested is added.
    """
    retry_after_s = (
        error.retry_after.total_seconds() if error is not None and error.retry_after else 0.0
    )
    is_away = isinstance(error, errors.Unreachable | errors.Draining) or (
        error is not None and error.reason == "NOT_READY"
    )
    max_window_s = UNAVAILABLE_WINDOW_S if is_away else MAX_WINDOW_S
    return retry_after_s + jitter * min(max_window_s, max(MIN_WINDOW_S, OUTAGE_FRACTION * outage_s))


async def pause(seconds: float, clock: Clock, transport: Transport) -> None:
    """Sleep before a retry, waking early if the transport reconnects."""
    if seconds <= 0:
        await clock.sleep(seconds)
        return
    reconnected = asyncio.ensure_future(transport.wait_reachable())
    timer = clock.call_later(seconds, reconnected.cancel)
    try:
        await asyncio.wait([reconnected])
    finally:
        timer.cancel()
        reconnected.cancel()
        # If the transport has been closed, the next call reports it.
        await asyncio.gather(reconnected, return_exceptions=True)


async def call_until[Req: Message, Resp: Message](
    deadline: float,
    transport: Transport,
    clock: Clock,
    rng: Callable[[], float],
    method: Method[Req, Resp],
    request: Req,
    *,
    try_s: float,
) -> Resp:
    """Retry an idempotent call until `deadline`, then raise the last error. `try_s` limits each
    request.
    """
    began_at = clock.monotonic()
    while True:
        remaining_s = deadline - clock.monotonic()
        try:
            return await transport.unary(
                method, request, timeout_s=max(0.001, min(try_s, remaining_s))
            )
        except errors.CallError as error:
            now = clock.monotonic()
            pause_s = delay_s(now - began_at, rng(), error)
            if not is_transient(error) or now + pause_s >= deadline:
                raise
            await pause(pause_s, clock, transport)
