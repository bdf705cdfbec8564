"""Keeps a WatchEvents call open across lost connections, for the SDK and the CLI."""

from __future__ import annotations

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
"""The backoff stops growing after this long, so that events resume soon after the broker returns."""


async def follow(
    admin: Admin,
    request: WatchEventsRequest,
    clock: Clock,
    *,
    start_timeout_s: float,
    on_disconnect: Callable[[errors.CallError], None],
) -> AsyncGenerator[WatchEventsResponse, None]:
    """Yield responses, and resume from the last cursor after a transient error.

    Args:
        start_timeout_s: How long to retry before the first response. Later outages are retried
            indefinitely.
        on_disconnect: Called once each time a working stream is lost.
    """
    request = copy.copy(request)
    outage_began_at = clock.monotonic()
    deadline = outage_began_at + start_timeout_s
    connected = token_reloaded = False
    while True:
        try:
            async with aclosing(admin.watch_events(request)) as responses:
                async for response in responses:
                    request.cursor, deadline, connected, token_reloaded = (
                        response.cursor,
                        math.inf,
                        True,
                        False,
                    )
                    yield response
            raise errors.Unavailable("the broker closed the event stream")
        except errors.CallError as error:
            if isinstance(error, errors.Unauthenticated) and not token_reloaded:
                # The transport has reloaded the token file, which may contain a rotated token.
                token_reloaded = True
                continue
            now = clock.monotonic()
            if not retry.is_transient(error) or now >= deadline:
                raise
            if connected:
                connected, outage_began_at = False, now
                on_disconnect(error)
            await clock.sleep(
                retry.delay_s(
                    min(now - outage_began_at, _MAX_COUNTED_OUTAGE_S), random.random(), error
                )
            )
