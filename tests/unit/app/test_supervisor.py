"""Parts of the supervisor that need no processes; the whole of it is tested with real ones."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest

from anvilmq_broker.app import settings
from anvilmq_broker.app.probes import Probes, Response
from anvilmq_broker.app.settings import Address
from anvilmq_broker.app.supervisor import AddressTaken, Supervisor, reserve_address


def test_a_held_port_is_shared_by_gateways_and_by_no_second_broker() -> None:
    with reserve_address(Address("127.0.0.1", 0)) as held:
        port = held.getsockname()[1]
        assert port
        with socket.socket() as gateway:
            gateway.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            gateway.bind(("127.0.0.1", port))
            gateway.listen()
            with pytest.raises(AddressTaken, match=f"127.0.0.1:{port}"):
                reserve_address(Address("127.0.0.1", port))


def test_a_port_on_which_anything_listens_is_taken() -> None:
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


async def test_pages_are_served_and_everything_else_is_refused() -> None:
    async def page() -> Response:
        return 503, "waiting\n"

    probes = Probes(Address("127.0.0.1", 0), {"/readyz": page})
    port = (await probes.start()).port
    response = await _ask(port, b"GET /readyz?verbose HTTP/1.1\r\nhost: x\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 503 ")
    assert response.endswith(b"\r\n\r\nwaiting\n")
    assert (await _ask(port, b"HEAD /readyz HTTP/1.1\r\n\r\n")).endswith(b"\r\n\r\n")
    assert (await _ask(port, b"GET /other HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 404 ")
    assert (await _ask(port, b"POST /readyz HTTP/1.1\r\n\r\n")).startswith(b"HTTP/1.1 405 ")
    assert (await _ask(port, b"\xff\xfe\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
    assert (await _ask(port, b"x" * 100_000 + b"\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
    await probes.stop()
    await probes.stop()


async def test_pages_on_every_address_are_served_to_ipv4_too() -> None:
    async def page() -> Response:
        return 200, "ready\n"

    probes = Probes(Address("::", 0), {"/readyz": page})
    port = (await probes.start()).port
    assert (await _ask(port, b"GET /readyz HTTP/1.1\r\n\r\n")).endswith(b"\r\n\r\nready\n")
    await probes.stop()


class _SilentChild:
    """A child that has owed a sign of life for so long."""

    def __init__(self, name: str, silent_s: float, *, ready: bool = True) -> None:
        self.name, self.ready, self._silent_s = name, ready, silent_s
        self.serving = ready

    def unresponsive_s(self) -> float:
        return self._silent_s


async def test_a_broker_is_alive_until_a_child_has_owed_a_sign_of_life_for_fifteen_seconds() -> None:
    supervisor = Supervisor(settings.read(["--auth", "none"], {}), [])
    children: dict[str, Any] = {it.name: it for it in (_SilentChild("engine", 15.0), _SilentChild("gateway-0", 0.0))}
    supervisor._children = children
    assert await supervisor._live() == (200, "alive\n")
    children["engine"] = _SilentChild("engine", 15.1)
    assert await supervisor._live() == (503, "no response from engine\n")
    children["engine"] = _SilentChild("engine", 15.1, ready=False)
    assert await supervisor._live() == (200, "alive\n"), "one that still starts was not asked"


@pytest.mark.parametrize(("silent_s", "status"), [(2.0, 200), (2.3, 503)])
async def test_readiness_tolerates_an_engine_that_is_busy_for_two_seconds(silent_s, status):
    supervisor = Supervisor(settings.read(["--auth", "none", "--gateways", "1"], {}), [])
    supervisor._children = {"engine": _SilentChild("engine", silent_s), "gateway-0": _SilentChild("gateway-0", 0.0)}
    assert (await supervisor._readyz())[0] == status
