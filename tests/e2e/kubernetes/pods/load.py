"""A load generator, and a handler that logs the start and end of each attempt.

load.py produce LABEL   Add jobs until stdin closes.
                        Print "added PAYLOAD SECONDS JOB" or "unknown PAYLOAD SECONDS".
load.py finals LABEL    Wait for the jobs to finish.
                        Print "final PAYLOAD JOB STATE ATTEMPT MAX_ATTEMPTS STALLED".
"""

import asyncio
import itertools
import json
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from anvilmq import Anvil, Job, errors
from anvilmq.admin import Admin
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_proto.v1 import job_service_pb2, types_pb2

PRODUCERS = 4
PAUSE_S = 0.1
ADD_TIMEOUT = "2m"
"""The timeout is longer than any outage, so the slowest add measures the outage."""
TERMINAL_STATES = ("completed", "failed", "cancelled")
FLAGS = Path(tempfile.gettempdir())
"""The directory in which a test creates files to change what the handlers do."""

app = Anvil()


# On a slow machine, a test adds more jobs than a queue keeps by default, and the oldest would look
# lost.
@app.job(queue="reports", name="note", max_attempts=5, retain_completed="1h")
async def note(job: Job, args: str) -> None:
    """Sleep briefly, so that a disruption always interrupts some running jobs."""
    print("started", args, job.id, job.starts, job.attempt, time.monotonic(), flush=True)
    completed = False
    try:
        await asyncio.sleep(0.05)
        completed = True
    finally:
        print("ended", args, job.id, job.starts, int(completed), time.monotonic(), flush=True)


@app.job(queue="reports", name="trial")
async def trial(job: Job, args: None) -> str:
    """Save a step, and then sleep until the test promotes the job."""

    async def sign_up() -> str:
        print("signed up", flush=True)
        return "signed up"

    result = await job.step("sign-up", sign_up)
    await job.sleep("trial", "14d")
    return result


class DeclinedError(Exception):
    def __init__(self, code: int) -> None:
        super().__init__("card declined")
        self.code = code


@app.job(queue="reports", name="order", max_attempts=1)
async def order(job: Job, args: None) -> str:
    """Catch the failure of a step, and sleep until the test promotes the job."""

    async def charge() -> str:
        print("charging", job.id, flush=True)
        raise DeclinedError(402)

    try:
        return await job.step("charge", charge)
    except DeclinedError as error:
        await job.sleep("grace", "14d")
        return f"{error}: {error.code}"


@app.job(queue="reports", name="refund", strict=True)
async def refund(job: Job, args: None) -> str:
    """Save a step and sleep until the test promotes the job. A broken worker fails before it
    reaches that step.
    """

    async def reserve() -> str:
        print("reserving", job.id, flush=True)
        return "reserved"

    if (FLAGS / "broken").exists():
        print("breaking", job.id, flush=True)
        raise KeyError("currency")
    result = await job.step("reserve", reserve)
    await job.sleep("cool-off", "14d")
    return result


@app.job(queue="reports", name="migrate")
async def migrate(job: Job, args: object) -> None:
    print("migrating", job.id, flush=True)
    if not (FLAGS / "unlocked").exists():
        raise RuntimeError("the table is locked")


@app.job(queue="reports", name="announce")
async def announce(job: Job, args: dict[str, str]) -> str:
    print("announced", args["text"], flush=True)
    return args["text"]


@app.job(queue="reports", name="take-turn")
async def take_turn(job: Job, args: dict[str, str]) -> None:
    print("turn", args["text"], flush=True)


@app.job(queue="reports", name="deploy")
async def deploy(job: Job, args: object) -> None:
    print("deployed", flush=True)


async def produce(label: str) -> None:
    numbers, stop = itertools.count(1), asyncio.Event()
    async with app, asyncio.TaskGroup() as group:
        for _ in range(PRODUCERS):
            group.create_task(_producer(label, numbers, stop))
        await asyncio.to_thread(sys.stdin.read)
        stop.set()


async def _producer(label: str, numbers: Iterator[int], stop: asyncio.Event) -> None:
    while not stop.is_set():
        payload = f"{label}-{next(numbers)}"
        started = time.monotonic()
        try:
            handle = await note.add(payload, labels={"test": label}, timeout=ADD_TIMEOUT)
        except errors.Unavailable:
            print("unknown", payload, time.monotonic() - started, flush=True)
        else:
            print("added", payload, time.monotonic() - started, handle.id, flush=True)
        await asyncio.sleep(PAUSE_S)


async def finals(label: str) -> None:
    # A pod may be ready before its Service routes to it.
    async with open_admin(Connection(timeout_s=30)) as admin:
        jobs = await _list(admin, label)
        while not all(job[2] in TERMINAL_STATES for job in jobs):
            await asyncio.sleep(0.2)
            jobs = await _list(admin, label)
    for job in jobs:
        print("final", *job, flush=True)


async def _list(admin: Admin, label: str) -> list[tuple[str, str, str, int, int, int]]:
    jobs = []
    job_filter = job_service_pb2.JobFilter(queue="reports", labels={"test": label})
    request = job_service_pb2.ListJobsRequest(
        filter=job_filter, view=types_pb2.JOB_VIEW_FULL, page_size=1000
    )
    while True:
        page = await admin.list_jobs(request)
        for job in page.jobs:
            state = types_pb2.JobState.Name(job.state).removeprefix("JOB_STATE_").lower()
            payload = json.loads(job.data)
            jobs.append(
                (
                    payload,
                    job.job_id,
                    state,
                    job.attempt,
                    job.policy.max_attempts,
                    job.stalled_count,
                )
            )
        if not page.next_page_token:
            return jobs
        request.page_token = page.next_page_token


if __name__ == "__main__":
    asyncio.run({"produce": produce, "finals": finals}[sys.argv[1]](sys.argv[2]))
