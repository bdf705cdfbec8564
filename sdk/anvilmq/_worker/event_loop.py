"""Runs the event loop of a dedicated worker process, which handlers must not be able to stop."""

import asyncio
import logging
import traceback
from collections.abc import Callable
from concurrent import futures
from typing import Any

from anvilmq._durable import asyncio_internals
from anvilmq._transport.restarts import CALLER

_log = logging.getLogger("anvilmq.worker")


class _Executor(futures.ThreadPoolExecutor):
    """Attributes a function's calls to the job that submitted it, so that they wait for a restart.

    Like asyncio's own executor, it passes on no other context variable.
    """

    def submit[**P, T](
        self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> futures.Future[T]:
        caller = CALLER.get()

        def run() -> T:
            with CALLER.set(caller):
                return fn(*args, **kwargs)

        return super().submit(run)


def create() -> asyncio.AbstractEventLoop:
    """Create a loop for handlers."""
    loop = asyncio.new_event_loop()
    loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
    return loop


def run_until_done(future: asyncio.Future[Any]) -> None:
    """Run the future's loop until it is done, even if a handler's task calls `sys.exit` or
    `loop.stop`.
    """
    loop = future.get_loop()
    done = False

    def stop(_: object) -> None:
        nonlocal done
        done = True
        loop.stop()

    future.add_done_callback(stop)
    while not done:
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            frames = traceback.walk_tb(error.__traceback__)
            if not any(asyncio_internals.runs_callback(frame) for frame, _ in frames):
                # The exception did not come from a task or a callback of the loop, so the
                # application's own signal handler raised it in order to exit.
                raise
            # The task has stored the exception too, so a handler that awaits it fails as usual.
            _log.warning(
                "task_tried_to_exit: a task raised %s", type(error).__name__, exc_info=error
            )


def close(loop: asyncio.AbstractEventLoop, timeout_s: float) -> None:
    """Cancel the remaining tasks, wait briefly for them, and close the loop."""
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        run_until_done(loop.create_task(asyncio.wait(tasks, timeout=timeout_s)))
    run_until_done(loop.create_task(loop.shutdown_asyncgens()))
    loop.close()
