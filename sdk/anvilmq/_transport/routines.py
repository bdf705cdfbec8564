"""Lets the async and blocking versions of a method share one implementation that runs in the
caller's thread.

The implementation is usually the async method, from which `blocking` derives the other. It can also
be a routine, which is a generator that yields each pending reply and receives its result or
exception.
"""

import inspect
from collections.abc import Callable, Coroutine, Generator
from typing import Any, cast

from anvilmq._transport.iothread import Reply, forbid_on_loop

type Routine[T] = Generator[Reply[Any], Any, T]


async def drive[T](sending: Routine[T]) -> T:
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


def drive_sync[T](sending: Routine[T]) -> T:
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


def blocking[**P, T](method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Return the blocking version of an async method, which must await nothing but replies."""
    name = method.__name__

    def run(*args: P.args, **options: P.kwargs) -> T:
        forbid_on_loop(name)
        return drive_sync(method(*args, **options).__await__())

    # `functools.wraps` would make `unittest.mock` take this for an async method too.
    run.__module__ = method.__module__
    run.__name__ = f"{name}_sync"
    run.__qualname__ = f"{method.__qualname__}_sync"
    run.__doc__ = f"Blocking version of `{name}`, for code that is not running in an event loop."
    run.__signature__ = inspect.signature(method)  # type: ignore[attr-defined]
    return run
