"""The event loop that runs the SDK's network I/O, apart from the adds that `direct` carries.

Each process has one I/O thread, because grpc.aio requires a single loop and a blocking handler must
not delay lease renewals. `anvilmq.testing` uses the test's own loop instead.
"""

import asyncio
import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from concurrent import futures
from typing import Any, cast

from anvilmq import errors
from anvilmq._transport import threads
from anvilmq._transport.clock import Clock, SystemClock
from anvilmq._transport.waiters import Waiter


class Mailbox:
    """Schedules callbacks on an event loop from any thread, in order.

    Waking a loop costs a system call and contention for the GIL, so a burst of callbacks shares one
    wakeup.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[Callable[[], object]] = deque()
        self._woken = False

    def post(self, call: Callable[[], object]) -> None:
        """Schedule a callback. Raise RuntimeError if the loop is closed."""
        self._calls.append(call)
        if not self._woken:
            self._woken = True
            self.loop.call_soon_threadsafe(self._drain)

    def _drain(self) -> None:
        # Clear the flag first. A concurrent post then causes a spurious wakeup instead of a lost
        # one.
        self._woken = False
        for _ in range(len(self._calls)):
            call = self._calls.popleft()
            try:
                call()
            except Exception as error:  # noqa: BLE001 - the remaining callbacks must still run
                self.loop.call_exception_handler(
                    {"message": f"exception in callback {call!r}", "exception": error}
                )


class Reply[T]:
    """The pending result of a coroutine on the I/O loop.

    It can be awaited on any event loop. Cancelling the await cancels the coroutine.
    """

    __slots__ = ("future",)

    def __init__(self, future: Waiter[T]) -> None:
        self.future = future

    def __await__(self) -> Generator[Any, None, T]:
        if threads.running_loop() is None:
            # A method from `routines.blocking` drives the caller, and sends the result back.
            return cast("T", (yield self))
        return (yield from asyncio.wrap_future(self.future).__await__())

    def result(self) -> T:
        """Block until the result is available. Call `forbid_on_loop` before starting the work."""
        return self.future.result()


class Io:
    """An event loop and clock that accept work from any thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Clock) -> None:
        self.loop = loop
        self.clock = clock
        self._pid = os.getpid()
        self._inbox = Mailbox(loop)
        self._stopping = False
        # A forked child never unwinds the I/O thread's stack, so objects in this set are never
        # finalized there. Finalizing an inherited connection could hang, or write to the parent's
        # socket.
        self.clients: set[object] = set()

    def check(self) -> None:
        """Raise UsedAfterFork if the loop was started in a parent process."""
        if os.getpid() != self._pid:
            raise errors.UsedAfterFork

    def call_soon(self, call: Callable[[], object]) -> None:
        """Schedule a callback on the I/O loop. It must not block or raise.

        The callback is dropped if the loop is closed, because a handler thread can outlive its
        worker and app.
        """
        try:
            self._inbox.post(call)
        except RuntimeError:
            return

    def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Reply[T]:
        """Run `work()` on the I/O loop. It fails with Closed if the loop stops before it
        finishes.
        """
        self.check()
        future: futures.Future[T] = threads.new_future()
        try:
            self.loop.call_soon_threadsafe(self._start_work, work, future)
        except RuntimeError as error:
            raise errors.Closed from error
        return Reply(future)

    def stop(self) -> None:
        """Stop the I/O thread, if there is one, and wait for it to exit. This method is
        idempotent.
        """

    def _start_work[T](
        self, work: Callable[[], Coroutine[Any, Any, T]], future: futures.Future[T]
    ) -> None:
        """Link a new task to `future`. `asyncio.run_coroutine_threadsafe` cannot use a future that
        supports gevent.
        """

        async def run() -> T:
            return await work()

        def cancel_task(_: object) -> None:
            if future.cancelled():
                self.call_soon(task.cancel)

        def resolve(_: object) -> None:
            # The caller can cancel the future at any moment.
            with contextlib.suppress(futures.InvalidStateError):
                if task.cancelled() and self._stopping:
                    # The caller was not cancelled, so it must not receive CancelledError.
                    future.set_exception(errors.Closed())
                elif task.cancelled():
                    future.cancel()
                elif (error := task.exception()) is not None:
                    future.set_exception(error)
                else:
                    future.set_result(task.result())

        task = self.loop.create_task(run())
        task.add_done_callback(resolve)
        future.add_done_callback(cancel_task)


class InlineIo(Io):
    """Runs I/O on the current event loop, for tests."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(asyncio.get_running_loop(), clock)


class IoThread(Io):
    """Runs I/O in a dedicated thread."""

    def __init__(self) -> None:
        self._startup_error: BaseException | None = None
        # Wait on a native lock, because the caller holds the process lock and must not switch
        # greenlets.
        self._starting = threads.native_lock()
        self._starting.acquire()
        # A daemon thread lets a program exit without closing the app. An atexit hook flushes
        # pending adds.
        self._thread = threads.start_daemon(self._serve, "anvilmq-io")
        self._starting.acquire()
        if self._startup_error is not None:
            raise self._startup_error
        super().__init__(self.loop, SystemClock())

    def stop(self) -> None:
        if os.getpid() != self._pid or not self._thread.is_alive():
            return
        self._stopping = True
        self.loop.call_soon_threadsafe(self.loop.stop)
        if threading.get_native_id() != self._thread_id:
            self._thread.join()

    def _serve(self) -> None:
        """Create the I/O loop and run it until it is stopped.

        The loop must be created in this thread. Closing a uvloop loop interrupts system calls in
        the thread that created it, which could truncate a large write in the user's thread.
        """
        self._thread_id = threading.get_native_id()
        try:
            loop = self.loop = _new_loop()
        except BaseException as error:  # noqa: BLE001 - raised again in the starting thread
            self._startup_error = error
            return
        finally:
            self._starting.release()
        asyncio.set_event_loop(loop)
        try:
            loop.run_forever()
            loop.run_until_complete(_cancel_tasks())
        finally:
            _discard_late_grpc_callbacks(loop)
            loop.close()


class SharedIo:
    """A reference-counted I/O thread."""

    def __init__(self) -> None:
        self._io: IoThread | None = None
        self._users = 0
        self._pid = 0

    def acquire(self) -> IoThread:
        """Return the I/O thread, starting it if necessary. Pair each call with `release`."""
        with threads.process_lock():
            if self._io is None or self._pid != os.getpid():
                # Threads do not survive a fork, so a child process starts its own.
                self._io, self._users, self._pid = IoThread(), 0, os.getpid()
            self._users += 1
            return self._io

    def release(self, io: Io) -> None:
        with threads.process_lock():
            if io is not self._io or self._pid != os.getpid():
                return
            self._users -= 1
            if self._users:
                return
            self._io = None
        io.stop()


SHARED = SharedIo()
"""All apps share one I/O thread, because several would contend for the GIL."""


def forbid_on_loop(name: str) -> None:
    """Raise RuntimeError if the blocking version of the method `name` is called inside an event
    loop.
    """
    if threads.running_loop() is not None:
        raise RuntimeError(
            f"{name}_sync() blocks the running event loop. Use `await {name}()` instead."
        )


def _new_loop() -> asyncio.AbstractEventLoop:
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def _discard_late_grpc_callbacks(loop: asyncio.AbstractEventLoop) -> None:
    """Make a loop that is about to close ignore the results of cancelled gRPC operations.

    grpc.aio has no way to wait for these results, so they can arrive after the loop has closed.
    gRPC then schedules a callback on the closed loop, which logs "Event loop is closed". Only
    gRPC's callbacks are dropped. Scheduling any other callback still raises that error.
    """
    schedule = loop.call_soon_threadsafe

    def schedule_unless_grpc(
        callback: Callable[..., object], *args: Any, **options: Any
    ) -> asyncio.Handle | None:
        if getattr(callback, "__module__", None) == "grpc._cython.cygrpc":
            return None
        return schedule(callback, *args, **options)

    loop.call_soon_threadsafe = schedule_unless_grpc  # type: ignore[assignment, method-assign]


async def _cancel_tasks() -> None:
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await asyncio.get_running_loop().shutdown_asyncgens()
