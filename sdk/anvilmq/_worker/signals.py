"""Delivers SIGTERM and SIGINT to the worker, and keeps processes that handlers fork from inheriting
that setup.
"""

import contextlib
import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Final

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class _Forks:
    """Restores the default signal handling in forked children.

    Otherwise a child would ignore SIGTERM and write it to the worker's wakeup socket, which would
    stop the worker.

    Attributes:
        depth: The number of forks that led to this process. Reading it is cheaper than calling
            `os.getpid`.
    """

    def __init__(self) -> None:
        self.depth = 0
        self.listening = False
        self._thread = threading.local()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(
                before=self._block, after_in_parent=self._unblock, after_in_child=self._reset
            )

    def _block(self) -> None:
        # The parent can signal the child before `_reset` has run. A blocked signal stays pending
        # until then.
        self._thread.mask = (
            signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if self.listening else None
        )

    def _unblock(self) -> None:
        if (mask := getattr(self._thread, "mask", None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _reset(self) -> None:
        self.depth += 1
        if self.listening:
            self.listening = False
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
        self._unblock()


FORKS: Final = _Forks()


@contextlib.contextmanager
def on_shutdown_signal(callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` on each SIGTERM or SIGINT. This has no effect outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def fall_back(_number: int, _frame: FrameType | None) -> None:
        # Normally the listener thread calls `callback`. It misses the signal if a job has replaced
        # the wakeup socket, as `loop.add_signal_handler` does, so call `callback` here in that
        # case. The only way to read the current socket is to set one, so restore the job's
        # afterwards.
        current = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        if current != writer.fileno():
            signal.set_wakeup_fd(current)
            callback()

    # Python and asyncio signal handlers run in the main thread, which a job may be blocking. Read
    # signals from the wakeup socket in a separate thread instead.
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    before = {number: signal.signal(number, fall_back) for number in _SIGNALS}
    wakeup = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    listener = threading.Thread(
        target=_listen, args=(reader, callback), name="anvilmq-signals", daemon=True
    )
    listener.start()
    FORKS.listening = True
    try:
        yield
    finally:
        FORKS.listening = False
        for number, handler in before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(wakeup)
        # Closing alone would not wake the listener while a forked child still holds a copy of the
        # socket.
        writer.shutdown(socket.SHUT_WR)
        writer.close()
        listener.join()


def _listen(reader: socket.socket, callback: Callable[[], None]) -> None:
    with reader:
        while data := reader.recv(64):
            for number in data:
                if number in _SIGNALS:
                    callback()
