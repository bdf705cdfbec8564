"""gRPC connections to the brokers. Failed calls raise from `anvilmq.errors` and are not retried."""

import asyncio
import hashlib
import tempfile
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
from google.protobuf.message import Message

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.connection import Settings, Transport, create_transport
from anvilmq.rpc.paging import all_pages
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1 import flow_template_service_pb2, system_service_pb2

AUDIT_USER: Final = "anvilmq-operator"
"""The operator's name in a broker's audit log. People can sign in with the token that it uses."""
DEADLINE_S: Final = 5.0
PAGE: Final = 1_000


class Endpoint(msgspec.Struct, frozen=True):
    """Connection details for a broker. `ca` is the PEM to trust, or "" for the system roots."""

    address: str
    token: str
    tls: bool = False
    ca: str = ""
    server_name: str = ""
    """Host name to expect in the certificate, if it is not the host in `address`."""

    def __repr__(self) -> str:
        return f"Endpoint({self.address!r})"


class Connect(Protocol):
    """Factory for broker transports."""

    def __call__(self, endpoint: Endpoint) -> Transport:
        """Return a new transport, which the caller must close."""


Load = Callable[[str], Awaitable[Endpoint | None]]
"""Looks up the broker endpoint for a namespace. Returns None if its Secret does not exist."""


class Brokers:
    """Keeps one lazily opened channel per namespace. A rejected token reloads the endpoint."""

    def __init__(self, connect: Connect, load: Load, telemetry: Telemetry) -> None:
        self._connect = connect
        self._load = load
        self._telemetry = telemetry
        self._open: dict[str, tuple[Endpoint, Transport]] = {}
        self._opening: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def call[Request: Message, T](
        self, namespace: str, method: Callable[[Admin, Request], Awaitable[T]], request: Request
    ) -> T:
        """Make one call to the namespace's broker. `method` is a method of Admin."""
        label = request.DESCRIPTOR.name.removesuffix("Request")
        return await self.run(namespace, label, lambda admin: method(admin, request))

    async def run[T](self, namespace: str, method: str, use: Callable[[Admin], Awaitable[T]]) -> T:
        """Call `use` with the namespace's client and return the result. `method` labels metrics."""
        try:
            response = await use(await self._admin(namespace))
        except errors.Unauthenticated:
            self._count(method, "unauthenticated")
            # The token may have changed. Drop the channel so that the next call reads it again.
            await self.forget(namespace)
            raise
        except errors.AnvilError as error:
            self._count(method, type(error).__name__.lower())
            raise
        self._count(method, "ok")
        return response

    async def template(self, namespace: str, name: str) -> flow_template_service_pb2.FlowTemplate:
        """Return the broker's copy of a template. Raises AnvilError."""
        request = flow_template_service_pb2.GetFlowTemplateRequest(name=name)
        response = await self.call(namespace, Admin.get_flow_template, request)
        return response.template

    async def definitions(
        self, namespace: str, **filters: Any
    ) -> list[system_service_pb2.Definition]:
        """List the owned definitions in the namespace's broker. `filters` are fields of
        ListDefinitionsRequest.
        """
        request = system_service_pb2.ListDefinitionsRequest(page_size=PAGE, **filters)
        fetch = partial(self.call, namespace, Admin.list_definitions, request)
        return [
            definition
            async for page in all_pages(request, fetch)
            for definition in page.definitions
        ]

    async def accepts(self, namespace: str, token: str, replica: str = "") -> bool:
        """Return whether the namespace's broker accepts the token. `replica` is the address of one
        pod to ask.
        """
        known = await self._load(namespace)
        if known is None:
            return False
        if replica:
            known = msgspec.structs.replace(
                known, address=replica, server_name=known.address.rpartition(":")[0]
            )
        transport = self._connect(msgspec.structs.replace(known, token=token))
        try:
            await Admin(transport, timeout_s=DEADLINE_S).get_server_info(
                system_service_pb2.GetServerInfoRequest()
            )
        except errors.AnvilError:
            return False
        finally:
            await transport.close()
        return True

    async def refresh_endpoint(self, namespace: str) -> None:
        """Drop the channel if the endpoint has changed.

        A channel with outdated TLS settings retries forever, and its errors look the same as a
        broker outage.
        """
        known = self._open.get(namespace)
        if known is not None and await self._load(namespace) != known[0]:
            await self.forget(namespace)

    async def forget(self, namespace: str) -> None:
        """Close the namespace's channel, if there is one."""
        connection = self._open.pop(namespace, None)
        if connection is not None:
            await connection[1].close()

    async def close(self) -> None:
        """Close every channel."""
        for namespace in list(self._open):
            await self.forget(namespace)

    async def _admin(self, namespace: str) -> Admin:
        async with self._opening[namespace]:
            connection = self._open.get(namespace)
            if connection is None:
                endpoint = await self._load(namespace)
                if endpoint is None:
                    raise errors.Unavailable(
                        "Secret anvilmq-admin does not exist yet", outcome="not_sent"
                    )
                connection = self._open[namespace] = (endpoint, self._connect(endpoint))
        return Admin(connection[1], timeout_s=DEADLINE_S)

    def _count(self, method: str, code: str) -> None:
        self._telemetry.broker_rpc.labels(method, code).inc()


class GrpcConnect:
    """Opens gRPC channels, and keeps their CA certificates in a temporary directory."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="anvilmq-operator-")

    def __call__(self, endpoint: Endpoint) -> Transport:
        """Return a new channel to the endpoint."""
        return create_transport(
            Settings(
                address=endpoint.address,
                tls=endpoint.tls,
                token=endpoint.token,
                user=AUDIT_USER,
                tls_server_name=endpoint.server_name,
                ca_file=self._ca_file(endpoint.ca) if endpoint.ca else None,
            )
        )

    def close(self) -> None:
        """Delete the temporary certificate directory."""
        self._directory.cleanup()

    def _ca_file(self, ca: str) -> Path:
        path = Path(self._directory.name) / f"{hashlib.sha256(ca.encode()).hexdigest()}.crt"
        if not path.exists():
            path.write_text(ca, encoding="utf-8")
        return path
