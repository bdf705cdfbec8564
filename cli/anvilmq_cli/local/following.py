"""Waits for the run of `anvilmq try`, and cancels it after Ctrl-C or an unexpected error."""

import asyncio
import contextlib
import signal
from collections.abc import Coroutine, Iterator
from typing import Any, Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_cli.calls import results
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.logs import LogPrinter
from anvilmq_cli.local import wrapping
from anvilmq_cli.local.approving import Approver
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Ending(NamedTuple):
    """How the wait for a run has ended.

    Attributes:
        job: The finished root job, or None if a second Ctrl-C ended the wait.
        error: The unexpected error for which the run was cancelled, if any.
    """

    job: types_pb2.Job | None
    error: BaseException | None


class Interrupts:
    """Counts the signals that ask the command to stop."""

    def __init__(self) -> None:
        self.first = asyncio.Event()
        self.second = asyncio.Event()
        self._next = asyncio.Event()

    @contextlib.contextmanager
    def handled(self) -> Iterator[None]:
        """Count SIGINT, SIGTERM and SIGHUP in the block, so that they do not end the process."""
        loop = asyncio.get_running_loop()
        for number in _SIGNALS:
            loop.add_signal_handler(number, self._count)
        try:
            yield
        finally:
            for number in _SIGNALS:
                loop.remove_signal_handler(number)

    async def unless_signalled[T](self, work: Coroutine[Any, Any, T]) -> T | None:
        """Return the result of `work`, or cancel it and return None at the next signal."""
        self._next.clear()
        task = asyncio.create_task(work)
        signalled = asyncio.create_task(self._next.wait())
        await asyncio.wait([task, signalled], return_when=asyncio.FIRST_COMPLETED)
        signalled.cancel()
        task.cancel()
        await asyncio.wait([task])
        return None if task.cancelled() else task.result()

    def _count(self) -> None:
        """Set `first` on the first signal, and `second` on any later one."""
        if self.first.is_set():
            self.second.set()
        self.first.set()
        self._next.set()


async def follow(
    cli: Cli,
    admin: Admin,
    job_id: str,
    logs: LogPrinter,
    approver: Approver,
    interrupts: Interrupts,
) -> Ending:
    """Print the run's logs and decide its approvals until it finishes.

    The first Ctrl-C cancels the run, and so does an error in the logs or the approvals. The wait
    continues while the run cleans up, unless a second Ctrl-C ends it.
    """
    error: BaseException | None = None

    async def cancel(reason: str) -> None:
        wrapping.note(cli.terminal, "cancelling the run; press Ctrl-C again to skip its clean-up")
        with contextlib.suppress(errors.CallError):  # The run may have just finished.
            await admin.cancel_job(CancelJobRequest(job_id=job_id, reason=reason))

    async def give_up(unexpected: Exception) -> None:
        nonlocal error
        error = unexpected
        interrupts.first.set()  # The next Ctrl-C skips the clean-up.
        await cancel("the command failed")

    async def wait() -> types_pb2.Job:
        try:
            return await results.create_waiter(cli, admin).wait(job_id, logs.print_new_lines)
        except Exception as unexpected:  # noqa: BLE001 - it is raised again after the clean-up
            await give_up(unexpected)
            return await results.create_waiter(cli, admin).wait(job_id)

    async def decide() -> None:
        try:
            await approver.run(admin)
        except Exception as unexpected:  # noqa: BLE001 - it is raised again after the clean-up
            await give_up(unexpected)

    async def cancel_when_interrupted() -> None:
        await interrupts.first.wait()
        if error is None:
            await cancel("interrupted")
        await interrupts.second.wait()

    finished = asyncio.create_task(wait())
    stopped = asyncio.create_task(cancel_when_interrupted())
    deciding = asyncio.create_task(decide())
    try:
        await asyncio.wait([finished, stopped], return_when=asyncio.FIRST_COMPLETED)
        return Ending(finished.result() if finished.done() else None, error)
    finally:
        for task in (finished, stopped, deciding):
            task.cancel()
