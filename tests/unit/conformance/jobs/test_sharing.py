"""Jobs that become due one at a time are shared between workers, and a job that a worker gave up
prefers another.
"""

import pytest

from anvilmq_broker.domain.messages.admin import PromoteJob
from anvilmq_broker.domain.messages.workers import Pool
from tests.support.bundles import QUEUE, configure, fail, new_job, ref, release, slots
from tests.support.rules import rule


def connect(rig, name, concurrency, credit):
    worker = rig.worker(name)
    worker.pools = [Pool(1, [QUEUE], concurrency)]
    return worker.open().credit(credit)


@rule("1.3")
@pytest.mark.parametrize(
    ("concurrency", "credit"), [(4, 4), (4, 12), (10, 100), (64, 300), (500, 1_000)]
)
async def test_jobs_that_become_due_one_at_a_time_reach_each_worker_in_turn(
    rig, concurrency, credit
):
    workers = [connect(rig, name, concurrency, credit) for name in "abc"]
    await rig.add(*(new_job(delay_ms=1_000 * number) for number in range(1, 10)))
    for _ in range(9):
        await rig.engine.advance(1_000)
    assert [len(worker.deliveries) for worker in workers] == [3, 3, 3]


@rule("1.3")
@pytest.mark.parametrize("settings", [{}, {"max_active": 1}])
@pytest.mark.parametrize("concurrency", [4, 500])
async def test_promoted_job_that_a_worker_is_holding_reaches_the_other_worker(
    rig, settings, concurrency
):
    await rig.send(configure(**settings))
    old = connect(rig, "old", concurrency, 2 * concurrency)
    held = await rig.add_one()
    await rig.settle(release(old.deliveries[0], delay_ms=60_000))
    new = connect(rig, "new", concurrency, 2 * concurrency)
    await rig.send(PromoteJob(held))
    assert (len(old.deliveries), list(map(ref, new.deliveries))) == (1, [held])


def claim_for(store, offered):
    batch = store.store.begin(store.now_ms)
    started = batch.claim(QUEUE, offered)
    batch.commit()
    return {item.delivery.name: item.slot.worker_id for item in started}


@rule("1.3")
@pytest.mark.parametrize("give_up", [fail, release])
@pytest.mark.parametrize(
    ("offered", "expected"),
    [("aaab", {"old": "b", "new": "a"}), ("ba", {"old": "b", "new": "a"}), ("a", {"old": "a"})],
)
def test_job_prefers_a_worker_that_has_not_given_it_up_but_does_not_wait(
    store, give_up, offered, expected
):
    store.add_one(name="old")
    store.settle(give_up(store.start(worker_id="a")))
    store.clock.advance(60_000)
    store.add_one(name="new")
    assert claim_for(store, [slot for name in offered for slot in slots(1, name)]) == expected


def test_job_takes_the_slot_of_an_earlier_job_to_avoid_its_last_worker(store):
    store.add_one(name="old")
    delivery = store.start(worker_id="a")
    store.add_one(name="new")
    store.clock.advance(1)
    store.settle(release(delivery))
    assert claim_for(store, [*slots(1, "b"), *slots(1, "a")]) == {"new": "a", "old": "b"}
