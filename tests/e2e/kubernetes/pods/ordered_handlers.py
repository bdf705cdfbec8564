"""A handler that logs when and where each scheduled job runs."""

import asyncio
import socket
import time

from anvilmq import Anvil, Job

app = Anvil()


@app.job(queue="reports")
async def build(job: Job, _args: dict[str, str]) -> None:
    started = time.time()
    # Every fifth tick is slow, so that the group's next job would overlap it if the broker allowed
    # that.
    tick = job.tick_at.timestamp()
    await asyncio.sleep(3 if tick % 5 == 0 else 0.01)
    print(f"ran {started} {time.time()} {tick} {job.group_id} {socket.gethostname()}", flush=True)
