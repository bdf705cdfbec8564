"""Fixtures that start a gateway and an engine."""

from contextlib import AsyncExitStack

import pytest

from anvilmq_broker.domain.queues.limits import Limits as StoreLimits
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.store import SqlStore
from tests.support import recycled_memory
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.unit.gateway.harness import GatewayHarness


@pytest.fixture
async def start():
    """Return a function that starts a GatewayHarness with its own engine. Its options are passed to
    the GatewayHarness.
    """
    cleanup = AsyncExitStack()

    async def start_harness(*, max_queue_jobs=0, **options):
        clock = FakeClock()
        database = cleanup.enter_context(recycled_memory.database())
        store = SqlStore(database, rng=SeededRandom(), limits=StoreLimits(max_queue_jobs))
        engine = InprocEngine(store, clock, held=True)
        cleanup.push_async_callback(engine.stop)
        await engine.start()
        admin = GatewayHarness(engine, await engine.connect(), clock)
        harness = GatewayHarness(engine, await engine.connect(), clock, admin=admin, **options)
        harness.store = store
        return harness

    async with cleanup:
        yield start_harness


@pytest.fixture
async def harness(start):
    return await start()
