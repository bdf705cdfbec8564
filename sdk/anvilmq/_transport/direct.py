"""A gRPC stream on which any thread can send without waking the I/O loop.

grpcio's public APIs pass every message through two or three more threads. This module therefore
uses the call object beneath them, which is not public. Callers must be able to do without it if a
later grpcio changes that object.
"""

import contextlib
import logging
import threading
from collections.abc import Callable
from typing import Any, Final

import grpc
from google.protobuf.message import Message
from grpc._cython import cygrpc  # type: ignore[attr-defined]

from anvilmq._transport import Method

_log = logging.getLogger("anvilmq.adds")

TESTED_VERSIONS: Final = ((1, 75), (1, 86))
"""The first and last minor versions of grpcio whose call object this module is known to work with.
"""
_CONNECTED: Final = "connected"
_HEADERS: Final = "headers"
_RESPONSE: Final = "response"
_ENDED: Final = "ended"


class GrpcioDirectStream[Req: Message, Resp: Message]:
    """A `DirectStream` that owns `channel` and has one thread, which receives the responses."""

    def __init__(
        self, channel: Any, method: Method[Req, Resp], metadata: tuple[tuple[str, str], ...]
    ) -> None:
        first, last = TESTED_VERSIONS
        if not first <= tuple(map(int, grpc.__version__.split(".")[:2])) <= last:
            raise NotImplementedError(
                f"grpcio {grpc.__version__} has not been tested with direct streams"
            )
        self.is_ready = False
        self.has_ended = False
        self.is_broken = False
        self._on_response: Callable[[Resp | None], None] | None = None
        self._channel = channel
        self._response_type = method.response
        self._lock = threading.Lock()
        operations = (
            ((cygrpc.SendInitialMetadataOperation(metadata, 0),), _CONNECTED),
            ((cygrpc.ReceiveInitialMetadataOperation(0),), _HEADERS),
            ((cygrpc.ReceiveStatusOnClientOperation(0),), _ENDED),
        )
        self._pending = len(operations)
        self._call = self._channel._channel.segregated_call(  # noqa: SLF001 - see the module's docstring
            0, method.path.encode(), None, None, metadata, None, operations
        )
        self._reader = threading.Thread(target=self._read, name="anvilmq-direct", daemon=True)
        self._reader.start()

    def send(self, request: Req, on_response: Callable[[Resp | None], None]) -> None:
        data = request.SerializeToString()
        try:
            exchange = (cygrpc.SendMessageOperation(data, 0), cygrpc.ReceiveMessageOperation(0))
            with self._lock:
                if self.is_ready and self._call.operate(exchange, _RESPONSE):
                    self._pending += 1
                    self._on_response = on_response
                    return
        except Exception:  # noqa: BLE001 - any part of the private API can change
            self._give_up()
        on_response(None)

    def close(self) -> None:
        self._cancel()
        self._reader.join()

    def _cancel(self) -> None:
        with self._lock:
            self.is_ready, self.has_ended = False, True
        try:
            self._call.cancel(cygrpc.StatusCode.cancelled, "the stream was closed")
        except Exception:  # noqa: BLE001 - closing the channel is the public way to end its calls
            self._channel.close()

    def _give_up(self) -> None:
        self.is_broken = True
        # A broken logging handler must not keep the frame from its caller.
        with contextlib.suppress(Exception):
            _log.warning("direct_adds_unavailable: adds will use the I/O thread", exc_info=True)
        self._cancel()

    def _read(self) -> None:
        try:
            while self._pending:
                event = self._call.next_event()
                with self._lock:
                    self._pending -= 1
                    self.has_ended |= event.tag == _ENDED or not event.success
                    self.is_ready = not self.has_ended and (
                        self.is_ready or event.tag == _CONNECTED
                    )
                if event.tag == _RESPONSE:
                    message = event.batch_operations[1].message()
                    self._respond(
                        None if message is None else self._response_type.FromString(message)
                    )
        except Exception:  # noqa: BLE001 - any part of the private API can change
            self._give_up()
        finally:
            self._cancel()
            self._respond(None)
            self._channel.close()

    def _respond(self, response: Resp | None) -> None:
        on_response, self._on_response = self._on_response, None
        if on_response is not None:
            on_response(response)
