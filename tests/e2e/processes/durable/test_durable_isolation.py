"""Saved failures, messages and compensation in handlers that run in child processes."""

import pytest

from anvilmq import Anvil, errors, fixed
from tests.e2e.processes.worker_process import WorkerProcess
from tests.support.waiting import until

APP = """
import asyncio
import os
import time
from pathlib import Path

from anvilmq import Anvil, CancelRequested, Job

app = Anvil()
JOURNAL = Path("../journal")


class Declined(Exception):
    pass


def record(job, event):
    with JOURNAL.open("a") as journal:
        print(event, file=journal)
    if event.startswith("charge"):
        raise Declined(event)


def crash_once():
    if "crash" not in JOURNAL.read_text():
        record(None, "crash")
        os._exit(1)


@app.job(queue="QUEUE", isolation="process")
def blocking(job: Job, args: None) -> None:
    job.compensate_on_cancel_sync()
    try:
        job.step_sync("charge", lambda: record(job, f"charge in start {job.starts}"))
    except Declined:
        crash_once()
        card = job.receive_sync("new-card", "card", str)
        try:
            job.step_sync("hold", lambda: record(job, f"hold {card}") or time.sleep(600))
        except CancelRequested:
            job.step_sync("release", record, job, "release")
            raise


@app.job(queue="QUEUE", isolation="process")
async def in_loop(job: Job, args: None) -> None:
    async def hold():
        card = await job.receive("new-card", "card", str)
        await asyncio.sleep(0.05)
        await job.step("hold", lambda: record(job, f"hold {card}") or asyncio.sleep(600))

    await job.compensate_on_cancel()
    try:
        await job.step("charge", lambda: record(job, f"charge in start {job.starts}"))
    except Declined:
        crash_once()
        try:
            await asyncio.gather(job.wait_for_signal("never"), hold())
        finally:
            await job.step("release", record, job, "release")
"""


async def test_isolated_handlers_keep_their_path_across_a_crash_and_compensate(broker, tmp_path):
    journal = tmp_path / "journal"
    broker.start()
    with WorkerProcess(broker, tmp_path / "worker", "q", shop=APP):
        async with Anvil(broker.url) as app:
            for name in ("blocking", "in_loop"):
                journal.write_text("")
                handle = await app.ref("q", name).add(None, backoff=fixed("20ms"))
                await handle.send("card", "visa")
                await until(handle.info, lambda _: "hold" in journal.read_text(), interval=0.05)
                await handle.cancel()
                with pytest.raises(errors.JobCancelled):
                    await handle.result()
                assert journal.read_text().splitlines() == [
                    *["charge in start 1"] * 3,
                    "crash",
                    "hold visa",
                    "release",
                ]
