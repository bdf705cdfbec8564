"""Thread primitives that keep working after a fork and under gevent.

gevent turns threads into greenlets. An event loop in a greenlet would appear to be running in every
other greenlet too, and Django would then reject their database queries. The I/O loop therefore
always runs in an operating system thread.
"""

import _thread
import asyncio
import os
import sys
import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any, cast

_process_locks: dict[int, threading.RLock] = {}


def is_gevent_active() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_anything_patched())


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that is running in this thread, if any."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def native_lock() -> threading.Lock:
    """Create a lock that blocks the whole thread. Never switch greenlets while holding it."""
    return cast("threading.Lock", _unpatched("allocate_lock")())


def process_lock() -> threading.RLock:
    """Return this process's native lock. A forked child gets a new one, because it may inherit a
    lock that is held.
    """
    return _process_locks.setdefault(os.getpid(), _unpatched("RLock")())


def new_future() -> futures.Future[Any]:
    """Create a future that the I/O thread resolves and that any thread or greenlet can wait for."""
    return _GreenletFuture() if is_gevent_active() else futures.Future()


def start_daemon(target: Callable[[], None], name: str) -> threading.Thread | NativeThread:
    """Run `target` in an operating system thread that does not keep the process alive."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise RuntimeError(
            "AnvilMQ does not support eventlet, under which it would block the whole process. Use gevent or threads."
        )
    if is_gevent_active():
        return NativeThread(target)
    thread = threading.Thread(target=target, name=name, daemon=True)
    thread.start()
    return thread


def call_in_thread[T](function: Callable[[], T]) -> futures.Future[T]:
    """Call a blocking function in a new operating system thread."""
    future: futures.Future[T] = new_future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - forwarded to the future
            future.set_exception(error)

    _unpatched("start_new_thread")(run, ())
    return future


class NativeThread:
    """A running thread that bypasses gevent's patches."""

    def __init__(self, target: Callable[[], None]) -> None:
        self._exited = call_in_thread(target)

    def is_alive(self) -> bool:
        return not self._exited.done()

    def join(self) -> None:
        self._exited.result()


class _GreenletFuture[T](futures.Future[T]):
    """A future whose `result` suspends only the calling greenlet."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = threading.Condition(_unpatched("RLock")())

    def result(self, timeout: float | None = None) -> T:
        from gevent import get_hub
        from gevent.event import Event

        loop, done = get_hub().loop, Event()
        # Without an active watcher, gevent's event loop would conclude that nothing can wake this
        # greenlet and raise LoopExit.
        with loop.async_() as watcher:
            watcher.start(lambda: None)
            self.add_done_callback(lambda _: loop.run_callback_threadsafe(done.set))
            done.wait(timeout)
        return super().result(0)


def _unpatched(name: str) -> Any:
    if is_gevent_active():
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    return getattr(_thread, name)
