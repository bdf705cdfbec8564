"""Durable handlers that record each execution and each acknowledged result of their steps in a
shared file.
"""

import os
import uuid

from anvilmq import Anvil, Job

app = Anvil()
LIMITS = {"queue": "QUEUE", "lease": "1s", "max_stalled": 100, "max_attempts": 1}
JOURNAL = os.open("../journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def record(event, job, step, value):
    os.write(JOURNAL, f"{event} {job.id}/{step} {job.starts} {value}\n".encode())
    return value


def effect(job, step) -> str:
    return record("ran", job, step, uuid.uuid4().hex)


@app.job(**LIMITS)
async def echo(job: Job, value: str) -> str:
    return value


@app.job(**LIMITS)
async def in_loop(job: Job, args: None) -> list:
    for step in "abc":
        record("saved", job, step, await job.step(step, effect, job, step))
    raced = record("saved", job, "race", await job.wait_for_signal("race", timeout="300ms"))
    await job.sleep("nap", "20ms")
    record("saved", job, "d", await job.step("d", effect, job, "d"))
    return [raced, await job.call("echo", echo.spec(await job.wait_for_signal("go")))]


@app.job(**LIMITS, isolation="process")
def in_child_process(job: Job, args: None) -> list:
    for step in "abc":
        record("saved", job, step, job.step_sync(step, effect, job, step))
    raced = record("saved", job, "race", job.wait_for_signal_sync("race", timeout="300ms"))
    job.sleep_sync("nap", "20ms")
    record("saved", job, "d", job.step_sync("d", effect, job, "d"))
    return [raced, job.call_sync("echo", echo.spec(job.wait_for_signal_sync("go")))]
