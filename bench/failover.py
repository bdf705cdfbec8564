"""Measures the downtime that clients see when the leader of three replicas on PostgreSQL fails.

A producer and a worker are connected to each surviving replica. The downtime is the longest pause
in acknowledged adds on either replica, or in deliveries, and includes the SDK's retry delays. Every
acknowledged job must run exactly once.
"""

import argparse
import asyncio
import itertools
import logging
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, AsyncExitStack
from typing import Final

from anvilmq import Anvil, Job
from bench import harness, report
from bench.broker import resident_mib
from tests.support.replicas import Replica, replica_set, start_all, wait_for_leader
from tests.support.waiting import until

NAME = "failover"
ABOUT = "crash, freeze and shutdown of the leader on PostgreSQL: downtime and memory per replica"

_Fault = Callable[[Replica], AbstractContextManager[None]]
_FAULTS: Final[dict[str, _Fault]] = {
    "kill -9": Replica.killed,
    "freeze": Replica.frozen,
    "SIGTERM": Replica.stopped,
}
_COLUMNS = [
    report.Column("add_ms", "adds paused, ms"),
    report.Column("delivery_ms", "deliveries paused, ms"),
    report.Column("leader_mib", "leader RSS, MiB"),
    report.Column("standby_mib", "standby RSS, MiB"),
]
_TARGETS: Final = "Targets: 2,000 ms after kill -9, 6,000 ms after a freeze, and 300 MiB per replica (one gateway)."
_WARM_S: Final = 0.5


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--producers", type=int, default=4, help="adds in flight per replica (default 4)"
    )


def run(options: argparse.Namespace) -> report.Result:
    from tests.support import postgres

    logging.getLogger("anvilmq").setLevel(logging.ERROR)
    with (
        harness.temporary_directory(options.directory) as directory,
        postgres.server().schema() as url,
        replica_set(directory, url, ["127.0.0.1"] * 3) as replicas,
    ):
        cases = asyncio.run(_run_cases(options, replicas))
    return report.Result(NAME, "Failover on PostgreSQL", _COLUMNS, cases, [_TARGETS])


async def _run_cases(options: argparse.Namespace, replicas: list[Replica]) -> list[report.Case]:
    await start_all(replicas)
    cases = [report.Case(name, []) for name in _FAULTS]
    for case in cases * options.runs:
        case.runs.append(await _measure(options, replicas, _FAULTS[case.name]))
    # A replica that has only just been restarted cannot stop cleanly.
    await wait_for_leader(replicas)
    return cases


async def _measure(
    options: argparse.Namespace, replicas: list[Replica], fault: _Fault
) -> dict[str, float]:
    leader = await wait_for_leader(replicas)
    survivors = [replica for replica in replicas if replica is not leader]
    deliveries: list[tuple[str, float]] = []
    clients = [_Client(replica.url, deliveries) for replica in survivors]
    async with AsyncExitStack() as stack:
        for client in clients:
            await stack.enter_async_context(client.app)
            await stack.enter_async_context(client.app.worker(queues=[NAME], concurrency=16))
        producing = asyncio.gather(
            *(client.produce(options.payload) for client in clients * options.producers)
        )
        await until(
            lambda: bool(deliveries) and all(client.added for client in clients), in_thread=True
        )
        await asyncio.sleep(_WARM_S)
        memory = {"leader_mib": _rss_mib(leader), "standby_mib": max(map(_rss_mib, survivors))}
        with fault(leader):
            await wait_for_leader(survivors)
            for client in clients:
                client.stopping = True
            await producing
            added = Counter(job_id for client in clients for job_id in client.added)
            await until(lambda: len(deliveries) >= len(added), in_thread=True)
    if Counter(job_id for job_id, _ in deliveries) != added:
        raise SystemExit("error: a job was lost or delivered twice")
    return memory | {
        "add_ms": max(_longest_pause_ms(list(client.added.values())) for client in clients),
        "delivery_ms": _longest_pause_ms([at_s for _, at_s in deliveries]),
    }


class _Client:
    def __init__(self, url: str, deliveries: list[tuple[str, float]]) -> None:
        self.app = Anvil(url)
        self.added: dict[str, float] = {}
        self.stopping = False

        @self.app.job(queue=NAME)
        async def note(job: Job, _args: str) -> None:
            deliveries.append((job.id, time.monotonic()))

        self._note = note

    async def produce(self, payload_bytes: int) -> None:
        while not self.stopping:
            handle = await self._note.add("x" * payload_bytes, timeout="60s")
            self.added[handle.id] = time.monotonic()


def _longest_pause_ms(times_s: list[float]) -> float:
    return 1_000 * max(later - earlier for earlier, later in itertools.pairwise(times_s))


def _rss_mib(replica: Replica) -> float:
    return sum(map(resident_mib, [replica.process.pid, *replica.children()]))
