"""The application that the survey's worker runs."""

import asyncio
from typing import Final

from anvilmq import Anvil, Job

QUEUE: Final = "survey"

app = Anvil()


@app.job(queue=QUEUE)
async def echo(_job: Job, value: object) -> object:
    return value


@app.job(queue=QUEUE)
def blocking(_job: Job, value: int) -> int:
    return value


@app.job(queue=QUEUE)
async def steps(job: Job, count: int) -> None:
    for number in range(count):
        await job.step(f"step-{number}", asyncio.sleep, 0)


@app.job(queue=QUEUE)
async def calls(job: Job, count: int) -> None:
    for number in range(count):
        await job.call(f"call-{number}", echo.spec(number))
