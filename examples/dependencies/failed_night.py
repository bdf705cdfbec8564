"""Runs schedules.yaml for three nights on a simulated clock, and repairs the one that fails."""

import asyncio
import logging
from datetime import UTC, date, datetime
from pathlib import Path

import structlog

from anvilmq import Anvil, Fail, Job, testing

MANIFESTS = Path(__file__).with_name("schedules.yaml")

app = Anvil()
missing_files = {date(2030, 3, 19)}


@app.job(queue="reports", name="import")
async def import_orders(job: Job, _: object) -> None:
    if job.tick_date in missing_files:
        print(f"{job.tick_date} import failed")
        raise Fail("the file of orders is missing")
    print(f"{job.tick_date} import")


@app.job(queue="reports")
async def sales(job: Job, _: object) -> None:
    print(f"{job.tick_date} sales")


@app.job(queue="reports")
async def stock(job: Job, _: object) -> None:
    print(f"{job.tick_date} stock")


@app.job(queue="reports")
async def publish(job: Job, _: object) -> None:
    print(f"{job.tick_date} publish")


async def main() -> None:
    start = datetime(2030, 3, 18, tzinfo=UTC)
    async with testing.env(app, manifests=[MANIFESTS], start=start) as env:
        await env.advance("60h")
        for scheduler in await app.schedules():
            if scheduler.awaited_input:
                print(f"{scheduler.name} is waiting for {scheduler.awaited_input}")

        print("The file has arrived, so repair the import.")
        missing_files.clear()
        await app.repair("import", start)
        await env.advance("1m")


if __name__ == "__main__":
    # Hide the broker's log, and the traceback of the failure.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    logging.disable(logging.ERROR)
    asyncio.run(main())
