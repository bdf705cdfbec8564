"""Keeps a program from running on without one of its background tasks."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any


@contextlib.contextmanager
def essential(*tasks: asyncio.Task[Any]) -> Iterator[None]:
    """Interrupt the block with RuntimeError if one of the tasks ends during it.

    A task group alone is not enough, because it ignores a task that returns or is cancelled.
    """
    owner = asyncio.current_task()
    assert owner is not None
    ended: list[asyncio.Task[Any]] = []
    is_in_block = True

    def interrupt(task: asyncio.Task[Any]) -> None:
        # An owner that is being cancelled already, for example by a task group, must clean up.
        if is_in_block and not owner.cancelling():
            ended.append(task)
            owner.cancel()

    for task in tasks:
        task.add_done_callback(interrupt)
    try:
        yield
    except asyncio.CancelledError:
        if not ended or owner.uncancel():
            raise
        [task] = ended
        cause = None if task.cancelled() else task.exception()
        raise RuntimeError(f"an essential task has ended: {task!r}") from cause
    finally:
        is_in_block = False
