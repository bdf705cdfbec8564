"""The Procrastinate counterpart of bench.client, with the same protocol.

As its documentation recommends for short jobs, the task is async and the worker's pool can grow to
one connection per slot plus one. LISTEN/NOTIFY is on, bulk adds use batch deferral, and nothing is
logged per job. A run is too short for autovacuum, so the producer analyzes the jobs table once it
has filled it.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
import sys
from typing import Any

import msgspec
from msgspec.structs import asdict

from bench.client import Item, Producer, handled, in_daemon_thread, open_tally, send, time_worker
from bench.messages import MAX_ATTEMPTS, QUEUE, ProducerConfig, WorkerConfig

# Procrastinate is not a dependency of the project, so the type checker cannot resolve it.
procrastinate = importlib.import_module("procrastinate")
_DEFAULT_POOL_SIZE = 4


async def handle(producer: int, n: int, due_ns: int, pad: str) -> None:
    handled.add(Item(producer, n, due_ns, pad))


def create_app(url: str, max_connections: int) -> Any:
    app = procrastinate.App(
        connector=procrastinate.PsycopgConnector(
            conninfo=url, max_size=max(_DEFAULT_POOL_SIZE, max_connections)
        )
    )
    app.task(name="item", queue=QUEUE, retry=MAX_ATTEMPTS - 1)(handle)
    return app


class DeferringProducer(Producer):
    def __init__(self, config: ProducerConfig, url: str) -> None:
        super().__init__(config)
        self._app = create_app(url, _DEFAULT_POOL_SIZE)

    async def add(self, payload: Item) -> None:
        await self._defer([payload])

    async def produce(self) -> None:
        async with self._app.open_async():
            await super().produce()

    async def run(self) -> None:
        await self._saturate(self._config.batch if self._config.mode == "bulk" else 1, self._defer)
        await self._app.connector.execute_query_async("ANALYZE procrastinate_jobs")

    async def _defer(self, items: list[Item]) -> None:
        await self._app.tasks["item"].batch_defer_async(*map(asdict, items))


async def work(url: str, config: WorkerConfig) -> None:
    with open_tally(config):
        async with (
            create_app(url, config.concurrency + 1).open_async() as app,
            asyncio.TaskGroup() as tasks,
        ):
            worker = tasks.create_task(app.run_worker_async(concurrency=config.concurrency))
            send(handled.results(await in_daemon_thread(time_worker)))
            worker.cancel()


def main() -> None:
    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    url, role, config = sys.argv[1:]
    if role == "producer":
        asyncio.run(
            DeferringProducer(msgspec.json.decode(config, type=ProducerConfig), url).produce()
        )
    else:
        asyncio.run(work(url, msgspec.json.decode(config, type=WorkerConfig)))


if __name__ == "__main__":
    main()
