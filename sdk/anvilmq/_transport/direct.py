"""A gRPC stream on which any thread can send without waking the I/O loop.

grpcio's public APIs pass every message through two or three more threads. This module therefore uses the call object
beneath them, which is not public. Callers must be able to do without it if a later grpcio changes that object.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final, Generic

from grpc._cython import cygrpc  # type: ignore[attr-defined]

from anvilmq._transport import Method, Req, Resp

_CONNECTED: Final = "connected"
_HEADERS: Final = "headers"
_ENDED: Final = "ended"


class GrpcioDirectStream(Generic[Req, Resp]):
    """A `DirectStream` that owns `channel` and has one thread, which receives the responses."""

    def __init__(self, channel: Any, method: Method[Req, Resp], metadata: tuple[tuple[str, str], ...]) -> None:
        self.is_ready = False
        self.has_ended = False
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
        exchange = (cygrpc.SendMessageOperation(request.SerializeToString(), 0), cygrpc.ReceiveMessageOperation(0))
        with self._lock:
            if self.is_ready and self._call.operate(exchange, on_response):
                self._pending += 1
                return
        on_response(None)

    def close(self) -> None:
        self._cancel()
        self._reader.join()

    def _cancel(self) -> None:
        with self._lock:
            self.is_ready, self.has_ended = False, True
        self._call.cancel(cygrpc.StatusCode.cancelled, "the stream was closed")

    def _read(self) -> None:
        try:
            while self._pending:
                event = self._call.next_event()
                with self._lock:
                    self._pending -= 1
                    self.has_ended |= event.tag == _ENDED or not event.success
                    self.is_ready = not self.has_ended and (self.is_ready or event.tag == _CONNECTED)
                if callable(event.tag):
                    message = event.batch_operations[1].message()
                    event.tag(None if message is None else self._response_type.FromString(message))
        finally:
            self._cancel()
            self._channel.close()
