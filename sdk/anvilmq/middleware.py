"""Middleware, which wraps the calls that add jobs and the attempts that run them."""

import contextlib
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager

from anvilmq._producer.enqueue import Enqueue
from anvilmq.context import Job

__all__ = ["Enqueue", "Middleware"]


class Middleware:
    """Base class for middleware. Override what you need, and call `Anvil.add_middleware`.

    Each method returns a context manager, so it is usually a generator decorated with
    `contextlib.contextmanager`. One instance serves all threads and jobs.
    """

    def enqueue(self, call: Enqueue) -> AbstractContextManager[object]:
        """Wrap a request that adds jobs. A bulk add sends one request per batch.

        This runs in the caller's thread and context. Raise an exception on entry to prevent the
        request. The caller always receives the request's error, even if the context manager
        suppresses it.

        Args:
            call: The request. Set its `headers` on entry, and read its `job_ids` on exit.
        """
        return contextlib.nullcontext()

    def attempt(self, job: Job) -> AbstractContextManager[object]:
        """Wrap an attempt: decoding the payload, calling the handler and encoding the result.

        This runs in the handler's process, thread and context. Raising an exception has the same
        effect as raising it in the handler. Suppressing the handler's exception completes the job
        without a result.

        Args:
            job: The running job.
        """
        return contextlib.nullcontext()

    def attempt_async(self, job: Job) -> AbstractAsyncContextManager[object]:
        """Wrap an attempt of an async handler.

        This calls `attempt` by default. Override it if you need to await.

        Args:
            job: The running job.
        """
        return _as_async(self.attempt(job))

    def step_try(self, job: Job, name: str) -> AbstractContextManager[object]:
        """Wrap one try of a durable handler's step.

        Raising an exception has the same effect as raising it in the step.

        Args:
            job: The running job.
            name: The name of the step.
        """
        return contextlib.nullcontext()

    def step_try_async(self, job: Job, name: str) -> AbstractAsyncContextManager[object]:
        """Wrap one try of an awaited step.

        This calls `step_try` by default. Override it if you need to await.

        Args:
            job: The running job.
            name: The name of the step.
        """
        return _as_async(self.step_try(job, name))

    def attempt_killed(self, job: Job, error: Exception) -> Exception | None:
        """Handle an attempt whose child process crashed or was killed, under process isolation.

        The context manager from `attempt` died with the child, so it never got to exit. This
        method runs in the worker's own process instead. Any exception that it raises is logged.

        Args:
            job: The job. Its `cause` is set if the worker killed the process, and None if the
                process crashed.
            error: A `HandlerCrashed` error, with the child's stack as a note if it is known.

        Returns:
            An exception that ends the attempt as though the handler had raised it, such as `Fail`,
            or None to fail the attempt and retry it. If the worker killed the process, the job's
            `cause` decides the outcome, and the return value is ignored.
        """
        return None

    def outbox_poll(self) -> AbstractContextManager[object]:
        """Wrap one poll of an outbox relay, for example to keep its queries out of traces."""
        return contextlib.nullcontext()

    def flush(self) -> None:
        """Send any data that the middleware has buffered, such as traces.

        With process isolation, a child process calls this after each attempt, because the child
        could be killed during its next job. The call runs in a background thread, and the child
        waits up to one second for it.
        """


@contextlib.asynccontextmanager
async def _as_async(manager: AbstractContextManager[object]) -> AsyncIterator[None]:
    with manager:
        yield
