"""The protocol between the gateways and the engine.

A frame is a 4-byte big-endian length followed by the MessagePack array `[call, body]`. The body's
tag identifies its type. A response carries the call number of its request. Call number 0 marks a
one-way message, such as a notice.
"""

import asyncio
import enum
import functools
import hashlib
import struct
from collections.abc import Callable
from typing import Final, Protocol, get_args, get_type_hints

import msgspec

from anvilmq_broker.domain import commands, errors
from anvilmq_broker.domain.commands import Command, Notice, Outcome, Query, QueryResult
from anvilmq_broker.domain.messages.attempts import Report, Settle
from anvilmq_broker.domain.messages.checkpoints import SaveSteps
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.domain.messages.workers import DrainWorker


class EngineLost(Exception):
    """The engine connection was lost, so the call's outcome is unknown. Clients get NOT_READY."""


class BuildMismatch(EngineLost):
    """The engine and the gateway are from different builds with incompatible message formats."""


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=190):
    """The engine's first message on a connection. The gateway disconnects if `schema_hash` differs
    from its own.
    """

    schema_hash: str
    instance_id: str
    started_at_ms: int
    schema_version: int
    durability: int
    page_token_key: bytes
    store_driver: str = ""
    leader: str = ""
    epoch: int = 0
    store_id: str = ""
    restore_origin: RestoreOrigin | None = None


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=90):
    """Reports that a call was cancelled. A command that the engine has already received may still
    be executed.
    """

    call: int


class Backlog(msgspec.Struct, frozen=True, array_like=True, tag=91):
    """Reports whether the gateway's send buffer for a session is full. A full session receives no
    more jobs.
    """

    session: int
    full: bool


class Probe(msgspec.Struct, frozen=True, array_like=True, tag=92):
    """Asks a gateway to show that it is running. It sends the same message back."""


class Writable(msgspec.Struct, frozen=True, array_like=True, tag=93):
    """Tells a gateway that a full disk has space again, so it can resend its WORKER_WRITES."""


WORKER_WRITES: Final = frozenset({Settle, SaveSteps, Report})
"""The commands that a gateway holds if the engine responds to them with STORAGE_FULL."""

SessionMessage = commands.SessionMessage | Backlog


class Broker(Protocol):
    """The interface through which a gateway calls the engine."""

    hello: Hello

    async def submit(self, command: Command | DrainWorker, source: str = "") -> Outcome:
        """Execute a command and return its outcome after the commit.

        Rejections, including OVERLOADED, are returned rather than raised. Cancelling the call does
        not undo the command, but jobs claimed without a claim ID are requeued.

        Args:
            command: The command to execute.
            source: Identifies the client connection, so that the in-flight limit can be shared
                fairly.

        Raises:
            EngineLost: The connection was lost before the response arrived.
        """

    def ask(self, command: Command, source: str = "") -> asyncio.Future[Outcome]:
        """Like `submit`, but send the command immediately and return a future.

        Messages sent with `ask` and `attach` reach the engine in the order of the calls.
        """

    async def query(self, query: Query) -> QueryResult:
        """Run a query against committed state. Raises EngineLost if the connection is lost."""

    def attach(
        self, message: SessionMessage, on_notice: Callable[[Notice], None] | None = None
    ) -> None:
        """Send a one-way session message.

        OpenSession requires `on_notice`, which is called with each notice until the session ends.
        If the connection is lost, it receives `SessionEnded` with the reason NOT_READY.
        """


Message = Command | Query | SessionMessage | DrainWorker | Forget | Probe
Reply = Outcome | QueryResult | Notice | Hello | Probe | Writable

MAX_FRAME_BYTES: Final = 20 * 1024 * 1024
MAX_IN_FLIGHT_BYTES: Final = 8 * 1024 * 1024
LENGTH: Final = struct.Struct(">I")

_encoder: Final = msgspec.msgpack.Encoder()
_messages: Final = msgspec.msgpack.Decoder(tuple[int, Message])
_replies: Final = msgspec.msgpack.Decoder(tuple[int, Reply])


class FrameTooLarge(ValueError):
    """The message exceeds MAX_FRAME_BYTES and was not sent."""


class ProtocolError(Exception):
    """The peer sent an invalid frame, so the connection must be closed."""


def encode(call: int, body: Message | Reply) -> bytes:
    """Encode a message as a length-prefixed frame. Raises FrameTooLarge if it does not fit."""
    payload = _encoder.encode((call, body))
    if len(payload) > MAX_FRAME_BYTES:
        raise FrameTooLarge(
            f"a message of {len(payload)} bytes exceeds the limit of {MAX_FRAME_BYTES}"
        )
    return LENGTH.pack(len(payload)) + payload


def encode_response(call: int, response: Reply) -> bytes:
    """Encode a response, or else a BATCH_TOO_LARGE rejection if it does not fit in a frame."""
    try:
        return encode(call, response)
    except FrameTooLarge as error:
        detail = f"the response is too large ({error}); request fewer items"
        return encode(call, errors.Rejection("BATCH_TOO_LARGE", detail, metadata={"unit": "bytes"}))


def decode_message(payload: bytes) -> tuple[int, Message]:
    """Decode a frame from a gateway. Raises ProtocolError if it is invalid."""
    try:
        return _messages.decode(payload)
    except msgspec.DecodeError as error:
        raise ProtocolError(str(error)) from error


def decode_reply(payload: bytes) -> tuple[int, Reply]:
    """Decode a frame from the engine. Raises ProtocolError if it is invalid."""
    try:
        return _replies.decode(payload)
    except msgspec.DecodeError as error:
        raise ProtocolError(str(error)) from error


class Splitter:
    """Splits a byte stream into frame payloads."""

    __slots__ = ("_buffer",)

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes | memoryview) -> list[bytes]:
        """Buffer the data and return all complete payloads. Raises ProtocolError if a frame is too
        long.
        """
        buffer = self._buffer
        buffer += data
        payloads: list[bytes] = []
        start, end = 0, len(buffer)
        while end - start >= 4:
            (length,) = LENGTH.unpack_from(buffer, start)
            if length > MAX_FRAME_BYTES:
                raise ProtocolError(
                    f"a message of {length} bytes exceeds the limit of {MAX_FRAME_BYTES}"
                )
            if end - start - 4 < length:
                break
            payloads.append(bytes(memoryview(buffer)[start + 4 : start + 4 + length]))
            start += 4 + length
        if start:
            del buffer[:start]
        return payloads


@functools.cache
def schema_hash() -> str:
    """Return a digest of every type that a frame can contain, to detect incompatible builds."""
    definitions: dict[object, str] = {}
    pending: list[object] = [Message, Reply]
    while pending:
        kind = pending.pop()
        if not isinstance(kind, type):
            pending += get_args(kind)
        elif issubclass(kind, enum.Enum):
            definitions[kind] = (
                f"{kind.__name__} {[(member.name, member.value) for member in kind]}"
            )
        elif issubclass(kind, msgspec.Struct | tuple) and kind not in definitions:
            fields = get_type_hints(kind)
            tag = kind.__struct_config__.tag if issubclass(kind, msgspec.Struct) else None
            definitions[kind] = f"{kind.__name__} {tag} {list(fields)} {kind.__annotations__}"
            pending += fields.values()
    return hashlib.sha256("\n".join(sorted(definitions.values())).encode()).hexdigest()[:32]
