"""Serves a worker's `/healthz`, `/readyz` and `/metrics` from the I/O loop, so probes fail if that
loop hangs.
"""

import socket
from collections.abc import Callable, Iterable

from anvilmq import errors
from anvilmq.outbox import Relay
from anvilmq_common.probes import ProbeServer, Response


class HttpServer:
    """A worker's HTTP endpoints. After `start`, `address` contains the port that was bound.

    The liveness probe fails while `problem` returns a non-empty string.
    """

    def __init__(
        self,
        address: str,
        *,
        ready: Callable[[], bool],
        metrics: Callable[[], bytes],
        problem: Callable[[], str] = str,
    ) -> None:
        self._problem = problem
        self.address = address
        self._host, self._port = _split(address)
        self._ready = ready
        self._metrics = metrics
        self._server = ProbeServer(
            {
                "/healthz": self._get_health,
                "/readyz": self._get_readiness,
                "/metrics": self._get_metrics,
            }
        )

    async def start(self) -> None:
        """Start listening, or raise SettingInvalid if the address cannot be bound."""
        try:
            port = await self._server.start(self._host, self._port)
        except OSError as error:
            raise errors.SettingInvalid(
                "http", f"cannot listen on {self.address}: {error.strerror}"
            ) from error
        host = f"[{self._host}]" if ":" in self._host else self._host
        self.address = f"{host}:{port}"

    def stop(self) -> None:
        self._server.stop()

    async def _get_health(self, _query_string: str) -> Response:
        problem = self._problem()
        if problem:
            return 503, f"{problem}\n"
        return 200, "ok\n"

    async def _get_readiness(self, _query_string: str) -> Response:
        if self._ready():
            return 200, "ok\n"
        return 503, "not connected to the broker, or shutting down\n"

    async def _get_metrics(self, _query_string: str) -> Response:
        return 200, self._metrics()


def relay_problem(relays: Iterable[Relay]) -> str:
    """Return why the outbox relays need a restart, or an empty string."""
    if any(relay.has_crashed for relay in relays):
        return "an outbox relay has stopped"
    return ""


def _split(address: str) -> tuple[str, int]:
    host, separator, port = address.rpartition(":")
    if not separator or not port.isdecimal() or int(port) >= 2**16:
        raise errors.SettingInvalid(
            "http", f"must be host:port, such as 0.0.0.0:8081, got {address!r}"
        )
    host = host.strip("[]")
    if host in ("", "::"):
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104 - all interfaces
    return host, int(port)
