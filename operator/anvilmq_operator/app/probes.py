"""The /healthz, /readyz and /metrics endpoints."""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from anvilmq_common.probes import ProbeServer, Response
from anvilmq_operator.clock import Clock
from anvilmq_operator.telemetry import Telemetry

LAG_EVERY_S: Final = 1.0
LAG_MS: Final = 5_000
LAG_FOR_MS: Final = 30_000


class Probes:
    """HTTP server for probes and metrics.

    The `why_unready` and `why_unhealthy` callbacks return a failure message, or an empty string if
    the check passes.
    """

    def __init__(
        self,
        address: tuple[str, int],
        telemetry: Telemetry,
        clock: Clock,
        why_unready: Callable[[], str],
        why_unhealthy: Callable[[], str],
    ) -> None:
        self._address = address
        self._telemetry = telemetry
        self._why_unready = why_unready
        self._why_unhealthy = why_unhealthy
        self.lag = Lag(telemetry, clock)
        self._server = ProbeServer(
            {"/healthz": self._healthz, "/readyz": self._readyz, "/metrics": self._metrics}
        )

    async def start(self) -> int:
        """Start listening and return the bound port."""
        host, port = self._address
        return await self._server.start(_host_to_bind(host), port)

    def stop(self) -> None:
        """Stop the server if it is running."""
        self._server.stop()

    async def _healthz(self, _query: str) -> Response:
        return _probe_response(self.lag.why_unhealthy() or self._why_unhealthy())

    async def _readyz(self, _query: str) -> Response:
        return _probe_response(self._why_unready())

    async def _metrics(self, _query: str) -> Response:
        return 200, self._telemetry.text()


class Lag:
    """Monitors event loop lag, so that sustained lag fails the liveness probe."""

    def __init__(self, telemetry: Telemetry, clock: Clock) -> None:
        self._telemetry = telemetry
        self._clock = clock
        self._late_since_ms: float | None = None

    async def run(self) -> None:
        """Measure the lag periodically until cancelled."""
        while True:
            before = self._clock.monotonic_ms()
            await asyncio.sleep(LAG_EVERY_S)
            self.measured(self._clock.monotonic_ms() - before - LAG_EVERY_S * 1_000)

    def measured(self, lag_ms: float) -> None:
        """Record one lag measurement."""
        self._telemetry.event_loop_lag_seconds.set(max(0.0, lag_ms) / 1_000)
        if lag_ms <= LAG_MS:
            self._late_since_ms = None
        elif self._late_since_ms is None:
            self._late_since_ms = self._clock.monotonic_ms() - lag_ms

    def why_unhealthy(self) -> str:
        """Return a failure message if the lag has lasted too long, or an empty string."""
        since = self._late_since_ms
        late = since is not None and self._clock.monotonic_ms() - since >= LAG_FOR_MS
        return "the event loop has been lagging for 30 seconds" if late else ""


def _probe_response(why: str) -> Response:
    return (503, f"{why}\n") if why else (200, "ok\n")


def _host_to_bind(host: str) -> str:
    """Make a wildcard include IPv6 only where that is available."""
    if host not in ("", "::"):
        return host
    return "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104 - the kubelet probes it
