"""Postpones a soft time limit that passes while a task's call waits for a restarting broker.

The exception would fail the task, or make Celery drop its retry or successor. Only the prefork
pool has soft limits, and it delivers them as a signal to the task's process.
"""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from types import FrameType

from billiard.pool import SIG_SOFT_TIMEOUT, soft_timeout_sighandler

from anvilmq._transport import threads


class SoftLimit:
    """The soft time limit of one running task. Create and close it on the task's thread."""

    def __init__(self, is_restarting: Callable[[], bool]) -> None:
        self._is_restarting = is_restarting
        self._thread_id = threading.get_ident()
        self._calls_began_at: dict[object, float] = {}
        self._remaining_s: float | None = None
        self._timer: threading.Timer | None = None
        self._is_active = _receives_soft_limits()
        if self._is_active:
            signal.signal(SIG_SOFT_TIMEOUT, self._on_limit)

    @contextlib.contextmanager
    def postponed(self) -> Iterator[None]:
        """If the limit passes in this block during a restart, move it by the block's duration.

        Any thread can enter the block, because most calls wait on the I/O loop.
        """
        call = object()
        try:
            with threads.process_lock():
                self._calls_began_at[call] = time.monotonic()
            yield
        finally:
            with threads.process_lock():
                self._calls_began_at.pop(call, None)
                if self._is_active and self._remaining_s is not None and not self._calls_began_at:
                    self._signal_after(self._remaining_s)

    def close(self) -> None:
        """Keep a postponed limit from interrupting the process's next task."""
        if not self._is_active:
            return
        with threads.process_lock():
            self._is_active = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer.join()
        # The task may have installed a handler of its own.
        if signal.getsignal(SIG_SOFT_TIMEOUT) == self._on_limit:
            signal.signal(SIG_SOFT_TIMEOUT, soft_timeout_sighandler)

    def _on_limit(self, number: int, frame: FrameType | None) -> None:
        # The lock is reentrant, so the signal can interrupt code that holds it.
        with threads.process_lock():
            if self._is_active and self._calls_began_at and self._is_restarting():
                self._remaining_s = time.monotonic() - min(self._calls_began_at.values())
                return
        soft_timeout_sighandler(number, frame)

    def _signal_after(self, seconds: float) -> None:
        self._remaining_s = None
        arguments = (self._thread_id, SIG_SOFT_TIMEOUT)
        self._timer = threading.Timer(seconds, signal.pthread_kill, arguments)
        self._timer.daemon = True
        self._timer.start()


def _receives_soft_limits() -> bool:
    if SIG_SOFT_TIMEOUT is None or threading.current_thread() is not threading.main_thread():
        return False
    return signal.getsignal(SIG_SOFT_TIMEOUT) is soft_timeout_sighandler
