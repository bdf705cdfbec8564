"""The only caller of brokers: one channel each, opened at the first call, through `anvilmq.admin`.

Failures are those of `anvilmq.errors`. Nothing is repeated here.
"""

from __future__ import annotations

import asyncio
import hashlib
import tempfile
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, Protocol, TypeVar

import msgspec

from anvilmq import _settings, errors
from anvilmq._transport import Transport
from anvilmq.admin import Admin
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1 import system_service_pb2

DEADLINE_S: Final = 5.0
T = TypeVar("T")


class Endpoint(msgspec.Struct, frozen=True):
    """Where a broker is, and who we are there. ca: PEM of the only authority to trust; "" = those of the system."""

    address: str
    token: str
    tls: bool = False
    ca: str = ""

    def __repr__(self) -> str:
        return f"Endpoint({self.address!r})"


class Connect(Protocol):
    """Opens the way to a broker, without a call."""

    def __call__(self, endpoint: Endpoint) -> Transport:
        """The transport; closed by the caller."""


Load = Callable[[str], Awaitable[Endpoint | None]]
"""Namespace → its broker's endpoint, None when its Secret is not there (yet)."""


class Brokers:
    """The brokers of all namespaces. `load` is asked for an endpoint when none is known or the known one is refused."""

    def __init__(self, connect: Connect, load: Load, telemetry: Telemetry) -> None:
        self._connect = connect
        self._load = load
        self._telemetry = telemetry
        self._open: dict[str, tuple[Endpoint, Transport]] = {}
        self._opening: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def call(self, namespace: str, method: str, use: Callable[[Admin], Awaitable[T]]) -> T:
        """The answer of one call. method: its name, for the metrics."""
        try:
            answer = await use(await self._admin(namespace))
        except errors.Unauthenticated:
            self._count(method, "unauthenticated")
            # The token was changed behind us: the next call reads it anew.
            await self.forget(namespace)
            raise
        except errors.AnvilError as error:
            self._count(method, type(error).__name__.lower())
            raise
        self._count(method, "ok")
        return answer

    async def accepts(self, namespace: str, token: str) -> bool:
        """Whether the namespace's broker takes that token by now."""
        known = await self._load(namespace)
        if known is None:
            return False
        transport = self._connect(msgspec.structs.replace(known, token=token))
        try:
            await Admin(transport, timeout_s=DEADLINE_S).get_server_info(system_service_pb2.GetServerInfoRequest())
        except errors.AnvilError:
            return False
        finally:
            await transport.close()
        return True

    async def look_again(self, namespace: str) -> None:
        """For a broker that does not answer: TLS or its authority may have changed behind the open channel.

        Such a channel would try for ever, and no error tells it from one whose broker is away.
        """
        known = self._open.get(namespace)
        if known is not None and await self._load(namespace) != known[0]:
            await self.forget(namespace)

    async def forget(self, namespace: str) -> None:
        """Close the channel: the Broker is gone, or its endpoint or token has changed."""
        found = self._open.pop(namespace, None)
        if found is not None:
            await found[1].close()

    async def close(self) -> None:
        """Close every channel."""
        for namespace in list(self._open):
            await self.forget(namespace)

    async def _admin(self, namespace: str) -> Admin:
        async with self._opening[namespace]:
            found = self._open.get(namespace)
            if found is None:
                endpoint = await self._load(namespace)
                if endpoint is None:
                    raise errors.Unavailable("Secret anvilmq-admin does not exist yet", outcome="not_sent")
                found = self._open[namespace] = (endpoint, self._connect(endpoint))
        return Admin(found[1], timeout_s=DEADLINE_S)

    def _count(self, method: str, code: str) -> None:
        self._telemetry.broker_rpc.labels(method, code).inc()


class GrpcConnect:
    """Connect over gRPC. Certificates of brokers are kept in a folder that goes with this."""

    def __init__(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="anvilmq-operator-")

    def __call__(self, endpoint: Endpoint) -> Transport:
        """See Connect."""
        from anvilmq._transport.channel import Channel

        return Channel(
            _settings.Settings(
                address=endpoint.address,
                tls=endpoint.tls,
                token=endpoint.token,
                ca_file=self._ca_file(endpoint.ca) if endpoint.ca else None,
            )
        )

    def close(self) -> None:
        """Remove the folder."""
        self._folder.cleanup()

    def _ca_file(self, ca: str) -> Path:
        path = Path(self._folder.name) / f"{hashlib.sha256(ca.encode()).hexdigest()}.crt"
        if not path.exists():
            path.write_text(ca, encoding="utf-8")
        return path
