"""Reads and writes the messages of one gRPC call, within the gateway's memory limits."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

import grpc

from anvilmq_broker.gateway.errors import low_memory, required
from anvilmq_broker.gateway.limits import MIB
from anvilmq_broker.gateway.overload.budget import SMALL_REQUEST_BYTES
from anvilmq_broker.gateway.overload.intake import Intake, Lane
from anvilmq_broker.gateway.overload.usage import SMALL_RESPONSE_BYTES
from anvilmq_broker.gateway.streams.wire import Broken

LARGE_FRAME_BYTES: Final = 2 * MIB

Context = grpc.aio.ServicerContext[bytes, bytes]


class GrpcWire:
    """Implements Wire for a gRPC call.

    Args:
        context: The call.
        intake: The gateway's read scheduler.
        lane: The class of the RPC.
        read_only: Whether a response may be replaced by an error, because the client can request it
            again.
    """

    __slots__ = (
        "_context",
        "_expect_large",
        "_intake",
        "_lane",
        "_read_only",
        "_unread",
        "on_response",
        "source",
    )

    def __init__(
        self, context: Context, intake: Intake, lane: Lane, *, read_only: bool = False
    ) -> None:
        self._context = context
        self._intake = intake
        self._lane = lane
        self._read_only = read_only
        self._expect_large = True
        self._unread = 0
        self.source = context.peer()
        self.on_response: Callable[[], None] | None = None

    def admit(self, *, long_lived: bool) -> None:
        """Count the call until its task ends, after the final response. Raises Rejected."""
        if not self._intake.usage.open_call(self.source, long_lived=long_lived):
            raise self._lane.rejection()
        task = asyncio.current_task()
        assert task is not None
        task.add_done_callback(self._close)

    def detach(self) -> None:
        """Release the finished call and its buffers. A stream's handler can outlive it in a
        reference cycle.
        """
        del self._context

    async def send_headers(self) -> None:
        """Send the initial metadata before any message.

        If it were sent with the first message and the call ended while that message was in flight,
        gRPC would send it twice and fail to deliver the status.
        """
        try:
            await self._context.send_initial_metadata(())
        except Exception as error:
            raise Broken from error

    async def read(self) -> bytes | None:
        # `Intake.read` holds one of a limited number of read slots while it waits, so idle streams
        # could use them all. Take a slot only when a large message is likely: on the first read,
        # and after another large message.
        try:
            if self._expect_large:
                message = await self._intake.read(self._receive, self._lane, self.source)
            elif message := await self._receive():
                await self._intake.accept(len(message), self._lane, self.source)
            self._expect_large = message is not None and len(message) > LARGE_FRAME_BYTES
            return message
        finally:
            # The traceback of a cancelled read must not keep the message in memory.
            message = None

    async def read_request(self) -> bytes:
        """Read the only request of a call."""
        message = await self._intake.read(self._receive, self._lane, self.source)
        if message is None:
            raise required("request")
        if len(message) <= SMALL_REQUEST_BYTES:
            await self._intake.join_convoy(self._lane)
        return message

    async def read_query(self) -> bytes:
        """Read the only request of a call, and wait for capacity to send a large response."""
        request = await self.read_request()
        # Large requests skip the wait, because they would hold memory during it. The request budget
        # limits them.
        if len(request) <= SMALL_REQUEST_BYTES:
            self.on_response = await self._intake.reserve_response(self.source)
        return request

    async def write(self, message: bytes) -> None:
        if not self._start_response(len(message)):
            raise low_memory()
        try:
            await self._context.write(message)
        except Exception as error:
            raise Broken from error
        finally:
            self._finish_response()

    def respond(self, response: bytes) -> bytes:
        """Count and return the response to a unary call. Raises Rejected if it does not fit."""
        if not self._start_response(len(response)):
            raise self._lane.rejection()
        return response

    def _start_response(self, size: int) -> bool:
        if size > SMALL_RESPONSE_BYTES:
            usage = self._intake.usage
            if self._read_only and not usage.admits_response(self.source, size):
                return False
            self._unread = size
            usage.start_response(self.source, size)
        return True

    def _finish_response(self) -> None:
        if self._unread:
            self._intake.usage.finish_response(self.source, self._unread)
            self._unread = 0

    def _close(self, _task: object) -> None:
        self._finish_response()
        self._intake.usage.close_call(self.source)

    def _receive(self) -> asyncio.Future[bytes | None]:
        result: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        _advance(self._context.read(), result)
        return result


def _advance(
    read: Coroutine[Any, None, object], result: asyncio.Future[bytes | None], _done: object = None
) -> None:
    """Run a read to its end, even if `result` is cancelled.

    gRPC leaks the message if a read is cancelled. `asyncio.shield` would prevent that too, but
    needs a task per read.
    """
    try:
        read.send(None).add_done_callback(partial(_advance, read, result))
    except StopIteration as stop:
        if not result.done():
            result.set_result(stop.value if isinstance(stop.value, bytes) else None)
    except Exception as error:  # noqa: BLE001  # The caller receives it as Broken.
        if not result.done():
            result.set_exception(Broken(str(error)))
