"""Killing broker processes under load never loses an acknowledged job or starts an attempt twice or
early.
"""

import asyncio
import random
from pathlib import Path

import pytest

from tests.e2e.processes.flow_load import FlowLoad
from tests.e2e.processes.load import SLOTS, Load
from tests.support import thorough
from tests.support.broker_process import BrokerProcess
from tests.support.history import AddOutcome
from tests.support.rules import rule

ROUNDS = thorough.size("ANVILMQ_TEST_ROUNDS", 4)
KILLS = (("engine",), ("gateway",), ("engine", "gateway"))
"""The kills in one round. More than this would trigger the supervisor's longer restart delays and
its crash limit.
"""
ADDS_BETWEEN_KILLS = 30
SEED = 20_260


@pytest.mark.timeout(400)
@rule("8")
@rule("1.4")
@rule("5.2")
async def test_repeated_kills_under_load_preserve_delivery_guarantees(
    broker: BrokerProcess,
) -> None:
    rng = random.Random(SEED)
    load = Load(broker.url)
    flows = FlowLoad(load, random.Random(SEED))
    broker.start()
    async with load.app, load.app.worker(queues=["load"], concurrency=SLOTS):
        producing = asyncio.gather(load.produce(per_producer=1_000_000), flows.produce())
        for _ in range(ROUNDS):
            for parts in KILLS:
                await _kill(broker, load, rng, parts)
            # Restart the whole broker gracefully between rounds, while the load continues.
            assert await asyncio.to_thread(broker.stop) == 0
            await asyncio.to_thread(broker.start)
        load.stop_producing()
        await producing
        await load.drained()
    assert await asyncio.to_thread(broker.stop) == 0
    merges = {outcome.value: count for outcome, count in flows.merges.items()}
    print(f"seed {SEED}: {len(load.history.adds)} adds, merges {merges}")
    assert load.history.violations() == []
    assert flows.merges[AddOutcome.ACKNOWLEDGED] > 0
    assert flows.merges[AddOutcome.REJECTED] > 0


async def _kill(
    broker: BrokerProcess, load: Load, rng: random.Random, parts: tuple[str, ...]
) -> None:
    """Kill the processes at a random moment and wait for the broker to recover."""
    await load.acknowledged(ADDS_BETWEEN_KILLS)
    await asyncio.sleep(rng.uniform(0, 0.05))
    for part in parts:
        broker.kill(part)
    await asyncio.to_thread(broker.wait_gone_and_back, parts)


@rule("8")
@pytest.mark.parametrize("commit_interval", ["0", "20ms"])
async def test_acknowledged_jobs_survive_killing_all_processes(
    broker: BrokerProcess, commit_interval: str
) -> None:
    broker.settings["ANVILMQ_COMMIT_INTERVAL"] = commit_interval
    broker.start()
    load = Load(broker.url)
    flows = FlowLoad(load, random.Random(SEED))
    async with load.app:
        producing = asyncio.gather(load.produce(per_producer=1_000_000), flows.produce())
        for _ in range(3):
            await load.acknowledged(ADDS_BETWEEN_KILLS)
            broker.kill_all()
            await asyncio.to_thread(broker.start)
        load.stop_producing()
        await producing
        async with load.app.worker(queues=["load"], concurrency=SLOTS):
            await load.drained()
    assert broker.stop() == 0
    assert load.history.violations() == []


@pytest.mark.parametrize("part", ["engine", "gateway"])
@rule("8")
async def test_add_with_a_lost_response_is_not_duplicated_even_without_an_idempotency_key(
    tmp_path: Path, part: str
) -> None:
    with BrokerProcess(tmp_path) as broker:
        load = Load(broker.url)
        async with load.app:
            await load.note.add("warm")
            adding = [asyncio.create_task(load.note.add(f"job-{n}")) for n in range(200)]
            await asyncio.sleep(0)
            broker.kill(part)
            handles = await asyncio.gather(*adding)
            async with load.app.worker(queues=["load"], concurrency=SLOTS):
                await load.drained()
        assert len({handle.id for handle in handles}) == 200
        assert len(load.history.finals) == 201


@rule("1.5")
async def test_jobs_that_finish_in_time_during_an_outage_are_completed(
    broker: BrokerProcess,
) -> None:
    broker.start()
    load = Load(broker.url)
    async with load.app, load.app.worker(queues=[load.timed_queue]):
        for stop in (broker.stop, broker.kill_all):
            await load.start_timed_job()
            await asyncio.to_thread(stop)
            await load.finish_timed_job()
            await asyncio.to_thread(broker.start)
            await load.drained()
        for part in (None, "engine", "gateway"):
            await load.start_timed_job()
            with broker.frozen(part):
                await load.finish_timed_job()
            await load.drained()
    assert load.history.violations() == []
