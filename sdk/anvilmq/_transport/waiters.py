"""Futures on which async and blocking callers wait, and which the I/O threads resolve in batches.

Waking an event loop costs a system call and contention for the GIL, so each batch wakes each loop
once.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from concurrent import futures
from typing import Any

from anvilmq._transport import threads

type Waiter[T] = asyncio.Future[T] | futures.Future[T]
Resolution = tuple[Waiter[Any], object]
"""A future and either its result or its exception."""


def new() -> Waiter[Any]:
    """Create a future of the running event loop or, if there is none, one whose `result` blocks."""
    loop = threads.running_loop()
    return threads.new_future() if loop is None else loop.create_future()


def resolve(resolutions: Iterable[Resolution]) -> None:
    """Resolve futures from any thread. Those that were cancelled are skipped."""
    by_loop: dict[asyncio.AbstractEventLoop | None, list[Resolution]] = {}
    for resolution in resolutions:
        waiter = resolution[0]
        waiter_loop = waiter.get_loop() if isinstance(waiter, asyncio.Future) else None
        by_loop.setdefault(waiter_loop, []).append(resolution)
    for loop, batch in by_loop.items():
        if loop is None or loop is threads.running_loop():
            _set_outcomes(batch)
        else:
            # If the loop has closed, nothing is waiting for these results.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(_set_outcomes, batch)


def _set_outcomes(batch: Iterable[Resolution]) -> None:
    for waiter, outcome in batch:
        if waiter.done():
            continue
        if isinstance(outcome, Exception):
            waiter.set_exception(outcome)
        else:
            waiter.set_result(outcome)
