"""A worker's handler that says what it starts and ends, and beside it, for the same worker:

load.py produce OF   adds until its input ends; a line for each: "added PAYLOAD SECONDS JOB", "unknown PAYLOAD SECONDS"
load.py finals OF    waits until all that was added so has ended; a line for each:
                     "final PAYLOAD JOB STATE ATTEMPT MAX_ATTEMPTS STALLED"
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Iterator

from anvilmq import Anvil, Job, errors
from anvilmq.admin import Admin
from anvilmq.cli.connections import Connection, open_admin
from anvilmq_proto.v1 import job_service_pb2, types_pb2

PRODUCERS = 4
PAUSE_S = 0.02
"""Between two adds of a producer: the broker is at work all the time, and logs stay readable."""
PATIENCE = "2m"
"""Longer than any outage: an add that is open meanwhile tells by its seconds how long it was."""
ENDED = ("completed", "failed", "cancelled")

app = Anvil()


@app.job(queue="reports", name="note", max_attempts=5)
async def note(job: Job, args: str) -> None:
    """Takes a moment, so that some are always running."""
    print("started", args, job.id, job.starts, job.attempt, time.monotonic(), flush=True)
    completed = False
    try:
        await asyncio.sleep(0.05)
        completed = True
    finally:
        print("ended", args, job.id, job.starts, int(completed), time.monotonic(), flush=True)


async def produce(of: str) -> None:
    """Each producer awaits one answer at a time."""
    numbers, stop = itertools.count(1), asyncio.Event()
    async with app, asyncio.TaskGroup() as group:
        for _ in range(PRODUCERS):
            group.create_task(_producer(of, numbers, stop))
        await asyncio.to_thread(sys.stdin.read)
        stop.set()


async def _producer(of: str, numbers: Iterator[int], stop: asyncio.Event) -> None:
    while not stop.is_set():
        payload = f"{of}-{next(numbers)}"
        began = time.monotonic()
        try:
            handle = await note.add(payload, labels={"of": of}, timeout=PATIENCE)
        except errors.Unavailable:
            print("unknown", payload, time.monotonic() - began, flush=True)
        else:
            print("added", payload, time.monotonic() - began, handle.id, flush=True)
        await asyncio.sleep(PAUSE_S)


async def finals(of: str) -> None:
    """Looks until nothing is open."""
    # A pod may be ready before its Service leads to it.
    async with open_admin(Connection(timeout_s=30)) as admin:
        found = await _list(admin, of)
        while not all(each[2] in ENDED for each in found):
            await asyncio.sleep(0.2)
            found = await _list(admin, of)
    for each in found:
        print("final", *each, flush=True)


async def _list(admin: Admin, of: str) -> list[tuple[str, str, str, int, int, int]]:
    found = []
    chosen = job_service_pb2.JobFilter(queue="reports", labels={"of": of})
    request = job_service_pb2.ListJobsRequest(filter=chosen, view=types_pb2.JOB_VIEW_FULL, page_size=1000)
    while True:
        page = await admin.list_jobs(request)
        for job in page.jobs:
            state = types_pb2.JobState.Name(job.state).removeprefix("JOB_STATE_").lower()
            payload = json.loads(job.data)
            found.append((payload, job.job_id, state, job.attempt, job.policy.max_attempts, job.stalled_count))
        if not page.next_page_token:
            return found
        request.page_token = page.next_page_token


if __name__ == "__main__":
    asyncio.run({"produce": produce, "finals": finals}[sys.argv[1]](sys.argv[2]))
