"""Producers and workers that use the public SDK and record what they observe."""

import asyncio
import itertools
import math
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import msgspec

from anvilmq import Anvil, Job, errors
from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import read_settings
from anvilmq.admin import Admin
from anvilmq_proto.v1 import job_service_pb2 as job_pb
from anvilmq_proto.v1 import types_pb2 as types_pb
from anvilmq_proto.v1 import worker_service_pb2 as worker_pb
from tests.support.history import Add, AddOutcome, End, Final, History, Start

PRODUCERS = 4
SLOTS = 16
TIMEOUT_S = 3


class Load:
    """Producers that each add one job at a time, and a handler for those jobs. Events are recorded
    in `history`.
    """

    def __init__(self, url: str, queue: str = "load") -> None:
        self.history = History()
        self.app = Anvil(url)
        self.queue = queue
        self.timed_queue = f"timed-{uuid.uuid4().hex}"
        self.stopping = False
        self._url = url
        self._numbers: Iterator[int] = itertools.count(1)
        self._acknowledgements = asyncio.Semaphore(0)

        @self.app.job(queue=queue, name="note", max_attempts=3)
        async def note(job: Job, args: str) -> None:
            with self.running(job, args):
                pass

        self.note = note
        self._timed_started = asyncio.Event()
        self._timed_may_finish = asyncio.Event()

        @self.app.job(
            queue=self.timed_queue, name="timed", max_attempts=3, attempt_timeout=f"{TIMEOUT_S}s"
        )
        async def timed(job: Job, args: str) -> None:
            with self.running(job, args):
                self._timed_started.set()
                await self._timed_may_finish.wait()

        self._timed = timed

    async def start_timed_job(self) -> None:
        """Start a job that has a short attempt timeout. A worker of this client must serve
        `timed_queue`.
        """
        payload = f"{self.timed_queue}-{next(self._numbers)}"
        self._timed_started.clear()
        self._timed_may_finish.clear()
        handle = await self._timed.add(payload)
        self.history.adds.append(Add(payload, AddOutcome.ACKNOWLEDGED, handle.id))
        await self._timed_started.wait()

    async def finish_timed_job(self) -> None:
        """Let the handler return, and wait until its timeout has passed. Call this during an
        outage.
        """
        self._timed_may_finish.set()
        await asyncio.sleep(TIMEOUT_S)

    @contextmanager
    def running(self, job: Job, payload: str) -> Iterator[None]:
        """Record the start and the end of a handler."""
        self.history.starts.append(
            Start(payload, job.id, job.starts, job.attempt, time.monotonic())
        )
        completed = False
        try:
            yield
            completed = True
        finally:
            self.history.ends.append(End(payload, job.id, job.starts, completed, time.monotonic()))

    async def produce(self, per_producer: int) -> None:
        """Add `per_producer` jobs from each producer, continuing through broker crashes."""
        async with asyncio.TaskGroup() as group:
            for _ in range(PRODUCERS):
                group.create_task(self._producer(per_producer))

    async def _producer(self, jobs: int) -> None:
        for _ in range(jobs):
            if self.stopping:
                return
            await self._add(f"job-{next(self._numbers)}")

    async def _add(self, payload: str) -> None:
        try:
            handle = await self.note.add(payload)
        except errors.Unavailable:
            self.history.adds.append(Add(payload, AddOutcome.UNKNOWN))
        else:
            self.history.adds.append(Add(payload, AddOutcome.ACKNOWLEDGED, handle.id))
            self._acknowledgements.release()

    async def acknowledged(self, adds: int) -> None:
        """Wait until `adds` more adds have been acknowledged."""
        self._acknowledgements = asyncio.Semaphore(0)
        for _ in range(adds):
            await self._acknowledgements.acquire()

    def stop_producing(self) -> None:
        """Stop each producer after its current add."""
        self.stopping = True

    async def drained(self, within_s: float = 60) -> None:
        """Wait for all jobs to finish and record their final states. The broker may still be
        restarting.
        """
        deadline = time.monotonic() + within_s
        while True:
            try:
                finals = await self._list()
            except errors.Unavailable:
                if time.monotonic() > deadline:
                    raise
            else:
                if all(final.state in ("completed", "failed", "cancelled") for final in finals):
                    self.history.finals = finals
                    return
                assert time.monotonic() < deadline, (
                    f"still open: {[f for f in finals if f.state != 'completed'][:5]}"
                )
            await asyncio.sleep(0.05)

    async def _list(self) -> list[Final]:
        async with admin(self._url) as client:
            return [final async for final in _all_jobs(client)]


@asynccontextmanager
async def admin(url: str, token: str | None = None) -> AsyncIterator[Admin]:
    """Open an admin client on the current event loop."""
    channel = Channel(read_settings(url=url, token=token))
    try:
        yield Admin(channel)
    finally:
        await channel.close()


async def _all_jobs(client: Admin) -> AsyncIterator[Final]:
    request = job_pb.ListJobsRequest(view=types_pb.JOB_VIEW_FULL, page_size=1000)
    while True:
        page = await client.list_jobs(request)
        for job in page.jobs:
            state = types_pb.JobState.Name(job.state).removeprefix("JOB_STATE_").lower()
            payload = msgspec.json.decode(job.data, type=str)
            timeout_s = job.policy.attempt_timeout_ms / 1_000 or math.inf
            timeouts = sum(
                attempt.outcome == types_pb.ATTEMPT_OUTCOME_TIMED_OUT for attempt in job.attempts
            )
            yield Final(
                payload,
                job.job_id,
                state,
                job.attempt,
                job.policy.max_attempts,
                job.stalled_count,
                timeout_s,
                timeouts,
            )
        request.page_token = page.next_page_token
        if not request.page_token:
            return


async def wait_for_worker(url: str, queue: str, condition: Callable[..., bool]) -> None:
    """Wait until the broker lists a worker for the queue that satisfies the condition."""
    async with admin(url) as client, asyncio.timeout(30):
        while True:
            page = await client.list_workers(worker_pb.ListWorkersRequest(queue=queue))
            if any(map(condition, page.workers)):
                return
            await asyncio.sleep(0.02)
