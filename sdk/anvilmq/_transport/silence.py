"""Detects a stream that will never respond, which keepalive pings cannot do behind a proxy.

A proxy responds to pings itself. It may have lost its own connection to the broker, or hold back
the broker's error for as long as the client's side of the stream is open.

Time alone cannot distinguish such a stream from a slow broker, to which resending would add load.
An overdue stream therefore causes one unary call, the probe, and is replaced only if the broker
responds to the probe alone, or if the probe fails.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from anvilmq import errors
from anvilmq._transport import Transport, method_returning
from anvilmq._transport.clock import Clock, Timer
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

OVERDUE_AFTER_S: Final = 5.0
"""How long a response can take before the probe is sent. Each silent stream doubles it."""
RESET_AFTER_S: Final = 30.0
"""That time returns to normal for a request that is sent this long after a replacement."""
LAST_CHANCE_S: Final = 1.0
"""The shortest time for which the stream can still respond after the probe has succeeded."""
SLOW_LINK_BYTES_PER_S: Final = 64 << 10
PROBE_TIMEOUT_S: Final = 30.0
_PROBE: Final = method_returning(GetServerInfoResponse)


class SilenceWatch:
    """Watches the successive streams of one client. Call its methods on the I/O loop."""

    def __init__(
        self,
        clock: Clock,
        *,
        upload_bytes: Callable[[], int],
        on_silence: Callable[[errors.CallError], None],
    ) -> None:
        """Create a watch that has no stream yet.

        Args:
            upload_bytes: Returns how much may have to be uploaded before the broker can respond.
            on_silence: Must end the stream, and treat the error as the stream's own.
        """
        self._clock = clock
        self._upload_bytes = upload_bytes
        self._on_silence = on_silence
        self._transport: Transport | None = None
        self._waiting_since: float | None = None
        self._overdue_after_s = OVERDUE_AFTER_S
        self._replaced_at = -math.inf
        self._timer: Timer | None = None
        self._check: asyncio.Task[None] | None = None

    def start(self, transport: Transport) -> None:
        """Watch a new stream of this transport."""
        self._transport = transport

    def expect_response(self) -> None:
        """Record that a request which needs a response is being sent."""
        if self._waiting_since is None and self._transport is not None:
            self._waiting_since = self._clock.monotonic()
            # The timer is left running after a response, so a busy stream rarely has to set one.
            if self._timer is None:
                self._timer = self._clock.call_later(OVERDUE_AFTER_S, self._on_timer)

    def responded(self) -> None:
        """Record a response of any kind, which shows that the stream works."""
        self._waiting_since = None
        if self._check is not None:
            self._check.cancel()
            self._check = None

    def stop(self) -> None:
        """Stop watching, because the stream has ended."""
        self.responded()
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        if self._waiting_since is None or self._transport is None:
            return
        if self._waiting_since - self._replaced_at > RESET_AFTER_S:
            self._overdue_after_s = OVERDUE_AFTER_S
        remaining_s = self._waiting_since + self._overdue_after_s - self._clock.monotonic()
        if remaining_s >= 0.001:
            self._timer = self._clock.call_later(remaining_s, self._on_timer)
        else:
            self._check = asyncio.create_task(self._check_stream(self._transport))

    async def _check_stream(self, transport: Transport) -> None:
        """Report the stream as silent, unless a response cancels this task first."""
        try:
            probe_s = await self._probe(transport)
        except errors.CallError as error:
            self._on_silence(error)
            return
        except errors.AnvilError:
            return  # The transport has been closed, which also ends the stream.
        upload_s = self._upload_bytes() / SLOW_LINK_BYTES_PER_S
        await self._clock.sleep(LAST_CHANCE_S + probe_s + upload_s)
        self._overdue_after_s *= 2
        self._replaced_at = self._clock.monotonic()
        self._on_silence(
            errors.Unavailable("the broker responds to other calls, but not on this stream")
        )

    async def _probe(self, transport: Transport) -> float:
        """Wait until the broker responds to a call, and return how long that took."""
        began_at = self._clock.monotonic()
        while True:
            try:
                await transport.unary(_PROBE, GetServerInfoRequest(), timeout_s=PROBE_TIMEOUT_S)
            except errors.DeadlineExceeded, errors.Overloaded:
                await self._clock.sleep(self._overdue_after_s)
            else:
                return self._clock.monotonic() - began_at
