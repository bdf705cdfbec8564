"""Polling for a state that no event announces.

`expected` is a value or a predicate. By default, any true value ends the wait. Each function
returns that value, and a timeout reports the last one:

    wait_until(lambda: result.state, "RETRY")
    info = await until(handle.info, lambda info: info.blocked)
"""

import asyncio
import inspect
import reprlib
import time
from collections.abc import Callable
from typing import Any

TIMEOUT_S = 120
"""This only detects hangs, so it allows for a very busy machine."""

_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = 2_000
_SHORT.maxlist = _SHORT.maxdict = _SHORT.maxset = _SHORT.maxtuple = 50


def wait_until(
    read: Callable[[], Any],
    expected: Any = bool,
    *,
    timeout: float = TIMEOUT_S,
    interval: float = 0.05,
    description: str = "",
) -> Any:
    """Call `read` until it returns the expected value."""
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout
    while not _matches(value := read(), expected):
        if time.monotonic() > deadline:
            raise AssertionError(_timeout_message(read, value, expected, timeout, description))
        time.sleep(interval)
    return value


async def until(
    read: Callable[[], Any],
    expected: Any = bool,
    *,
    timeout: float = TIMEOUT_S,
    interval: float = 0.02,
    description: str = "",
    in_thread: bool = False,
) -> Any:
    """Like `wait_until`, on an event loop. `read` can be a coroutine function, or a blocking one
    with `in_thread`.
    """
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout
    while True:
        value: Any = asyncio.to_thread(read) if in_thread else read()
        if inspect.iscoroutine(value):
            value = await value
        if _matches(value, expected):
            return value
        if time.monotonic() > deadline:
            raise AssertionError(_timeout_message(read, value, expected, timeout, description))
        await asyncio.sleep(max(interval, 0.1) if in_thread else interval)


def _matches(value: object, expected: Any) -> object:
    return expected(value) if callable(expected) else value == expected


def _timeout_message(
    read: Any, value: object, expected: Any, timeout: float, description: str
) -> str:
    if not description:
        goal = _source(expected) if callable(expected) else _SHORT.repr(expected)
        description = _source(read) if expected is bool else f"{goal} from {_source(read)}"
    return f"still {_SHORT.repr(value)} after {timeout} s, expected {description}"


def _source(function: Any) -> str:
    if getattr(function, "__name__", "") == "<lambda>":
        return " ".join(inspect.getsource(function).split())
    return str(getattr(function, "__qualname__", function))
