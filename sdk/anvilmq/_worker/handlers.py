"""Runs async handlers on an event loop and sync handlers in threads.

Creating a task costs more than running a short handler. One task therefore runs a batch of attempts
in sequence, each in its own `contextvars` context. The first handler that suspends keeps that task,
and the remaining attempts get their own. A handler that suspended on its previous run gets its own
task from the start.
"""

import asyncio
import contextvars
import functools
import sys
import threading
import traceback
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Iterator, Sequence
from queue import SimpleQueue
from typing import Any, cast

from anvilmq._durable import branches
from anvilmq._jobs.attempts import Attempt
from anvilmq._producer.protocols import RunnableJob
from anvilmq._transport.iothread import Mailbox
from anvilmq._worker import failure_callbacks
from anvilmq._worker.execution import AttemptExecutor, RunElsewhere
from anvilmq._worker.isolation.routing import IsolatedJob


class Handlers:
    """Starts and interrupts attempts from any thread. Create it on the loop that runs async
    handlers.

    `notify_finished` is called once for all attempts that finish in the same loop iteration. Waking
    the I/O thread for each one would cause constant contention for the GIL.
    """

    def __init__(
        self,
        executor: AttemptExecutor,
        notify_finished: Callable[[], None],
        run_isolated: RunElsewhere | None = None,
    ) -> None:
        self._run_isolated = run_isolated
        self.loop = asyncio.get_running_loop()
        branches.track_tasks(self.loop)
        self._executor = executor
        self._notify_finished = notify_finished
        self._mailbox = Mailbox(self.loop)
        self.threads = Threads(self._run_sync)
        self.start_sync: Callable[[Attempt], None] = self.threads.start
        self._thread_id = threading.get_ident()
        self._suspending: set[RunnableJob] = set()
        self._next_attempts: list[Attempt] = []
        self._announcements: set[asyncio.Task[None]] = set()
        self._flush_scheduled = False
        # Each attempt runs in a copy of the context in which the worker was started.
        self._context = contextvars.copy_context()

    def start(self, attempts: Sequence[Attempt]) -> None:
        """Start attempts that have been assigned slots."""
        on_loop = [attempt for attempt in attempts if attempt.definition.is_async]
        if on_loop:
            self._mailbox.post(functools.partial(self._start, on_loop))
        if len(on_loop) < len(attempts):
            self._start_in_threads(attempts)

    def interrupt(self, attempt: Attempt) -> None:
        """Cancel an async handler. A sync handler stops only if it asks its job.

        An exception from another thread would arrive when a blocking call returns, which is just
        after its side effect and before the handler has recorded that effect.
        """
        if attempt.definition.is_async or attempt.task is not None:
            self._mailbox.post(attempt.cancel_task)

    def announce_failure(self, attempt: Attempt, error: BaseException) -> None:
        """Call `on_final_failure` for an attempt whose handler has already returned."""

        def start() -> None:
            task = self.loop.create_task(
                failure_callbacks.call(attempt, error), context=self._context.copy()
            )
            self._announcements.add(task)
            task.add_done_callback(self._announcements.discard)

        self._mailbox.post(start)

    def post(self, call: Callable[[], None]) -> None:
        """Schedule a callback on the handler loop."""
        self._mailbox.post(call)

    def stack(self) -> str:
        """Return the current stack trace of the handler loop's thread."""
        return _thread_stack(self._thread_id)

    def stack_of(self, attempt: Attempt) -> str:
        """Return the stack trace of a running attempt."""
        awaiting: Any = attempt.coroutine
        if awaiting is None or awaiting.cr_running:
            return _thread_stack(attempt.thread_id or self._thread_id)
        frames = [(frame, frame.f_lineno) for frame in branches.await_frames(awaiting)]
        return "".join(traceback.StackSummary.extract(frames).format())

    def stop(self) -> None:
        """Stop idle threads. Busy threads exit when their handler returns."""
        self.threads.stop()

    # Methods that run on the handler loop

    def _start(self, attempts: Sequence[Attempt]) -> None:
        """Run async attempts in one shared task, except those that are likely to suspend.

        Here, to suspend means to yield to the event loop at an `await`.
        """
        suspending = self._suspending  # The handlers that suspended on their previous run.
        if suspending:
            separate = [attempt for attempt in attempts if attempt.definition in suspending]
            if separate:
                self._start_separately(separate)
                attempts = [attempt for attempt in attempts if attempt.definition not in suspending]
        if attempts:
            self.loop.create_task(self._run(attempts, shared_task=True), context=self._context)

    def _start_separately(self, attempts: Iterable[Attempt]) -> None:
        for attempt in attempts:
            self.loop.create_task(self._run((attempt,), shared_task=False), context=self._context)

    def _start_in_threads(self, attempts: Iterable[Attempt]) -> None:
        for attempt in attempts:
            if not attempt.definition.is_async:
                self.start_sync(attempt)

    async def _run(self, attempts: Sequence[Attempt], *, shared_task: bool) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        waiting = self._run_until_suspended(iter(attempts), task, shared_task=shared_task)
        if waiting is not None:
            await waiting

    def _run_until_suspended(
        self, attempts: Iterator[Attempt], task: asyncio.Task[None], *, shared_task: bool
    ) -> Awaitable[None] | None:
        """Run attempts until one suspends, and return an awaitable that resumes it."""
        run, new_context = self._executor.run, self._context.copy
        # Flushing at the end of this call saves a loop iteration.
        owns_flush = shared_task and not self._flush_scheduled
        self._flush_scheduled |= owns_flush
        any_finished = False
        try:
            for attempt in attempts:
                coroutine, context = run(attempt), new_context()
                attempt.first_task = task
                try:
                    waits_for = context.run(coroutine.send, None)
                except StopIteration as end:
                    any_finished = True
                    self._on_finished(end.value)
                    if not shared_task:
                        self._suspending.discard(attempt.definition)
                    if task.cancelling():
                        # The handler cancelled the shared task, so move the remaining attempts to
                        # new tasks.
                        break
                    continue
                self._suspending.add(attempt.definition)
                # The loop holds only weak references to tasks, so the attempt keeps this one alive.
                attempt.task, attempt.coroutine = task, coroutine
                return _resume(context, coroutine, waits_for, self._on_finished)
            return None
        finally:
            self._start_separately(attempts)
            if owns_flush:
                self._flush_scheduled = False
                if any_finished:
                    self._flush()

    def _on_finished(self, successor: Attempt | None) -> None:
        """Arrange to report a finished attempt, and queue the attempt that runs next in its
        slot.
        """
        if successor is not None:
            self._next_attempts.append(successor)
        if not self._flush_scheduled:
            # Defer the flush so that it covers every attempt that finishes in this iteration.
            self._flush_scheduled = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        self._notify_finished()
        if self._next_attempts:
            attempts, self._next_attempts = self._next_attempts, []
            self._start_in_threads(attempts)
            self._start([attempt for attempt in attempts if attempt.definition.is_async])

    def _run_sync(self, attempt: Attempt) -> Attempt | None:
        """Run a sync handler and return the next attempt for this thread, if any."""
        attempt.thread_id, context = threading.get_ident(), self._context.copy()
        if self._run_isolated is not None and isinstance(attempt.definition, IsolatedJob):
            successor = context.run(
                self._executor.run_isolated, attempt, self._run_isolated, self._notify_finished
            )
        else:
            successor = context.run(self._executor.run_sync, attempt)
        self._notify_finished()
        if successor is None or not successor.definition.is_async:
            return successor
        self._mailbox.post(functools.partial(self._start, (successor,)))
        return None


def _thread_stack(thread_id: int) -> str:
    frame = sys._current_frames().get(thread_id)  # noqa: SLF001 - a documented API
    return "".join(traceback.format_stack(frame)) if frame else "the handler thread has exited\n"


@types.coroutine
def _resume(
    context: contextvars.Context,
    coroutine: Coroutine[Any, Any, Attempt | None],
    waits_for: object,
    on_finished: Callable[[Attempt | None], None],
) -> Generator[Any, Any]:
    """Drive a suspended coroutine to completion in its own context, as a task would."""
    try:
        while True:
            try:
                sent = yield waits_for
            except BaseException as error:  # noqa: BLE001 - forwarded to the handler
                waits_for = context.run(coroutine.throw, error)
            else:
                waits_for = context.run(coroutine.send, sent)
    except StopIteration as end:
        on_finished(end.value)


class Threads:
    """A thread pool that grows on demand. It uses daemon threads so that a stuck handler cannot
    block exit.
    """

    def __init__(self, run: Callable[[Attempt], Attempt | None]) -> None:
        self._run = run
        self._queue: SimpleQueue[Attempt | None] = SimpleQueue()
        self._lock = threading.Lock()
        self._threads = 0
        self._busy = 0

    def start(self, attempt: Attempt) -> None:
        with self._lock:
            self._busy += 1
            if self._busy > self._threads:
                self._threads += 1
                name = f"anvilmq-handler-{self._threads}"
                threading.Thread(target=self._serve, name=name, daemon=True).start()
        self._queue.put(attempt)

    def stop(self) -> None:
        with self._lock:
            for _ in range(self._threads):
                self._queue.put(None)
            self._threads = 0

    def run_here(self, attempt: Attempt) -> None:
        """Run an attempt, and those that take over its slot, on the calling thread."""
        successor: Attempt | None = attempt
        while successor is not None:
            successor = self._run(successor)

    def _serve(self) -> None:
        while (attempt := self._queue.get()) is not None:
            self.run_here(attempt)
            with self._lock:
                self._busy -= 1
