"""Raises an exception in a handler's thread, but only while that thread runs the user's code.

CPython delivers such an exception when the thread next calls a function, returns from a C function
or repeats a loop. A blocking call is therefore not interrupted until it returns.
"""

from __future__ import annotations

import ctypes
import itertools
import sys
from collections.abc import Callable
from types import FrameType
from typing import Final

from anvilmq._transport import threads

_PROTECTED_PACKAGES: Final = frozenset({"anvilmq", "importlib", "logging", "threading"})
"""An exception in these could leave a lock held that the rest of the worker needs."""
_ADAPTER_MODULE: Final = "anvilmq._jobs.signatures"
"""Its wrapper only passes the arguments on to a handler."""


def call_interruptibly[T](fn: Callable[..., T], *args: object) -> T:
    """Call the user's function, which `interrupt` may then stop."""
    try:
        return fn(*args)
    finally:
        _receive_pending_exception()


def _receive_pending_exception() -> None:
    """Entering this function delivers an exception that arrived just as the user's code ended."""


def interrupt(thread_id: int, error: type[BaseException], is_wanted: Callable[[], bool]) -> bool:
    """Raise the error in a thread, and return True, unless that is unsafe at this moment.

    Args:
        thread_id: The thread's identifier.
        error: The exception's class, which takes no arguments.
        is_wanted: Returns whether the thread still runs the function that is to be stopped.
    """
    frame = sys._current_frames().get(thread_id)  # noqa: SLF001 - a documented API
    if frame is None or not _is_in_user_code(frame) or not is_wanted():
        return False
    set_exception = ctypes.pythonapi.PyThreadState_SetAsyncExc
    thread, exception = ctypes.c_ulong(thread_id), ctypes.py_object(error)
    snapshots = itertools.islice(iter(sys._current_frames, None), 1)  # noqa: SLF001
    # The thread may have moved on, so look again. Python can switch threads after a call, but not
    # after unpacking an iterator, so nothing else runs between this snapshot and `set_exception`.
    (frames,) = snapshots
    if thread_id not in frames or frames[thread_id] is not frame:
        return False
    set_exception(thread, exception)
    return True


class InterruptibleCall[T]:
    """A call in a thread of its own, which another thread may abandon."""

    def __init__(self, fn: Callable[[], T]) -> None:
        self._fn = fn
        self._thread_id = 0
        self._is_running = False

    def run(self) -> T:
        self._thread_id = threads.native_id()
        self._is_running = True
        try:
            return call_interruptibly(self._fn)
        finally:
            self._is_running = False

    def interrupt(self, error: type[BaseException]) -> None:
        """Raise the error in the call, unless that is unsafe at this moment."""
        interrupt(self._thread_id, error, lambda: self._is_running)


def _is_in_user_code(innermost: FrameType) -> bool:
    """Return whether only unprotected code is running below the nearest `call_interruptibly`."""
    frame: FrameType | None = innermost
    while frame is not None:
        if frame.f_code is call_interruptibly.__code__:
            return frame is not innermost
        module = str(frame.f_globals.get("__name__"))
        if module.partition(".")[0] in _PROTECTED_PACKAGES and module != _ADAPTER_MODULE:
            return False
        frame = frame.f_back
    return False
