"""The client that a gateway uses to call the engine.

Calls are multiplexed over one connection. All calls from one event loop iteration are sent in a
single write.
"""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, cast

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Command, Notice, Outcome, Query, QueryResult
from anvilmq_broker.domain.leadership import Candidate
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Claimed, Delivery, Renew
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.messages.workers import (
    CloseSession,
    Deliveries,
    DrainWorker,
    OpenSession,
    SessionEnded,
    Undeliver,
)
from anvilmq_broker.ipc import link, remote
from anvilmq_broker.ipc.fair_share import FairShare

MAX_IN_FLIGHT_ADD_BYTES: Final = link.MAX_IN_FLIGHT_BYTES * 3 // 4
"""Requests that add jobs have a lower in-flight limit than others, so that running jobs can finish
under overload.
"""
_ADDING: Final = frozenset({AddJobs, AddFlows})
_NEVER_REJECTED: Final = link.WORKER_WRITES | {Renew, Reap}
_MAX_RESENT_BYTES: Final = link.MAX_IN_FLIGHT_BYTES // 4
"""Held writes are resent a few at a time, because the disk may soon be full again."""
_HELLO_TIMEOUT_S: Final = 10.0

OnNotice = Callable[[Notice], None]


class _Call:
    """An in-flight call. `source` is set only for adds, and `repeatable` marks a claim with a
    client-supplied ID. `worker_write` is the message, if it may have to be sent again.
    """

    __slots__ = ("future", "number", "repeatable", "size", "source", "worker_write")

    def __init__(
        self, number: int, future: asyncio.Future[link.Reply], *, repeatable: bool
    ) -> None:
        self.number, self.future, self.repeatable = number, future, repeatable
        self.size = 0
        self.source: str | None = None
        self.worker_write: link.Message | None = None


class FramedBroker:
    """Implements `link.Broker` on a byte stream. Subclasses provide the transport."""

    hello: link.Hello

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._splitter = link.Splitter()
        self._calls: dict[int, _Call] = {}
        self._receivers: dict[int, OnNotice] = {}
        self._next_call = 1
        self._out: list[bytes] = []
        self._adds = FairShare(MAX_IN_FLIGHT_ADD_BYTES)
        self._others = 0
        self._worker_bytes = 0
        """The size of the workers' writes in flight. The workers' slots limit it."""
        self._large_call = 0
        self._held: dict[int, _Call] = {}
        """The workers' writes that wait here for disk space. They do not count as in flight."""
        self._may_resend = False
        """Whether the engine has reported space since it last returned a worker's write."""
        self.lost: asyncio.Future[None] = loop.create_future()
        """Resolves when the connection is lost. The caller is responsible for reconnecting."""
        self._handshake: asyncio.Future[link.Hello] = loop.create_future()

    async def submit(self, command: Command | DrainWorker, source: str = "") -> Outcome:
        return cast("Outcome", await self._await_response(self._start_call(command, source)))

    def ask(self, command: Command, source: str = "") -> asyncio.Future[Outcome]:
        return cast("asyncio.Future[Outcome]", self._start_call(command, source).future)

    async def query(self, query: Query) -> QueryResult:
        return cast("QueryResult", await self._await_response(self._start_call(query)))

    def attach(self, message: link.SessionMessage, on_notice: OnNotice | None = None) -> None:
        session = message.session
        if isinstance(message, OpenSession):
            assert on_notice is not None, "OpenSession requires on_notice"
            self._receivers[session] = on_notice
            if self.lost.done():
                self._loop.call_soon(self._end_sessions)
        elif isinstance(message, CloseSession):
            self._receivers.pop(session, None)
        self._write(link.encode(0, message))

    async def handshake(self) -> None:
        """Wait for the engine's Hello message. Raises EngineLost or BuildMismatch on failure."""
        try:
            async with asyncio.timeout(_HELLO_TIMEOUT_S):
                await self._handshake
        except TimeoutError:
            self._drop()
            raise link.EngineLost("timed out waiting for the engine") from None
        except BaseException:
            self._drop()
            raise

    def _start_call(self, message: link.Message, source: str = "") -> _Call:
        """Send a message and return its call. If it cannot be sent, the call's future is already
        resolved.
        """
        number, self._next_call = self._next_call, self._next_call + 1
        future: asyncio.Future[link.Reply] = self._loop.create_future()
        call = _Call(
            number, future, repeatable=isinstance(message, Claim) and bool(message.claim_id)
        )
        if self.lost.done():
            future.set_exception(link.EngineLost("lost the connection to the engine"))
            return call
        try:
            frame = link.encode(number, message)
        except link.FrameTooLarge as error:
            detail = f"{error}; send a smaller batch"
            future.set_result(
                errors.Rejection("BATCH_TOO_LARGE", detail, metadata={"unit": "bytes"})
            )
            return call
        kind, size = type(message), len(frame)
        if kind in link.WORKER_WRITES:
            call.worker_write = message
            if self._held:
                call.size = size
                self._held[number] = call
                return call
        is_add = kind in _ADDING
        if (
            not is_add
            and size > link.MAX_IN_FLIGHT_BYTES // 4
            and self._large_call not in self._calls
        ):
            # One large request, such as a template, is not counted. It would lock out every claim
            # and query.
            self._large_call, size = number, 0
        if kind not in _NEVER_REJECTED and not (
            self._adds.admits(source, size) if is_add else self._has_capacity(size)
        ):
            future.set_result(errors.DISK_FULL if self._held else errors.OVERLOADED)
            return call
        self._calls[number] = call
        call.size = size
        if is_add:
            call.source = source
            self._adds.take(source, size)
        elif call.worker_write is not None:
            self._worker_bytes += size
        else:
            self._others += size
        self._write(frame)
        return call

    async def _await_response(self, call: _Call) -> link.Reply:
        future = call.future
        try:
            return await future
        except asyncio.CancelledError:
            self._held.pop(call.number, None)
            if call.number in self._calls:
                self._write(link.encode(0, link.Forget(call.number)))
            elif future.done() and not future.cancelled() and future.exception() is None:
                # The response arrived together with the cancellation, so the caller will never see
                # it.
                self._discard_response(call, future.result())
            raise

    def _has_capacity(self, size: int) -> bool:
        """Return whether a request other than an add fits within the in-flight limit.

        Workers' writes do not count, or a few large results would keep out every other request.
        """
        # Fair sharing lets adds exceed their limit. Do not count the excess against other requests.
        adds = min(self._adds.total, MAX_IN_FLIGHT_ADD_BYTES)
        return self._others + adds + size <= link.MAX_IN_FLIGHT_BYTES

    def _write(self, frame: bytes) -> None:
        if not self._out:
            self._loop.call_soon(self._flush)
        self._out.append(frame)

    def _flush(self) -> None:
        data, self._out = b"".join(self._out), []
        if not self.lost.done():
            self._send(data)

    def _send(self, data: bytes) -> None:
        raise NotImplementedError

    def _drop(self) -> None:
        """Close the transport."""
        raise NotImplementedError

    def _received(self, data: bytes) -> None:
        try:
            for payload in self._splitter.feed(data):
                self._on_frame(*link.decode_reply(payload))
        except link.ProtocolError as error:
            self._fail_handshake(link.BuildMismatch(f"the engine sent an invalid frame: {error}"))
            self._drop()

    def _on_frame(self, number: int, reply: link.Reply) -> None:
        if number:
            self._on_response(number, reply)
        elif isinstance(reply, link.Hello):
            self._on_hello(reply)
        elif isinstance(reply, link.Probe):
            self._write(link.encode(0, reply))
        elif isinstance(reply, link.Writable):
            self._may_resend = True
            self._resend_held()
        else:
            notice = cast("Notice", reply)
            session = notice.session
            receiver = self._receivers.get(session)
            if isinstance(notice, SessionEnded):
                self._receivers.pop(session, None)
            if receiver is not None:
                receiver(notice)
            elif isinstance(notice, Deliveries):
                # The session closed while these jobs were in flight.
                self._requeue(session, notice.deliveries)

    def _on_response(self, number: int, reply: link.Reply) -> None:
        call = self._calls.pop(number, None)
        if call is None:
            return
        if call.source is not None:
            self._adds.release(call.source, call.size)
        elif call.worker_write is not None:
            self._worker_bytes -= call.size
        else:
            self._others -= call.size
        is_full = isinstance(reply, errors.Rejection) and reply.reason == "STORAGE_FULL"
        if call.future.done():
            self._discard_response(call, reply)
        elif is_full and call.worker_write is not None:
            self._held[number] = call
            self._may_resend = False
        else:
            call.future.set_result(reply)
        if self._held and self._may_resend:
            self._resend_held()

    def _resend_held(self) -> None:
        """Resend the oldest held writes. Their responses make room for the next ones."""
        for number in sorted(self._held):
            if self._worker_bytes >= _MAX_RESENT_BYTES:
                break
            call = self._calls[number] = self._held.pop(number)
            assert call.worker_write is not None
            self._worker_bytes += call.size
            self._write(link.encode(number, call.worker_write))

    def _discard_response(self, call: _Call, reply: link.Reply) -> None:
        """Requeue the jobs of a claim whose caller has cancelled.

        Claims with a client-supplied ID are left alone. A retry receives the same jobs, possibly
        through another gateway, and requeuing them would race with it.
        """
        if isinstance(reply, Claimed) and reply.deliveries and not call.repeatable:
            self._requeue(0, reply.deliveries)

    def _requeue(self, session: int, deliveries: list[Delivery]) -> None:
        leases = [LeaseRef(d.number, d.created_ms, d.token) for d in deliveries]
        self._write(link.encode(0, Undeliver(session, leases)))

    def _on_hello(self, hello: link.Hello) -> None:
        if hello.schema_hash != link.schema_hash():
            self._fail_handshake(
                link.BuildMismatch("the engine is from a different build; restart the whole broker")
            )
            self._drop()
        elif not self._handshake.done():
            self.hello = hello
            self._handshake.set_result(hello)

    def _fail_handshake(self, error: link.EngineLost) -> None:
        if not self._handshake.done():
            self._handshake.set_exception(error)

    def _on_disconnect(self) -> None:
        """Fail all in-flight calls and end all sessions."""
        if self.lost.done():
            return
        self.lost.set_result(None)
        self._fail_handshake(link.EngineLost("the engine closed the connection"))
        # Mark the exception as retrieved, so that asyncio does not log it if no task awaits the
        # handshake.
        if not self._handshake.cancelled():
            self._handshake.exception()
        calls = self._calls | self._held
        self._calls, self._held = {}, {}
        for call in calls.values():
            if not call.future.done():
                call.future.set_exception(
                    link.EngineLost("lost the connection to the engine; the outcome is unknown")
                )
        self._end_sessions()

    def _end_sessions(self) -> None:
        receivers, self._receivers = self._receivers, {}
        for session, receiver in receivers.items():
            receiver(SessionEnded(session, "NOT_READY"))


class SocketBroker(FramedBroker, asyncio.Protocol):
    """A connection to an engine. Create one with `connect` or `connect_remote`."""

    _transport: asyncio.Transport

    @classmethod
    async def connect(cls, path: str | Path) -> SocketBroker:
        """Connect and complete the handshake. Raises OSError, EngineLost or BuildMismatch."""
        loop = asyncio.get_running_loop()
        _, broker = await loop.create_unix_connection(lambda: cls(loop), os.fspath(path))
        await broker.handshake()
        return broker

    @classmethod
    async def connect_remote(
        cls, leader: Candidate, credentials: remote.Credentials
    ) -> SocketBroker:
        """Connect to the engine of another replica. Raises OSError or EngineLost on failure."""
        if not leader.host or leader.build != link.schema_hash():
            raise link.BuildMismatch(
                "the leader is an incompatible build or has no link certificate; "
                "the replica with the higher ANVILMQ_GENERATION takes over"
            )
        # If uvloop is cancelled as a TLS handshake ends, it writes to the closed socket and logs a
        # traceback. An election often cancels this call, so the task ends by its own timeout.
        opening = asyncio.create_task(cls._open_remote(leader, credentials))
        try:
            await asyncio.wait([opening])
        except asyncio.CancelledError:
            opening.add_done_callback(_abort_unwanted)
            raise
        transport, broker = opening.result()
        if not broker.lost.done():
            remote.detect_dead_peer(transport)
            transport.write(remote.ENGINE_REQUEST)
        await broker.handshake()
        if broker.hello.instance_id != leader.instance_id:
            broker.abort()
            raise link.EngineLost("a different engine is now running at the leader's address")
        return broker

    @classmethod
    async def _open_remote(
        cls, leader: Candidate, credentials: remote.Credentials
    ) -> tuple[asyncio.Transport, SocketBroker]:
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(remote.CONNECT_TIMEOUT_S):
            return await loop.create_connection(
                lambda: cls(loop),
                leader.host,
                leader.port,
                ssl=credentials.context(),
                server_hostname=remote.REPLICA_DNS_NAME,
            )

    def abort(self) -> None:
        """Close the connection and fail its open calls immediately."""
        self._drop()
        self._on_disconnect()

    async def close(self) -> None:
        """Close the connection and wait for it to shut down. This is idempotent."""
        self._drop()
        await self.lost

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_disconnect()

    def _send(self, data: bytes) -> None:
        self._transport.write(data)

    def _drop(self) -> None:
        if not self.lost.done():
            self._transport.abort()


def _abort_unwanted(opening: asyncio.Task[tuple[asyncio.Transport, SocketBroker]]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        _, broker = opening.result()
        broker.abort()
