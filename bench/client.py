"""A benchmark producer or worker process: `python -m bench.client ROLE CONFIG`.

The harness sends `go` and `stop` on standard input. The client prints `ready`, and later its
results as JSON. Timestamps use CLOCK_MONOTONIC, which all processes on a machine share.
"""

import asyncio
import mmap
import resource
import sys
import threading
import time
from array import array
from collections.abc import Awaitable, Callable, Iterator
from concurrent import futures
from contextlib import contextmanager
from pathlib import Path

import msgspec
from msgspec.structs import replace

from anvilmq import Anvil, Job, Spec
from bench.messages import (
    MAX_ATTEMPTS,
    QUEUE,
    WARM_UP,
    Produced,
    ProducerConfig,
    Worked,
    WorkerConfig,
    trace_headers,
)

_WARM_UP_INFLIGHT = 8


class Item(msgspec.Struct):
    """A job payload, with the time at which it was due to be added and padding to the requested
    size.
    """

    producer: int
    n: int
    due_ns: int
    pad: str


app = Anvil()


class _Handled:
    """Records the jobs that this worker has handled."""

    def __init__(self) -> None:
        self.keys = array("q")
        self.wait_us = array("q")
        self.started_ns = array("q")
        self.count = 0
        self.tally: mmap.mmap | None = None
        self.offset = 0
        self.handler_s = 0.0

    def add(self, item: Item) -> None:
        now = time.monotonic_ns()
        if item.n < WARM_UP:
            self.keys.append(item.producer << 32 | item.n)
            self.wait_us.append((now - item.due_ns) // 1_000)
            self.started_ns.append(now)
        self.count += 1
        if self.tally is not None:
            self.tally[self.offset : self.offset + 8] = self.count.to_bytes(8, sys.byteorder)

    def results(self, cpu_seconds: float) -> Worked:
        return Worked(
            self.keys.tolist(), self.wait_us.tolist(), self.started_ns.tolist(), cpu_seconds
        )


handled = _Handled()


@app.job(queue=QUEUE, name="item", max_attempts=MAX_ATTEMPTS)
async def item(_job: Job, args: Item) -> None:
    handled.add(args)
    if handled.handler_s:
        await asyncio.sleep(handled.handler_s)


def _spec(payload: Item) -> Spec[None]:
    return item.spec(payload, headers=trace_headers())


def tree(nodes: list[Spec[None]]) -> Spec[None]:
    """Build a flow with one root and three inner nodes, which share the remaining nodes as
    leaves.
    """
    root, inner, leaves = nodes[0], nodes[1:4], nodes[4:]
    below = [
        replace(
            spec, children={str(n): leaf for n, leaf in enumerate(leaves[offset :: len(inner)])}
        )
        for offset, spec in enumerate(inner)
    ]
    return replace(root, children={str(n): spec for n, spec in enumerate(below)})


# ---------------------------------------------------------------------------------------- producers


async def produce(config: ProducerConfig) -> None:
    async with app:
        await Producer(config).produce()


class Producer:
    def __init__(self, config: ProducerConfig) -> None:
        self._config = config
        bare = len(msgspec.json.encode(Item(config.index, 10_000, time.monotonic_ns(), "")))
        self._pad = "x" * max(0, config.payload - bare)
        self.ack_us = array("q")

    def item(self, n: int, due_ns: int) -> Item:
        return Item(self._config.index, n, due_ns, self._pad)

    async def add(self, payload: Item) -> None:
        await item.add(payload, headers=trace_headers())

    async def produce(self) -> None:
        """Warm up, wait for the harness, add the jobs and report."""
        numbers = range(WARM_UP, WARM_UP + self._config.warm_up)
        for first in range(0, len(numbers), _WARM_UP_INFLIGHT):
            await asyncio.gather(
                *(self.add(self.item(n, 0)) for n in numbers[first : first + _WARM_UP_INFLIGHT])
            )
        send("ready")
        await in_daemon_thread(input)
        cpu, began = cpu_s(), time.monotonic_ns()
        await self.run()
        send(
            Produced(
                len(self.ack_us), began, time.monotonic_ns(), cpu_s() - cpu, self.ack_us.tolist()
            )
        )

    def produce_blocking(self, add: Callable[[Item], object]) -> None:
        """Do the same as `produce` with a blocking function, which has one add in flight."""
        for n in range(self._config.warm_up):
            add(self.item(WARM_UP + n, 0))
        send("ready")
        input()
        cpu, began = cpu_s(), time.monotonic_ns()
        for n in range(self._config.jobs):
            payload = self.item(n, time.monotonic_ns())
            add(payload)
            self.ack_us.append((time.monotonic_ns() - payload.due_ns) // 1_000)
        send(
            Produced(
                len(self.ack_us), began, time.monotonic_ns(), cpu_s() - cpu, self.ack_us.tolist()
            )
        )

    async def run(self) -> None:
        await {
            "add": self._run_add,
            "grouped": self._run_grouped,
            "bulk": self._run_bulk,
            "rate": self._run_rate,
            "flow": self._run_flow,
        }[self._config.mode]()

    async def _run_add(self) -> None:
        await self._saturate(1, lambda items: self.add(items[0]))

    async def _run_grouped(self) -> None:
        index, groups = self._config.index, self._config.groups
        await self._saturate(
            1,
            lambda items: item.add(
                items[0], group_id=f"{index}-{items[0].n % groups}", headers=trace_headers()
            ),
        )

    async def _run_bulk(self) -> None:
        await self._saturate(self._config.batch, lambda items: app.add_bulk(map(_spec, items)))

    async def _run_flow(self) -> None:
        await self._saturate(
            self._config.batch, lambda items: app.add_flow(tree([*map(_spec, items)]))
        )

    async def _saturate(self, size: int, add: Callable[[list[Item]], Awaitable[object]]) -> None:
        """Add all jobs, `size` per call, with `inflight` concurrent calls."""
        firsts = iter(range(0, self._config.jobs, size))

        async def add_sequentially() -> None:
            for first in firsts:
                due_ns = time.monotonic_ns()
                await add(
                    [
                        self.item(n, due_ns)
                        for n in range(first, min(first + size, self._config.jobs))
                    ]
                )
                taken = (time.monotonic_ns() - due_ns) // 1_000
                self.ack_us.extend([taken] * min(size, self._config.jobs - first))

        async with asyncio.TaskGroup() as group:
            for _ in range(self._config.inflight):
                group.create_task(add_sequentially())

    async def _add_when_due(self, n: int, due_ns: int) -> None:
        await self.add(self.item(n, due_ns))
        self.ack_us.append((time.monotonic_ns() - due_ns) // 1_000)

    async def _run_rate(self) -> None:
        every_ns = 1_000_000_000 / self._config.rate
        start = time.monotonic_ns() + 10_000_000 + self._config.phase * every_ns
        async with asyncio.TaskGroup() as group:
            for n in range(self._config.jobs):
                due_ns = int(start + n * every_ns)
                if (early := due_ns - time.monotonic_ns()) > 0:
                    await asyncio.sleep(early / 1e9)
                group.create_task(self._add_when_due(n, due_ns))


# ------------------------------------------------------------------------------------------ workers


async def work(config: WorkerConfig) -> None:
    handled.handler_s = config.handler_ms / 1000
    with open_tally(config):
        async with (
            app,
            app.worker(queues=[QUEUE], concurrency=config.concurrency, prefetch=config.prefetch),
        ):
            cpu = await in_daemon_thread(time_worker)
        send(handled.results(cpu))


def time_worker() -> float:
    """Report that the worker is ready, and return the CPU seconds that it uses between `go` and
    `stop`.
    """
    send("ready")
    input()
    cpu = cpu_s()
    input()
    return cpu_s() - cpu


@contextmanager
def open_tally(config: WorkerConfig) -> Iterator[None]:
    with Path(config.tally).open("r+b") as file, mmap.mmap(file.fileno(), 0) as counters:
        handled.tally, handled.offset = counters, config.index * 8
        yield
        handled.tally = None


# ------------------------------------------------------------------------------------------ harness


def in_daemon_thread[T](function: Callable[[], T]) -> Awaitable[T]:
    """Call a function that waits for the harness. `asyncio.to_thread` would keep a client that has
    failed alive.
    """
    future: futures.Future[T] = futures.Future()

    def run() -> None:
        try:
            future.set_result(function())
        except EOFError:
            future.set_exception(SystemExit("the harness has exited"))

    threading.Thread(target=run, daemon=True).start()
    return asyncio.wrap_future(future)


def send(message: str | msgspec.Struct) -> None:
    text = message if isinstance(message, str) else msgspec.json.encode(message).decode()
    print(text, flush=True)


def cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def main() -> None:
    role, config = sys.argv[1:3]
    if role == "worker":
        asyncio.run(work(msgspec.json.decode(config, type=WorkerConfig)))
    elif (producer := msgspec.json.decode(config, type=ProducerConfig)).mode == "blocking":
        Producer(producer).produce_blocking(
            lambda payload: item.add_sync(payload, headers=trace_headers())
        )
    else:
        asyncio.run(produce(producer))


if __name__ == "__main__":
    main()
