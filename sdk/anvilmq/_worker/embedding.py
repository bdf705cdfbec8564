"""Operations for an integration whose async handler passes its jobs to another framework's
worker.
"""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, cast

import msgspec

from anvilmq import errors
from anvilmq._jobs.attempts import Attempt
from anvilmq._transport import restart_file
from anvilmq._transport.settings import RESTART_FILE_VARIABLE
from anvilmq._worker.lease_keeper import LeaseKeeper
from anvilmq._worker.pools import Slots
from anvilmq._worker.runtime import WorkerRuntime
from anvilmq._worker.session import Session
from anvilmq.context import Job
from anvilmq_proto.v1.worker_service_pb2 import StepResult

_log = logging.getLogger("anvilmq.worker")

_MAX_STREAMED_BYTES: Final = 64 << 10
_SHARE_EVERY_S: Final = 0.1


def lease_token(job: Job) -> str:
    return _attempt(job).token


def interrupt_reason(job: Job) -> str:
    return _attempt(job).cause_text


def keep_lease(job: Job, keeper: LeaseKeeper | None) -> None:
    """Let only the broker end the job's lease, so that the worker resumes it after an outage of any
    length.
    """
    leases = cast("Session", _attempt(job).reports).leases
    if lease := leases.find(lease_token(job)):
        lease.expires_at = math.inf
        lease.owner.gives_up_at = math.inf
        if keeper is not None:
            keeper.keep(leases, lease)


def keep_spare_jobs(job: Job) -> None:
    """Let the job's pool prefetch a job for each slot while its jobs are short."""
    cast("Slots", _attempt(job).slots).keeps_spares = True


def hold_frames(job: Job, until: asyncio.Future[None]) -> None:
    """Delay the worker's next frame briefly, because the job will write when `until` resolves."""
    attempt = _attempt(job)
    session = cast("Session", attempt.reports)
    session.hold_frames(attempt)
    until.add_done_callback(lambda _: session.release_frames(attempt))


def waive_restart_grace(job: Job) -> None:
    """Ask for no restart grace period, because the job's work continues outside the worker and can
    be adopted.
    """
    attempt = _attempt(job)
    cast("Session", attempt.reports).waive_restart_grace(attempt)


def watch_restart_grace(job: Job, on_change: Callable[[float], None]) -> None:
    """Report when the restart grace period of the job's worker ends, now and after each change."""
    restart_grace = cast("Session", _attempt(job).reports).restart_grace
    restart_grace.on_change = on_change
    on_change(restart_grace.until)


def watch_outages(job: Job, on_change: Callable[[float], None]) -> None:
    """Report when the latest outage of the job's worker ends, now and after each change."""
    outage = cast("Session", _attempt(job).reports).outage
    outage.on_change = on_change
    on_change(outage.until)


@contextlib.contextmanager
def share_restart_grace(job: Job) -> Iterator[dict[str, str]]:
    """Yield the environment variables with which another program's calls wait as the job's do."""
    attempt = _attempt(job)
    loop = asyncio.get_running_loop()
    try:
        file = restart_file.Writer()
    except OSError as error:
        _log.debug("restart_grace_not_shared: %s", error)
        file = None
    if file is None:
        yield {}
        return
    timer: asyncio.Handle

    def share() -> None:
        nonlocal timer
        times = restart_file.Times()
        if attempt.cause is None:
            # A finite time ends the program's wait even if the worker is killed.
            now = time.monotonic()
            outage_until = min(attempt.outage_until, now) if now < attempt.gives_up_at else 0.0
            times = restart_file.Times(attempt.restart_grace_until, outage_until)
        file.set_times(times)
        attempt.set_pending(file, is_pending=any(times) and file.has_pending_calls())
        timer = loop.call_later(_SHARE_EVERY_S, share)

    timer = loop.call_soon(share)
    try:
        yield {RESTART_FILE_VARIABLE: file.path}
    finally:
        timer.cancel()
        attempt.set_pending(file, is_pending=False)
        file.remove()


async def replace_payload(job: Job, payload: object) -> None:
    """Replace a JSON payload, on the worker's stream if possible. This waits out an outage for as
    long as the job runs.
    """
    attempt, data = _attempt(job), msgspec.json.encode(payload)
    if len(data) <= _MAX_STREAMED_BYTES:
        step = StepResult(
            job_id=job.id, lease_token=attempt.token, value=data, replaces_payload=True
        )
        await attempt.reports.save_step(attempt, step)
        return None
    while True:
        try:
            return await job.update_payload(payload)
        except errors.Unavailable, errors.DeadlineExceeded:
            if job.cause is not None:
                raise
            await asyncio.sleep(1)


def resize(runtime: WorkerRuntime, queues: Sequence[str], concurrency: int) -> None:
    """Change the worker's only pool. Without queues, it is paused. Call this on the I/O loop."""
    (slots,) = runtime.pools
    if (
        set(queues) != set(() if slots.is_paused else slots.queues)
        and not runtime.dispatcher.is_shutting_down
    ):
        slots.queues, slots.is_paused = tuple(queues) or slots.queues, not queues
        runtime.session.reopen()
    runtime.handlers.start(slots.resize(concurrency))
    runtime.session.wake()


def _attempt(job: Job) -> Attempt:
    return job._attempt  # noqa: SLF001
