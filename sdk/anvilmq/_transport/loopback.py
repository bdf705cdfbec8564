"""A transport to an in-process broker that uses neither gRPC nor sockets."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing
from typing import Any, Protocol, cast

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Method
from anvilmq._version import __version__


class InprocBroker(Protocol):
    """The interface of the in-process broker. Its errors have a `status` attribute of type
    `google.rpc.Status`.
    """

    async def unary(
        self,
        method: str,
        request: Message,
        *,
        metadata: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
    ) -> Message: ...

    def stream(
        self,
        method: str,
        requests: AsyncIterator[Message],
        *,
        metadata: Mapping[str, str] | None = None,
    ) -> AsyncGenerator[Message]: ...


class Loopback:
    """A `Transport` that calls the broker directly. Closing it does not stop the broker."""

    def __init__(self, broker: InprocBroker) -> None:
        self._broker = broker
        self._metadata = {"anvilmq-client": f"python/{__version__}"}
        self._responses_to_drop: list[str] = []

    def lose_answer(self, method: str) -> None:
        """Drop the next response of an RPC, such as "AddJob", after the broker has processed the
        request.
        """
        self._responses_to_drop.append(method)

    async def unary[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        try:
            response = await self._broker.unary(
                method.path, request, metadata=self._metadata, timeout_s=timeout_s
            )
        except Exception as error:
            raise _translate_error(error) from error
        self._maybe_drop(method)
        return cast("Resp", response)

    async def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], requests: AsyncIterator[Req]
    ) -> AsyncGenerator[Resp]:
        responses = self._broker.stream(method.path, requests, metadata=self._metadata)
        async with aclosing(responses):
            try:
                async for response in responses:
                    self._maybe_drop(method)
                    yield cast("Resp", response)
            except errors.AnvilError:
                raise
            except Exception as error:
                raise _translate_error(error) from error

    async def wait_reachable(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None: ...

    def _maybe_drop(self, method: Method[Any, Any]) -> None:
        name = method.path.rpartition("/")[2]
        if name in self._responses_to_drop:
            self._responses_to_drop.remove(name)
            raise errors.Unavailable(f"the {name} response was dropped by lose_answer()")


def _translate_error(error: Exception) -> Exception:
    """Convert a broker rejection to an SDK error. Any other exception is a bug and is returned
    unchanged.
    """
    status = getattr(error, "status", None)
    return error if status is None else errors.from_status(status)
