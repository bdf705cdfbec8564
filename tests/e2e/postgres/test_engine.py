"""The engine sends a batch's writes with its commit, and repeats the batch if one of them fails."""

import asyncio

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.schedulers import UpsertScheduler
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import complete, new_job
from tests.support.rng import SeededRandom
from tests.unit.conformance.scheduling import spec
from tests.unit.engine.rig import Rig

VIOLATES_A_CONSTRAINT = {"priority": 1 << 30}


@pytest.fixture
async def rig(url):
    async with Rig(SqlStore(PostgresDatabase(url), rng=SeededRandom())) as rig:
        yield rig


async def count_round_trips(rig, action):
    """Count the round trips of an action's third call, whose statements are already prepared."""
    pipeline = rig.store.database.pipeline
    await action()
    await action()
    before = pipeline.round_trips
    await action()
    return pipeline.round_trips - before


async def test_add_that_starts_on_an_idle_worker_takes_one_round_trip(rig):
    worker = await rig.working()
    assert await count_round_trips(rig, rig.add_one) == 1
    assert len(worker.deliveries) == 3


async def test_completions_and_adds_share_one_round_trip(rig):
    worker = await rig.working()
    await rig.add_one()

    async def complete_and_add():
        settle = Settle([complete(worker.deliveries[-1])])
        await asyncio.gather(rig.broker.submit(settle), rig.broker.submit(AddJobs([new_job()])))

    assert await count_round_trips(rig, complete_and_add) == 1
    assert rig.store.counts() == {("mail", State.COMPLETED): 3, ("mail", State.ACTIVE): 1}


async def test_completing_a_job_and_claiming_the_next_takes_two_round_trips(rig):
    await rig.add(*[new_job()] * 10)
    worker = await rig.working(credit=1)

    async def take_next():
        worker.credit(1)
        await rig.settle(complete(worker.deliveries[-1]))

    assert await count_round_trips(rig, take_next) == 2
    assert len(worker.deliveries) == 4


@pytest.mark.parametrize("fields", [VIOLATES_A_CONSTRAINT, {"name": "a\0b"}])
async def test_unstorable_add_is_rejected_and_the_rest_of_its_batch_starts_once(rig, fields):
    worker = await rig.working(credit=3)
    jobs = [new_job(data=b"first"), new_job(**fields), new_job(data=b"last")]
    outcomes = await asyncio.gather(*(rig.broker.submit(AddJobs([job])) for job in jobs))
    assert list(map(type, outcomes)) == [AddedJobs, Rejection, AddedJobs]
    await rig.add(new_job(data=b"later"), new_job(data=b"no credit"))
    assert [delivery.data for delivery in worker.deliveries] == [b"first", b"last", b"later"]
    assert rig.store.counts() == {("mail", State.ACTIVE): 3, ("mail", State.WAITING): 1}
    assert rig.metric("anvilmq_internal_errors_total") == 0


async def test_ticks_fire_once_and_on_time_beside_a_rejected_add(rig):
    await rig.send(UpsertScheduler("report", spec(job=new_job("reports"))))
    for ticks in (1, 2, 3):
        rig.clock.advance(1_000)
        outcome = await rig.broker.submit(AddJobs([new_job(**VIOLATES_A_CONSTRAINT)]))
        await rig.engine.settle()
        assert isinstance(outcome, Rejection)
        assert rig.store.counts() == {("reports", State.WAITING): ticks}


async def test_completion_of_a_vanished_job_is_rejected_without_affecting_its_batch(rig):
    worker = await rig.working(credit=1)
    await rig.add_one()
    rig.store.database.execute("DELETE FROM jobs")
    settled, added = await asyncio.gather(
        rig.broker.submit(Settle([complete(worker.deliveries[0])])),
        rig.broker.submit(AddJobs([new_job()])),
    )
    assert settled.reason == "INTERNAL_ERROR"
    assert isinstance(added, AddedJobs)
