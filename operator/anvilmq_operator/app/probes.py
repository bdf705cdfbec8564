"""The /healthz, /readyz and /metrics endpoints."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from aiohttp import web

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
        self._runner: web.AppRunner | None = None

    async def start(self) -> int:
        """Start listening and return the bound port."""
        app = web.Application()
        app.router.add_get("/healthz", self._healthz)
        app.router.add_get("/readyz", self._readyz)
        app.router.add_get("/metrics", self._metrics)
        self._runner = web.AppRunner(app, access_log=None)
        await self._runner.setup()
        await web.SockSite(self._runner, _listener(*self._address)).start()
        return int(self._runner.addresses[0][1])

    async def stop(self) -> None:
        """Stop the server if it is running."""
        runner, self._runner = self._runner, None
        if runner is not None:
            await runner.cleanup()

    async def _healthz(self, _: web.Request) -> web.Response:
        return _probe_response(self.lag.why_unhealthy() or self._why_unhealthy())

    async def _readyz(self, _: web.Request) -> web.Response:
        return _probe_response(self._why_unready())

    async def _metrics(self, _: web.Request) -> web.Response:
        return web.Response(
            body=self._telemetry.text(), headers={"Content-Type": "text/plain; version=0.0.4"}
        )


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


def _probe_response(why: str) -> web.Response:
    return web.Response(text=f"{why or 'ok'}\n", status=503 if why else 200)


def _listener(host: str, port: int) -> socket.socket:
    if host == "::" and not socket.has_dualstack_ipv6():
        host = ""
    if ":" in host or (not host and socket.has_dualstack_ipv6()):
        # asyncio binds [::] as IPv6-only, but the kubelet probes the pod's IPv4 address.
        return socket.create_server((host, port), family=socket.AF_INET6, dualstack_ipv6=True)
    return socket.create_server((host, port))
