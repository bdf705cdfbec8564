"""Jobs that are written together are stored and delivered as if each had been written alone."""

import random

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.store import protocol
from anvilmq_broker.store.memory import MemoryStore
from tests.support.bundles import NO_BACKOFF, new_job, policy, slots
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.scheduling import Schedules

SHARED = [
    {},
    {"name": "other"},
    {"lifo": True},
    {"lifo": True, "name": "other"},
    {"delay_ms": 50},
    {"expires_after_ms": 50},
    {"policy": policy(max_attempts=5, attempt_timeout_ms=70)},
    {"policy": policy(backoff=NO_BACKOFF, retain_failed_ms=0)},
]


def random_job(rng, number, shared):
    own = {
        "data": rng.randbytes(rng.randrange(4)),
        "content_type": "text/plain",
        "priority": rng.randrange(3),
        "headers": {"n": str(number)},
        "labels": {"n": f"é{number}"},
        "key": f"k{number}",
    }
    fields = {name: value for name, value in own.items() if rng.random() < 0.4} | rng.choice(shared)
    if "lifo" not in fields and rng.random() < 0.3:
        fields |= {"group_id": f"g {number}", "order_key": rng.choice([None, 0, number])}
    return new_job(**fields)


@pytest.fixture
def alone(clock):
    """A second store, which gets one job per transaction."""
    driver = StoreDriver(lambda: MemoryStore(rng=SeededRandom()), clock)
    yield driver
    driver.store.stop()


@pytest.mark.usefixtures("consistent_store")
@pytest.mark.parametrize("as_flows", [False, True])
@pytest.mark.parametrize("seed", range(6))
def test_batch_stores_the_same_jobs_as_separate_transactions(store, alone, seed, as_flows):
    rng = random.Random(seed)
    shared = rng.sample(SHARED, 2 + seed)
    jobs = [random_job(rng, number, shared) for number in range(60)]
    if as_flows:
        trees = [
            [NewNode(job, index - 1, "k") for index, job in enumerate(jobs[at : at + 3])]
            for at in range(0, 60, 3)
        ]
        commands = [AddFlows([tree]) for tree in trees]
    else:
        commands = [AddJobs([job]) for job in jobs]
    store.batch(*commands)
    for command in commands:
        alone.send(command)
    assert store.rows()["jobs"] == alone.rows()["jobs"]
    assert len(store.rows()["jobs"]) == 60


@pytest.mark.usefixtures("consistent_store")
@pytest.mark.parametrize("grouped", [False, True])
@pytest.mark.parametrize("size", [5, 60])
def test_jobs_that_start_directly_equal_jobs_that_are_claimed(store, alone, size, grouped):
    rng = random.Random(size)
    shared = [options for options in SHARED if not {"lifo", "delay_ms"} & options.keys()]
    jobs = [
        replace(
            random_job(rng, n, shared),
            priority=n // 4,
            group_id=f"g{n}" if grouped else "",
            order_key=None,
        )
        for n in range(size)
    ]
    for driver in (store, alone):
        driver.add_one(delay_ms=1_000)
    refs = store.add(*jobs, idle=[protocol.Slot(f"w {n % 3}") for n in range(size)])
    direct = [effect.delivery for effect in store.effects if isinstance(effect, protocol.Started)]
    alone.add(*jobs)
    claimed = [alone.start(worker_id=f"w {n % 3}") for n in range(size)]
    assert [replace(one, token="") for one in direct] == [replace(one, token="") for one in claimed]
    assert [store.job(ref) for ref in refs] == [alone.job(ref) for ref in refs]


@pytest.mark.parametrize("idle", [0, 2, 4])
def test_runs_with_the_same_options_keep_their_own_scheduler_and_tick(store, idle):
    schedules = Schedules(store)
    expected = {
        f"s{n}": schedules.define(f"s{n}", cron=f"{n + 1} 0 0 1 1 *").next_tick_at_ms
        for n in range(4)
    }
    store.clock.advance(max(expected.values()) - store.now_ms)
    effects = schedules.fire(*schedules.due, idle=slots(idle))
    assert {name: schedules.ticks(name) for name in expected} == {
        name: [tick] for name, tick in expected.items()
    }
    deliveries = [effect.delivery for effect in effects if isinstance(effect, protocol.Started)]
    assert len(deliveries) == idle
    for delivery in deliveries:
        (run,) = schedules.runs(delivery.scheduler)
        assert (delivery.number, delivery.tick_at_ms) == (run.number, run.tick_at_ms)
