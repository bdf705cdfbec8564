"""The I/O loops of the two test environments, and the thread on which each runs sync handlers."""

import asyncio
import contextlib
import functools
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from concurrent import futures
from contextvars import ContextVar
from typing import Any, Final, cast

from anvilmq._jobs.attempts import Attempt
from anvilmq._producer.running_job import RUNNING_JOB
from anvilmq._transport.clock import Clock, SystemClock
from anvilmq._transport.iothread import InlineIo, Reply
from anvilmq._transport.threads import running_loop
from anvilmq._transport.waiters import Waiter
from anvilmq._worker.handlers import Handlers, Threads

BLOCKED_AFTER_S: Final = 10.0


class EnvIo(InlineIo):
    """Runs on the test's event loop, and leaves sync handlers to the worker's threads."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self._loop_thread = threading.get_ident()

    def check(self) -> None:
        """Raise if another thread needs the loop while the test is blocking it, which would hang
        forever.
        """
        super().check()
        if threading.get_ident() != self._loop_thread and RUNNING_JOB.get(None) is None:
            responded = threading.Event()
            self.call_soon(responded.set)
            if not self.loop.is_closed() and not responded.wait(BLOCKED_AFTER_S):
                raise RuntimeError(
                    "the test is blocking the event loop that runs its broker. Use an async HTTP client, or use"
                    " testing.env_sync in a test that is not async."
                )

    def attach(self, handlers: Handlers) -> None:
        """Prepare a new worker's handlers."""

    def waiting_for_jobs(self) -> contextlib.AbstractContextManager[object]:
        """Mark the current call as one that cannot finish unless handlers run."""
        return contextlib.nullcontext()


class _Call:
    """A blocking call from the test's thread. That thread runs handlers while `waiting_for_jobs` is
    positive.
    """

    waiting_for_jobs = 0


_current_call: ContextVar[_Call | None] = ContextVar("anvilmq_test_call", default=None)


class BlockingEnvIo(EnvIo):
    """Runs on a background loop, and holds sync handlers back until something waits for jobs.

    The test's own thread runs them where possible, so that they share its database transaction and
    never race with it.

    Attributes:
        overran: Whether a handler has returned after the call that started it had finished.
    """

    def __init__(self, test_thread: int, clock: Clock) -> None:
        super().__init__(clock)
        self.overran = False
        self._test_thread = test_thread
        self._changed = threading.Condition()
        self._held: deque[tuple[Threads, Attempt]] = deque()
        self._other_waiters = 0

    def check(self) -> None:
        InlineIo.check(self)

    def attach(self, handlers: Handlers) -> None:
        handlers.start_sync = functools.partial(self._hold, handlers.threads)

    def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> Reply[T]:
        if threading.get_ident() == self._loop_thread:
            return super().run(work)  # A nested call belongs to the call that made it.
        call = (
            _Call() if threading.get_ident() == self._test_thread and not running_loop() else None
        )

        async def run_as_call() -> T:
            _current_call.set(call)
            return await work()

        reply = super().run(run_as_call)
        return (
            reply
            if call is None
            else _BlockingReply(reply.future, functools.partial(self._serve, call))
        )

    @contextlib.contextmanager
    def waiting_for_jobs(self) -> Iterator[None]:
        call = _current_call.get()
        self._count_waiter(call, 1)
        try:
            yield
        finally:
            self._count_waiter(call, -1)

    def _count_waiter(self, call: _Call | None, change: int) -> None:
        with self._changed:
            if call is None:
                self._other_waiters += change
            else:
                call.waiting_for_jobs += change
            self._dispatch()

    def _hold(self, threads: Threads, attempt: Attempt) -> None:
        with self._changed:
            self._held.append((threads, attempt))
            self._dispatch()

    def _dispatch(self) -> None:
        # The test's thread may be blocked in a test client whose view is waiting, so it cannot be
        # relied on.
        while self._other_waiters and self._held:
            threads, attempt = self._held.popleft()
            threads.start(attempt)
        self._changed.notify_all()

    def _serve(self, call: _Call, future: futures.Future[Any]) -> None:
        """Run held handlers on the calling thread until the call has finished."""
        future.add_done_callback(lambda _: self._count_waiter(call, 0))
        while True:
            with self._changed:
                self._changed.wait_for(
                    lambda: future.done() or (call.waiting_for_jobs and self._held)
                )
                if future.done():
                    return
                threads, attempt = self._held.popleft()
            threads.run_here(attempt)
            self.overran |= not call.waiting_for_jobs


class _BlockingReply[T](Reply[T]):
    def __init__(self, future: Waiter[T], wait: Callable[[futures.Future[T]], None]) -> None:
        super().__init__(future)
        self._wait = wait

    def result(self) -> T:
        self._wait(cast("futures.Future[T]", self.future))
        return super().result()


class _RealTimeLoop(asyncio.SelectorEventLoop):
    """A loop whose timers keep running while freezegun replaces `time.monotonic`."""

    def time(self) -> float:
        return SystemClock.monotonic()


@contextlib.contextmanager
def background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run a standard event loop in a new thread. The test environment can tell exactly when such a
    loop is idle.
    """
    started: futures.Future[asyncio.Event] = futures.Future()
    runner = asyncio.Runner(loop_factory=_RealTimeLoop)
    loop = runner.get_loop()

    async def wait() -> None:
        started.set_result(stop := asyncio.Event())
        await stop.wait()

    def serve() -> None:
        with runner:
            runner.run(wait())

    thread = threading.Thread(target=serve, name="anvilmq-testing", daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(started.result().set)
        thread.join()
