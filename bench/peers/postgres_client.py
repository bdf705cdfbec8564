"""The Procrastinate and DBOS counterpart of bench.client:
`python -m bench.peers.postgres_client LIBRARY URL ROLE [CONFIG]`.

The role `setup` creates the library's tables. The project does not depend on either library, so
they are imported by name.
"""

import asyncio
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Final

import msgspec
from msgspec.structs import asdict

from bench.client import Item, Producer, handled, in_daemon_thread, open_tally, send, time_worker
from bench.messages import MAX_ATTEMPTS, QUEUE, ProducerConfig, WorkerConfig

_CONNECTIONS: Final = 20
_FETCH_LOOPS: Final = 10
"""A Procrastinate worker fetches one job per round trip, so several of them share a process."""
_POLLING_INTERVAL_S: Final = 0.01
"""DBOS polls its queues, by default once per second."""


async def handle(producer: int, n: int, due_ns: int, pad: str) -> None:
    handled.add(Item(producer, n, due_ns, pad))


class Procrastinate:
    def __init__(self, url: str) -> None:
        library = import_module("procrastinate")
        logging.getLogger("procrastinate").setLevel(logging.ERROR)
        # The default pool checks each connection and opens a transaction, which makes four round
        # trips of each statement.
        self._pool = import_module("psycopg_pool").AsyncConnectionPool(
            url,
            min_size=_CONNECTIONS,
            configure=lambda connection: connection.set_autocommit(True),
            open=False,
        )
        self._app = library.App(connector=library.PsycopgConnector())
        self._task = self._app.task(name="item", queue=QUEUE, retry=MAX_ATTEMPTS - 1)(handle)

    async def set_up(self) -> None:
        async with self._pool:
            await self._open()
            await self._app.schema_manager.apply_schema_async()

    async def connect(self) -> Callable[[Item], Awaitable[object]]:
        await self._open()
        return lambda item: self._task.defer_async(**asdict(item))

    async def work(self, concurrency: int) -> None:
        await self._open()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(_FETCH_LOOPS):
                worker = self._app.run_worker_async(
                    concurrency=concurrency // _FETCH_LOOPS, install_signal_handlers=False
                )
                tasks.create_task(worker)

    async def _open(self) -> None:
        await self._pool.open(wait=True)
        await self._app.open_async(self._pool)


class Dbos:
    """Runs each job as a workflow without steps, which is the least that DBOS can queue."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._library = import_module("dbos")

    async def set_up(self) -> None:
        await asyncio.to_thread(self._launch)
        await asyncio.to_thread(self._library.DBOS.destroy)

    async def connect(self) -> Callable[[Item], Awaitable[object]]:
        # The asynchronous client runs each call in the default executor.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(_CONNECTIONS))
        client = self._library.DBOSClient(
            system_database_url=self._url, system_database_pool_size=_CONNECTIONS
        )
        options = {"queue_name": QUEUE, "workflow_name": "item"}
        return lambda item: client.enqueue_async(options, **asdict(item))

    async def work(self, concurrency: int) -> None:
        await asyncio.to_thread(self._launch)
        await self._library.DBOS.register_queue_async(
            QUEUE, worker_concurrency=concurrency, polling_interval_sec=_POLLING_INTERVAL_S
        )
        await asyncio.Event().wait()

    def _launch(self) -> None:
        dbos = self._library.DBOS
        config = {
            "name": "bench",
            "application_version": "1",
            "system_database_url": self._url,
            "sys_db_pool_size": _CONNECTIONS,
            "log_level": "ERROR",
        }
        dbos(config=config)
        dbos.workflow(name="item")(handle)
        dbos.launch()


class _Producer(Producer):
    def __init__(self, config: ProducerConfig, add: Callable[[Item], Awaitable[object]]) -> None:
        super().__init__(config)
        self._add = add

    async def add(self, payload: Item) -> None:
        await self._add(payload)


async def _work(library: Procrastinate | Dbos, config: WorkerConfig) -> None:
    with open_tally(config):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(library.work(config.concurrency))
            send(handled.results(await in_daemon_thread(time_worker)))
            os._exit(0)


async def main() -> None:
    name, url, role = sys.argv[1:4]
    library = Procrastinate(url) if name == "procrastinate" else Dbos(url)
    if role == "setup":
        await library.set_up()
    elif role == "worker":
        await _work(library, msgspec.json.decode(sys.argv[4], type=WorkerConfig))
    else:
        config = msgspec.json.decode(sys.argv[4], type=ProducerConfig)
        await _Producer(config, await library.connect()).produce()
        # Closing the connections is not part of the workload.
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
