"""A Python service that adds and runs jobs, and prints what happens. service.cjs does the same in
Node.js.

Its long jobs run, and it keeps adding short ones, until the file `finish` exists.
"""

import asyncio
import logging
from pathlib import Path

from anvilmq import Anvil, Job, errors

LONG_JOBS = 4
app = Anvil()


def report(event: str, detail: object = "") -> None:
    print(event, detail, flush=True)


def should_finish() -> bool:
    return Path("finish").exists()


@app.job(queue="python")
async def run(job: Job, kind: str) -> str:
    report("started", job.id)
    while kind == "long" and not should_finish():  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    return "x" * 200_000 if kind == "large" else ""


async def main() -> None:
    async with app.worker(concurrency=16):
        handles = [await run.add("long") for _ in range(LONG_JOBS)]
        results = asyncio.gather(*(handle.result() for handle in handles))
        while not should_finish():
            try:
                report("added", (await run.add("short")).id)
            except errors.AnvilError as error:
                report("failed", error)
            await asyncio.sleep(0.5)
        await results
        report("finished")
        await asyncio.Event().wait()


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(message)s")
    asyncio.run(main())
