"""A suspended job takes one of its group's places, and leaves the others usable."""

import random

import pytest

from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.store.db.conversions import m0053_group_places
from tests.support.bundles import QUEUE, complete, ref
from tests.support.durable import for_signal, sleep, suspend
from tests.support.graphs import run_deferred_work
from tests.support.rules import rule
from tests.unit.conformance.grouping import configure, member, members, names, run_all

pytestmark = [rule("3.2"), pytest.mark.usefixtures("consistent_store")]


def await_review(store, *deliveries):
    store.settle(*(suspend(delivery, for_signal("review")) for delivery in deliveries))


def test_other_places_stay_usable(store):
    configure(store, group_concurrency=3)
    store.add(member("a1"))
    await_review(store, store.start())
    store.add(*members("a2 a3 a4 a5"))
    store.reopen()
    running = store.claim(9)
    assert names(running) == "a2 a3"
    store.settle(*map(complete, running))
    assert run_all(store) == "a4 a5"


def test_suspended_jobs_fill_the_group_and_resume_in_any_order(store):
    configure(store, group_concurrency=2)
    first, second, third = store.add(*members("a1 a2 a3"))
    await_review(store, *store.claim(9))
    assert store.claim(9) == []
    wait = store.job(third).wait
    assert (wait.reason, wait.holder) == (WaitReason.GROUP_BACKOFF, first)
    store.send(SendSignal(second, "review"))
    assert run_all(store) == "a2 a3"


@pytest.mark.parametrize("order_key", [None, 1])
def test_nothing_overtakes_a_suspended_job_in_a_group_with_one_place(store, order_key):
    (first,) = store.add(member("a1"))
    await_review(store, store.start())
    store.add(member("a2", order_key=order_key))
    assert store.claim(9) == []
    store.send(SendSignal(first, "review"))
    assert run_all(store) == "a1 a2"


def test_changing_the_concurrency_counts_the_suspended_jobs(store):
    first, second, _ = store.add(*members("a1 a2 a3"))
    await_review(store, store.start())
    configure(store, group_concurrency=2)
    await_review(store, store.start())
    configure(store, group_concurrency=1)
    store.send(SendSignal(second, "review"))
    assert store.claim(9) == []
    store.send(SendSignal(first, "review"))
    assert run_all(store) == "a1 a2 a3"


def test_retry_of_a_job_that_was_cancelled_while_suspended_waits_for_a_place(store):
    configure(store, group_concurrency=2)
    first, *_ = store.add(*members("a1 a2 a3"))
    await_review(store, *store.claim(9))
    store.cancel(first)
    assert names(store.claim(9)) == "a3"
    store.send(RetryJob(first))
    assert store.claim(9) == []


def test_demand_counts_the_woken_jobs_and_the_free_places(store):
    configure(store, group_concurrency=5)
    first, second, _ = store.add(*members("a1 a2 a3"))
    await_review(store, *store.claim(9))
    store.add(*members("a4 a5 a6 a7"))
    for job in (first, second):
        store.send(SendSignal(job, "review"))
    assert store.query(GetDemand(QUEUE)).runnable == 4
    assert sorted(names(store.claim(9)).split()) == ["a1", "a2", "a4", "a5"]


def test_upgrade_frees_the_places_behind_a_stored_suspended_head(store):
    store.add(*members("a1 a2 a3 a4"))
    await_review(store, store.start())
    database = store.store.database
    database.begin()
    # Earlier releases queued the suspended job at any concurrency, as this one does with one place.
    database.execute("UPDATE queues SET group_concurrency = 3")
    m0053_group_places.convert(database)
    database.commit()
    store.reopen()
    run_deferred_work(store)
    assert names(store.claim(9)) == "a2 a3"


@pytest.mark.parametrize("places", [1, 2, 4])
def test_random_histories_use_every_place_and_no_more(store, places):
    rng = random.Random(places)
    configure(store, group_concurrency=places)
    unstarted = store.add(*(member(f"a{number}") for number in range(40)))
    running = []
    wakes_at_ms = {}
    while unstarted or running or wakes_at_ms:
        for delivery in store.claim(9):
            if wakes_at_ms.pop(delivery.number, None) is None:
                assert ref(delivery) == unstarted.pop(0)
            running.append(delivery)
        in_progress = len(running) + len(wakes_at_ms)
        assert in_progress == places if unstarted else in_progress <= places
        assert all(at_ms > store.now_ms for at_ms in wakes_at_ms.values())
        if running:
            delivery = running.pop(rng.randrange(len(running)))
            if rng.random() < 0.5:
                store.settle(complete(delivery))
            else:
                nap_ms = rng.randint(1, 60)
                store.settle(suspend(delivery, sleep(f"nap-{delivery.starts}", nap_ms)))
                wakes_at_ms[delivery.number] = store.now_ms + nap_ms
        store.clock.advance(10)
