"""Keeps a WatchEvents call open across lost connections, for the SDK and the CLI."""

import copy
import math
import random
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Final

from anvilmq import errors
from anvilmq._transport import retry
from anvilmq._transport.clock import Clock
from anvilmq.admin import Admin
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest, WatchEventsResponse

_MAX_COUNTED_OUTAGE_S: Final = 4.0
"""The backoff stops growing after this long, so that events resume soon after an outage."""


async def follow(
    admin: Admin,
    request: WatchEventsRequest,
    clock: Clock,
    *,
    start_timeout_s: float,
    on_disconnect: Callable[[errors.CallError], None],
) -> AsyncGenerator[WatchEventsResponse]:
    """Yield responses, and resume from the last cursor after a transient error.

    Args:
        start_timeout_s: How long to retry before the first response. Later outages are retried
            indefinitely.
        on_disconnect: Called once each time a working stream is lost.
    """
    request = copy.copy(request)
    outage_began_at = clock.monotonic()
    deadline = outage_began_at + start_timeout_s
    connected = False
    token_reloaded = False
    while True:
        try:
            async with aclosing(admin.watch_events(request)) as responses:
                async for response in responses:
                    request.cursor = response.cursor
                    deadline = math.inf
                    connected = True
                    token_reloaded = False
                    yield response
            raise errors.Unavailable("the broker closed the event stream")
        except errors.CallError as error:
            if isinstance(error, errors.Unauthenticated) and not token_reloaded:
                # The transport reloads the token file after this error. Retry once, because the
                # file may contain a rotated token.
                token_reloaded = True
                continue
            now = clock.monotonic()
            if not retry.is_transient(error) or now >= deadline:
                raise
            if connected:
                connected = False
                outage_began_at = now
                on_disconnect(error)
            # The delay grows with the length of the outage, up to a limit.
            outage_s = min(now - outage_began_at, _MAX_COUNTED_OUTAGE_S)
            jitter = random.random()
            await clock.sleep(retry.delay_s(outage_s, jitter, error))
