"""Five schedules are repaired after an outage, although the broker is killed halfway."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from pathlib import Path

from anvilmq import Anvil, Graph, Job
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import until

NAMES = tuple(f"billing-{n}" for n in range(5))
STEPS = ("extract", "load", "publish")
FAILURES = 8
"""The number of failed runs of each schedule."""


@rule("6.17")
async def test_each_selected_tick_completes_once_in_order_without_overlap(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        app = Anvil(broker.url)
        failing_steps = {name: STEPS[index % len(STEPS)] for index, name in enumerate(NAMES)}
        failures: list[str] = []
        # An immediate repeat is not listed, because the kill can lose the result of an attempt.
        starts: defaultdict[str, list[tuple[datetime | None, str]]] = defaultdict(list)

        @app.job(queue="billing", max_attempts=1)
        async def work(job: Job, step: str) -> None:
            name = job.scheduler or ""
            if failing_steps.get(name) == step:
                failures.append(name)
                raise ConnectionError("the warehouse is down")
            if starts[name][-1:] != [(job.tick_at, step)]:
                starts[name].append((job.tick_at, step))

        graph = Graph("billing")
        earlier = []
        for step in STEPS:
            earlier = [graph.step(step, work.spec(step), depends_on=earlier)]

        async def count_outcomes(outcome: str) -> int:
            return sum([len(await app.ticks(name, outcomes=[outcome])) for name in NAMES])

        async with app, app.worker(concurrency=16):
            for name in NAMES:
                await app.schedule(name, graph, every="200ms", limit=FAILURES, concurrency_policy="forbid")
            await until(lambda: count_outcomes("failed"), lambda count: count == FAILURES * len(NAMES))
            failing_steps.clear()
            since = datetime.fromtimestamp(1, UTC)
            expected = {}
            for index, name in enumerate(NAMES):
                ticks = [tick.tick_at for tick in reversed(await app.ticks(name, outcomes=["failed"]))]
                await app.backfill(name, ticks[1], ticks[1] + timedelta(milliseconds=1))
                remaining_steps = STEPS[index % len(STEPS) :]
                expected[name] = [(tick, step) for tick in ticks if tick != ticks[1] for step in remaining_steps]
            starts.clear()
            for name in NAMES:
                assert (await app.repair(name, since)).selected_count == FAILURES - 1
                await app.repair(name, since)
            await until(lambda: count_outcomes("completed"), lambda count: count >= 3 * len(NAMES))
            await asyncio.to_thread(broker.kill_all)
            await asyncio.to_thread(broker.start)
            await until(lambda: count_outcomes("completed"), lambda count: count == FAILURES * len(NAMES))
    assert len(failures) == FAILURES * len(NAMES)
    assert starts == expected
