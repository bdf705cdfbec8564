"""The only module that uses asyncio's private names.

asyncio has no public way to ask what a task is waiting for. If a name is missing, these functions
find nothing, and a branch could then swallow a cancellation. A worker therefore calls `verify` at
its start.
"""

import asyncio
import inspect
import logging
import platform
import traceback
from collections.abc import Iterable
from contextvars import Context
from types import FrameType
from typing import Any, Final

_log: Final = logging.getLogger("anvilmq.worker")

problem: str | None = None
"""Why branches cannot be tracked in this process. It is empty if they can, and None until `verify`
has run.
"""


def waiter_of(task: object) -> asyncio.Future[Any] | None:
    """Return the future that a task is waiting for."""
    return getattr(task, "_fut_waiter", None)


def callbacks_of(future: object) -> list[tuple[Any, Context]]:
    """Return the done callbacks of a future or task."""
    return list(getattr(future, "_callbacks", None) or ())


def gathered_by(future: object) -> list[Any] | None:
    """Return the arguments of `asyncio.gather`, if the future is its result."""
    return getattr(future, "_children", None)


def raced_in(frame: FrameType) -> Iterable[Any] | None:
    """Return the arguments of `asyncio.wait`, if this is the innermost frame of such a call."""
    is_race = frame.f_code is getattr(getattr(asyncio.tasks, "_wait", None), "__code__", None)
    return frame.f_locals.get("fs") if is_race else None


def is_armed(timeout: asyncio.Timeout) -> bool:
    """Return whether the timeout has a deadline, and its block has not ended."""
    return bool(getattr(timeout, "_timeout_handler", None))


def raise_unwrapped(group: asyncio.TaskGroup, kind: type[BaseException]) -> None:
    """Make a task group raise errors of this class as they are, instead of in an exception
    group.
    """
    vars(group)["_is_base_error"] = lambda error: isinstance(
        error, kind | SystemExit | KeyboardInterrupt
    )


def runs_callback(frame: FrameType) -> bool:
    """Return whether this is the frame in which an event loop runs a callback or a task."""
    return frame.f_code is getattr(getattr(asyncio.Handle, "_run", None), "__code__", None)


async def verify() -> None:
    """Try the functions above on real asyncio objects, once per process. If any fails, set and log
    `problem`.
    """
    global problem  # noqa: PLW0603
    if problem is not None:
        return
    try:
        broken = [name for name, works in (await _probe()).items() if not works]
    except Exception as error:  # noqa: BLE001 - a changed attribute can cause any error
        broken = [repr(error)]
    problem = ""
    if broken:
        problem = (
            f"the SDK cannot track a durable handler's concurrent branches on Python {platform.python_version()}, "
            f"where asyncio has changed ({', '.join(broken)}). Upgrade anvilmq, or use an earlier version of Python."
        )
        _log.warning("asyncio_unsupported: %s Jobs with such branches are held.", problem)


async def _probe() -> dict[str, bool]:
    blocker = asyncio.get_running_loop().create_future()
    works = {"Handle": _probe_handle()}

    async def gather() -> None:
        await asyncio.gather(blocker)

    try:
        async with asyncio.timeout(86_400) as timeout, asyncio.TaskGroup() as group:
            gathering, racing = (
                group.create_task(gather()),
                group.create_task(asyncio.wait([blocker])),
            )
            await asyncio.sleep(0)
            waiter = waiter_of(gathering)
            # Injected instrumentation wraps each task's coroutine in another one.
            innermost: Any = racing.get_coro()
            while hasattr(innermost.cr_await, "cr_frame"):
                innermost = innermost.cr_await
            owners = [
                getattr(call, "__self__", None)
                for call, _ in callbacks_of(waiter) + callbacks_of(racing)
            ]
            works["Task"] = gathering in owners and group in owners
            works["gather"] = gathered_by(waiter) == [blocker]
            works["wait"] = list(raced_in(innermost.cr_frame) or ()) == [blocker]
            works["timeout"] = is_armed(timeout)
            raise_unwrapped(group, LookupError)
            raise LookupError
    except (LookupError, ExceptionGroup) as error:
        works["TaskGroup"] = type(error) is LookupError
    return works


def _probe_handle() -> bool:
    """Run a callback of our own, because the running loop may not use asyncio's handles."""
    callers: list[FrameType] = []

    def note_callers() -> None:
        callers.extend(frame for frame, _ in traceback.walk_stack(inspect.currentframe()))

    handle = asyncio.Handle(note_callers, (), asyncio.get_running_loop())
    if run := getattr(handle, "_run", None):
        run()
    return any(map(runs_callback, callers))
