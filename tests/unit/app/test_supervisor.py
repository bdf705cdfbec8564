"""Supervisor logic that needs no child processes. See tests/e2e/processes for the rest."""

import asyncio
import socket
from typing import Any

import pytest

from anvilmq_broker.app import settings
from anvilmq_broker.app.addresses import AddressTaken, reserve_address
from anvilmq_broker.app.settings import Address
from anvilmq_broker.app.supervisor import Supervisor
from anvilmq_common.probes import ProbeServer, Response


def test_reserved_port_is_shared_with_gateways_but_not_with_a_second_broker() -> None:
    with reserve_address(Address("127.0.0.1", 0)) as held:
        port = held.getsockname()[1]
        assert port
        with socket.socket() as gateway:
            gateway.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            gateway.bind(("127.0.0.1", port))
            gateway.listen()
            with pytest.raises(AddressTaken, match=f"127.0.0.1:{port}"):
                reserve_address(Address("127.0.0.1", port))


def test_port_in_use_cannot_be_reserved() -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        with pytest.raises(AddressTaken):
            reserve_address(Address("127.0.0.1", other.getsockname()[1]))


async def _ask(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    response = await reader.read()
    writer.close()
    await writer.wait_closed()
    return response


async def test_probe_server_serves_known_paths_and_rejects_other_requests() -> None:
    async def page(_query_string) -> Response:
        return 503, "waiting\n"

    probes = ProbeServer({"/readyz": page})
    port = await probes.start("127.0.0.1", 0)
    response = await _ask(port, b"GET /readyz?verbose HTTP/1.1\r\nhost: x\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 503 ")
    assert response.endswith(b"\r\n\r\nwaiting\n")
    assert (await _ask(port, b"HEAD /readyz HTTP/1.1\r\n\r\n")).endswith(b"\r\n\r\n")
    assert (await _ask(port, b"GET /other HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 404 ")
    assert (await _ask(port, b"POST /readyz HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 405 ")
    assert (await _ask(port, b"\xff\xfe\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
    assert (await _ask(port, b"x" * 100_000 + b"\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
    probes.stop()
    probes.stop()


async def test_ipv6_wildcard_address_also_accepts_ipv4() -> None:
    async def page(_query_string) -> Response:
        return 200, "ready\n"

    probes = ProbeServer({"/readyz": page})
    port = await probes.start("::", 0)
    assert (await _ask(port, b"GET /readyz HTTP/1.1\r\n\r\n")).endswith(b"\r\n\r\nready\n")
    probes.stop()


class _SilentChild:
    """A child that has not responded to a heartbeat for `silent_s` seconds."""

    disk_full = False

    def __init__(self, name: str, silent_s: float, *, ready: bool = True) -> None:
        self.name, self.ready, self._silent_s = name, ready, silent_s
        self.serving = ready

    def unresponsive_s(self) -> float:
        return self._silent_s


async def test_liveness_fails_after_fifteen_seconds_without_a_heartbeat() -> None:
    supervisor = Supervisor(settings.read(["--auth", "none"], {}), [])
    children: dict[str, Any] = {
        child.name: child
        for child in (_SilentChild("engine", 15.0), _SilentChild("gateway-0", 0.0))
    }
    supervisor._health._children = children
    assert await supervisor._health._live() == (200, "alive\n")
    children["engine"] = _SilentChild("engine", 15.1)
    assert await supervisor._health._live() == (503, "no response from engine\n")
    children["engine"] = _SilentChild("engine", 15.1, ready=False)
    assert await supervisor._health._live() == (200, "alive\n"), (
        "a child that is still starting is not checked"
    )


@pytest.mark.parametrize(("silent_s", "status"), [(2.0, 200), (2.3, 503)])
async def test_readiness_tolerates_an_engine_that_is_busy_for_two_seconds(silent_s, status):
    supervisor = Supervisor(settings.read(["--auth", "none", "--gateways", "1"], {}), [])
    supervisor._health._children = {
        "engine": _SilentChild("engine", silent_s),
        "gateway-0": _SilentChild("gateway-0", 0.0),
    }
    assert (await supervisor._health._readyz())[0] == status
