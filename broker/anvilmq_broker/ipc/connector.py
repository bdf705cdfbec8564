"""Connects a gateway to the active engine, which may run on another replica."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

from anvilmq_broker.domain.leadership import Candidate, ElectionStatus
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.link import BuildMismatch, EngineLost
from anvilmq_broker.ipc.remote import Credentials

log: Final = structlog.get_logger()

_LOCAL_RETRY_S: Final = 0.1
_REMOTE_RETRY_S: Final = 0.5


class Connector:
    """Connects to the local engine's socket until `follow` names a leader on another replica."""

    def __init__(
        self, engine_socket: Path, credentials: Credentials | None, on_error: Callable[[str], None]
    ) -> None:
        self._engine_socket = engine_socket
        self._credentials = credentials
        self._on_error = on_error
        self._remote: Candidate | None = None
        self._attempt: asyncio.Timeout | None = None
        self._broker: SocketBroker | None = None

    def follow(self, status: ElectionStatus) -> None:
        """Switch to a new leader. The previous one may be frozen, so do not wait for it to close
        the connection.
        """
        assert status.leader is not None
        leader = status.leader.candidate
        self._remote = None if status.role == "leader" else leader
        if self._attempt is not None and not self._attempt.expired():
            self._attempt.reschedule(0)
        if self._broker is not None and self._broker.hello.instance_id != leader.instance_id:
            self._broker.abort()

    async def connect(self) -> SocketBroker:
        """Retry until the leader accepts. Raises BuildMismatch if the local engine is from a
        different build.
        """
        self._broker = None
        while True:
            target = self._remote
            try:
                async with asyncio.timeout(None) as self._attempt:
                    broker = await (
                        self._connect_remote(target) if target else self._connect_local()
                    )
            except TimeoutError:
                continue
            finally:
                self._attempt = None
            if target == self._remote:
                self._broker = broker
                return broker
            broker.abort()

    async def _connect_local(self) -> SocketBroker:
        while True:
            try:
                return await SocketBroker.connect(self._engine_socket)
            except BuildMismatch:
                raise
            except OSError, EngineLost:
                await asyncio.sleep(_LOCAL_RETRY_S)

    async def _connect_remote(self, leader: Candidate) -> SocketBroker:
        assert self._credentials is not None
        logged = ""
        while True:
            try:
                return await SocketBroker.connect_remote(leader, self._credentials)
            except (OSError, EngineLost) as error:
                if (message := _explain(error)) != logged:
                    log.warning(
                        "leader_unreachable", leader=leader.name, host=leader.host, error=message
                    )
                    self._on_error(message)
                    logged = message
            await asyncio.sleep(_REMOTE_RETRY_S)


def _explain(error: OSError | EngineLost) -> str:
    cause = str(error) or type(error).__name__
    if isinstance(error, ssl.SSLError):
        return f"{cause}: give every replica the same ANVILMQ_LINK_CA_FILE and a valid certificate from that CA"
    if isinstance(error, ConnectionError | TimeoutError | socket.gaierror):
        return f"{cause}: check that this replica can reach the leader's ANVILMQ_ADVERTISE_HOST and link port"
    return cause
