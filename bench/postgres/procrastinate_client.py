"""The Procrastinate counterpart of bench.client, with the same protocol.

As its documentation recommends for short jobs, the task is async and the worker's pool can grow to one connection per
slot plus one. LISTEN/NOTIFY is on, bulk adds use batch deferral, and nothing is logged per job. A run is too short
for autovacuum, so the producer analyzes the jobs table once it has filled it.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
import sys
import time
from typing import Any

import msgspec
from msgspec.structs import asdict

from bench.client import Item, Producer, cpu_s, handled, open_tally, send
from bench.messages import MAX_ATTEMPTS, QUEUE, WARM_UP, Produced, ProducerConfig, WorkerConfig

# Procrastinate is not a dependency of the project, so the type checker cannot resolve it.
procrastinate = importlib.import_module("procrastinate")
_DEFAULT_POOL_SIZE = 4


async def handle(producer: int, n: int, due_ns: int, pad: str) -> None:
    handled.add(Item(producer, n, due_ns, pad))


def create_app(url: str, max_connections: int) -> Any:
    app = procrastinate.App(
        connector=procrastinate.PsycopgConnector(conninfo=url, max_size=max(_DEFAULT_POOL_SIZE, max_connections))
    )
    app.task(name="item", queue=QUEUE, retry=MAX_ATTEMPTS - 1)(handle)
    return app


class DeferringProducer(Producer):
    async def produce(self, url: str) -> None:
        async with create_app(url, _DEFAULT_POOL_SIZE).open_async() as app:

            async def defer(items: list[Item]) -> None:
                await app.tasks["item"].batch_defer_async(*map(asdict, items))

            await defer([self.item(WARM_UP + n, time.monotonic_ns()) for n in range(8)])
            send("ready")
            await asyncio.to_thread(input)
            cpu, began = cpu_s(), time.monotonic_ns()
            await self._saturate(self._config.batch if self._config.mode == "bulk" else 1, defer)
            await app.connector.execute_query_async("ANALYZE procrastinate_jobs")
            send(Produced(len(self.ack_us), began, time.monotonic_ns(), cpu_s() - cpu, self.ack_us.tolist()))


async def work(url: str, config: WorkerConfig) -> None:
    with open_tally(config):
        async with create_app(url, config.concurrency + 1).open_async() as app, asyncio.TaskGroup() as tasks:
            worker = tasks.create_task(app.run_worker_async(concurrency=config.concurrency))
            send("ready")
            await asyncio.to_thread(input)
            cpu = cpu_s()
            await asyncio.to_thread(input)
            send(handled.results(cpu_s() - cpu))
            worker.cancel()


def main() -> None:
    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    url, role, config = sys.argv[1:]
    if role == "producer":
        asyncio.run(DeferringProducer(msgspec.json.decode(config, type=ProducerConfig)).produce(url))
    else:
        asyncio.run(work(url, msgspec.json.decode(config, type=WorkerConfig)))


if __name__ == "__main__":
    main()
