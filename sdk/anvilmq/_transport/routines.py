"""Lets the async and blocking versions of a method share one implementation that runs in the
caller's thread.

The implementation is a generator. It yields each pending reply and receives its result or
exception.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar, cast

from anvilmq._transport.iothread import Reply

T = TypeVar("T")

Routine = Generator[Reply[Any], Any, T]


async def drive(sending: Routine[T]) -> T:
    """Run the routine on an event loop."""
    try:
        reply = next(sending)
        while True:
            try:
                result = await reply
            except BaseException as error:  # noqa: BLE001 - forwarded to the generator
                reply = sending.throw(error)
            else:
                reply = sending.send(result)
    except StopIteration as end:
        return cast("T", end.value)


def drive_sync(sending: Routine[T]) -> T:
    """Run the routine, blocking the calling thread."""
    try:
        reply = next(sending)
        while True:
            try:
                result = reply.result()
            except BaseException as error:  # noqa: BLE001 - forwarded to the generator
                reply = sending.throw(error)
            else:
                reply = sending.send(result)
    except StopIteration as end:
        return cast("T", end.value)
