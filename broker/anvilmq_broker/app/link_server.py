"""Serves other replicas by relaying their gateways to the local engine and answering their demand
queries.

This runs in the supervisor so that encryption takes no CPU time from the engine, which limits the
broker's throughput.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from anvilmq_broker.app.settings import Address
from anvilmq_broker.domain.leadership import Candidate
from anvilmq_broker.domain.messages.demand import Demand
from anvilmq_broker.ipc import remote
from anvilmq_common.probes import listen

log: Final = structlog.get_logger("anvilmq.app")

_CHUNK_BYTES: Final = 256 << 10


class _DemandRequest(msgspec.Struct, frozen=True):
    instance_id: str
    queue: str


class LinkServer:
    """Accepts mutual TLS connections. `demand` is called with the expected engine's instance ID and
    a queue name.
    """

    def __init__(
        self,
        credentials: remote.Credentials,
        engine_socket: Path,
        demand: Callable[[str, str], Awaitable[Demand | None]],
    ) -> None:
        self._credentials = credentials
        self._engine_socket = engine_socket
        self._demand = demand
        self._connections: set[asyncio.Task[None]] = set()

    async def start(self, address: Address) -> int:
        """Start listening and return the port. Raises OSError if the address is unavailable."""
        listener = listen(address.host, address.port)
        self._server = await asyncio.start_server(self._accept, sock=listener, limit=_CHUNK_BYTES)
        return int(listener.getsockname()[1])

    async def stop(self) -> None:
        """Close the listener and every connection."""
        self._server.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The task starts TLS before the event loop first reads from the socket.
        task = asyncio.create_task(self._serve(reader, writer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = writer.get_extra_info("peername")
        with closing(writer), suppress(OSError):
            try:
                request = await self._authenticate(reader, writer)
                if request == remote.ENGINE_REQUEST:
                    await self._relay(reader, writer)
                elif request:
                    query = msgspec.json.decode(request, type=_DemandRequest)
                    writer.write(
                        msgspec.json.encode(await self._demand(query.instance_id, query.queue))
                        + b"\n"
                    )
            except (ssl.SSLError, ValueError, msgspec.DecodeError) as error:
                log.warning("link_rejected", peer=str(peer), error=str(error))

    async def _authenticate(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> bytes:
        """Verify the client's certificate and return its request line."""
        remote.detect_dead_peer(writer.transport)
        async with asyncio.timeout(remote.CONNECT_TIMEOUT_S):
            await writer.start_tls(self._credentials.context(server=True))
            certificate = writer.get_extra_info("peercert")
            if ("DNS", remote.REPLICA_DNS_NAME) not in certificate.get("subjectAltName", ()):
                raise ValueError(
                    f"the client's certificate is not valid for {remote.REPLICA_DNS_NAME}"
                )
            return await reader.readline()

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_engine, to_engine = await asyncio.open_unix_connection(
            self._engine_socket, limit=_CHUNK_BYTES
        )
        await asyncio.gather(_copy(reader, to_engine), _copy(from_engine, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while (data := await reader.read(_CHUNK_BYTES)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()


async def fetch_demand(
    leader: Candidate, credentials: remote.Credentials, queue: str
) -> Demand | None:
    """Return a queue's demand from another replica, or None if that replica is unreachable or no
    longer leads.
    """
    with suppress(OSError, msgspec.DecodeError):
        async with asyncio.timeout(remote.CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                leader.host,
                leader.port,
                ssl=credentials.context(),
                server_hostname=remote.REPLICA_DNS_NAME,
            )
            with closing(writer):
                writer.write(msgspec.json.encode(_DemandRequest(leader.instance_id, queue)) + b"\n")
                return msgspec.json.decode(await reader.readline(), type=Demand)
    return None
