"""Keeps the jobs of sync handlers in the queue until a blocking test lets them run."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

from anvilmq._worker.runtime import WorkerRuntime
from anvilmq.jobs import JobDef

POLL_S: Final = 0.05


class ClaimGate:
    """Lets the worker request jobs from the queues with sync handlers only while the gate is
    open.
    """

    def __init__(self, handlers: Sequence[JobDef[Any, Any]]) -> None:
        self.queues = tuple(dict.fromkeys(job.queue for job in handlers if not job.is_async))
        self.async_handlers = [job for job in handlers if job.is_async and job.queue in self.queues]
        self._runtime: WorkerRuntime | None = None
        self._holders = 0

    def attach(self, runtime: WorkerRuntime) -> None:
        """Take control of a new worker."""
        self._runtime = runtime
        self._update()

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        self._holders += 1
        self._update()
        try:
            yield
        finally:
            self._holders -= 1
            self._update()

    async def admit_async_jobs(
        self,
        is_waiting: Callable[[JobDef[Any, Any]], Awaitable[bool]],
        settle: Callable[[], Awaitable[None]],
    ) -> None:
        """Open the gate briefly whenever an async handler that shares a queue with sync handlers
        has a job.
        """
        while self.async_handlers:
            await asyncio.sleep(POLL_S)
            if not self._holders and any([await is_waiting(job) for job in self.async_handlers]):
                with self.opened():
                    await settle()

    def _update(self) -> None:
        if self._runtime is None:
            return
        for slots in self._runtime.pools:
            if slots.queues == self.queues:
                slots.is_paused = not self._holders
                if slots.is_paused and slots.open_credit:
                    self._runtime.session.reopen()
                self._runtime.session.wake()
