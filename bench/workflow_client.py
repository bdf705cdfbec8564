"""Runs ten-step workflows on one system and prints its steps per second. It fails if a step is lost
or runs twice.
"""

import asyncio
import importlib
import itertools
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

STEPS: Final = 10
_WARM_UP_S: Final = 2.0
_runs: list[tuple[int, int]] = []


def step(workflow: int, total: int) -> int:
    _runs.append((workflow, total))
    return total + 1


async def step_async(workflow: int, total: int) -> int:
    return step(workflow, total)


async def measure(
    run_workflow: Callable[[int], Awaitable[int]], inflight: int, seconds: float
) -> float:
    numbers, stopping = itertools.count(), asyncio.Event()

    async def repeat() -> None:
        while not stopping.is_set():
            if (total := await run_workflow(next(numbers))) != STEPS:
                sys.exit(f"error: a workflow returned {total} instead of {STEPS}")

    async with asyncio.TaskGroup() as group:
        for _ in range(inflight):
            group.create_task(repeat())
        await asyncio.sleep(_WARM_UP_S)
        before, began = len(_runs), time.monotonic()
        await asyncio.sleep(seconds)
        rate = (len(_runs) - before) / (time.monotonic() - began)
        stopping.set()
    if Counter(_runs) != Counter(itertools.product(range(next(numbers)), range(STEPS))):
        sys.exit("error: a step was lost or ran twice")
    return rate


async def on_anvilmq(url: str, inflight: int, seconds: float) -> float:
    from anvilmq import Anvil, Job

    app = Anvil(url)

    @app.job(queue="workflows")
    async def workflow(job: Job, number: int) -> int:
        total = 0
        for index in range(STEPS):
            total = await job.step(f"step-{index}", step_async, number, total)
        return total

    async def run_workflow(number: int) -> int:
        return await (await workflow.add(number)).result()

    async with app, app.worker(concurrency=inflight):
        return await measure(run_workflow, inflight, seconds)


async def on_dbos(url: str, inflight: int, seconds: float, *, use_threads: bool) -> float:
    """Call workflows directly, which is the fastest way to start them, with one connection for
    each.
    """
    dbos: Any = importlib.import_module("dbos").DBOS
    dbos(
        config={
            "name": "bench",
            "system_database_url": url,
            "sys_db_pool_size": inflight,
            "log_level": "ERROR",
        }
    )
    durable_step, durable_step_async = dbos.step()(step), dbos.step()(step_async)

    def workflow(number: int) -> int:
        total = 0
        for _ in range(STEPS):
            total = durable_step(number, total)
        return total

    async def workflow_async(number: int) -> int:
        total = 0
        for _ in range(STEPS):
            total = await durable_step_async(number, total)
        return total

    blocking, asynchronous = dbos.workflow()(workflow), dbos.workflow()(workflow_async)
    dbos.launch()
    loop = asyncio.get_running_loop()
    with ThreadPoolExecutor(inflight) as threads:
        run_workflow = (
            (lambda number: loop.run_in_executor(threads, blocking, number))
            if use_threads
            else asynchronous
        )
        rate = await measure(run_workflow, inflight, seconds)
    dbos.destroy()
    return rate


if __name__ == "__main__":
    system, url, inflight, seconds = sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])
    if system.startswith("dbos"):
        print(asyncio.run(on_dbos(url, inflight, seconds, use_threads=system == "dbos-threads")))
    else:
        print(asyncio.run(on_anvilmq(url, inflight, seconds)))
