"""A Python worker that writes when each of its effects begins and ends, as `worker.cjs` does."""

import asyncio
import os
import time
import uuid
from pathlib import Path

from anvilmq import Anvil, Job

LEDGER = Path(os.environ["LEDGER"])
app = Anvil()


def note(job, plan, effect, edge):
    with LEDGER.open("a") as ledger:
        ledger.write(f"{job.group_id} {plan['position']} {effect} {edge}\n")


def apply(job, plan, seconds=0.02):
    """Make one effect. Like a blocking call, it ignores every interruption."""
    effect = uuid.uuid4().hex
    note(job, plan, effect, "begin")
    time.sleep(seconds)
    while job.starts == 1 and "gate" in plan and not Path(plan["gate"]).exists():
        time.sleep(0.02)
    note(job, plan, effect, "end")


@app.job(queue="python")
def work(job: Job, plan: dict) -> None:
    is_first_start = job.starts == 1
    if plan["kind"] == "suspends":
        job.step_sync("before", apply, job, plan)
        job.sleep_sync("nap", "400ms")
    apply(job, plan, 0.8 if is_first_start and plan["kind"] == "times out" else 0.02)
    if is_first_start and plan["kind"] in ("retries", "fails", "times out"):
        raise ConnectionError("the database is restarting")


async def main():
    async with app, app.worker(concurrency=16):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
