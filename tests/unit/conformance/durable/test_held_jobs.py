"""Patched jobs go only to workers that support patches, and completions report unread input."""

import pytest

from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.checkpoints import Details, Kind, NewStep, SaveSteps, SendSignal
from anvilmq_broker.store.protocol import InputUnread, Slot
from tests.support.bundles import QUEUE, complete, lease
from tests.support.durable import sleep, suspend
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")


def add_patched(store, decision, **options):
    store.add_one(**options)
    running = store.start()
    store.send(SaveSteps([NewStep(lease(running), "check", decision, kind=Kind.PATCH)]))
    store.settle(suspend(running, sleep("nap", 1)))
    return running.number


def claim(store, *workers):
    store.clock.advance(1)
    batch = store.store.begin(store.now_ms)
    started = batch.claim(
        QUEUE, [Slot(worker, supports_patches=worker == "new") for worker in workers]
    )
    batch.commit()
    return {one.slot.worker_id: one.delivery for one in started}


@rule("10.12")
@pytest.mark.parametrize("decision", [b"false", b"deprecated"])
def test_patched_job_gets_the_slot_of_a_new_worker(store, decision):
    patched, other = add_patched(store, b"true"), add_patched(store, decision)
    started = claim(store, "old", "new")
    assert (started["new"].number, started["old"].number) == (patched, other)
    assert [checkpoint.kind for checkpoint in started["old"].checkpoints] == [Kind.SLEEP]


@rule("10.11")
@pytest.mark.parametrize("group_id", ["", "customer"])
def test_patched_job_is_held_without_blocking_the_queue(store, clock, group_id):
    patched = add_patched(store, b"true", group_id=group_id)
    clock.advance(2)
    behind = store.add_one()
    assert claim(store, "old")["old"].number == behind.number
    since_ms = store.now_ms
    clock.advance(10_000)
    assert claim(store, "old") == {}
    assert [(one.job.number, one.reason, one.since_ms) for one in store.store.blocked_jobs()] == [
        (patched, "Held", since_ms)
    ]
    clock.advance(4_000)
    assert claim(store, "new") == {}
    clock.advance(7_000)
    running = claim(store, "new")["new"]
    store.settle(complete(running))
    assert (running.attempt, store.store.blocked_jobs()) == (1, [])


@rule("10.11")
def test_second_hold_is_measured_from_its_own_start(store, clock):
    add_patched(store, b"true")
    assert claim(store, "old") == {}
    clock.advance(1_000)
    store.settle(suspend(claim(store, "new")["new"], sleep("night", 3_600_000)))
    clock.advance(3_600_000)
    assert claim(store, "old") == {}
    assert [one.since_ms for one in store.store.blocked_jobs()] == [store.now_ms]


@rule("10.14")
@pytest.mark.parametrize("settles_in_bulk", [True, False])
def test_completion_names_only_the_input_that_no_wait_received(added, store, settles_in_bulk):
    store.send(SendSignal(added, "paid"))
    store.send(SendSignal(added, "usage", message_id="1"))
    running = store.start()
    store.send(
        SaveSteps(
            [
                NewStep(
                    lease(running),
                    "wait",
                    b"",
                    "",
                    Kind.SIGNAL_WAIT,
                    details=Details(turn=1),
                    signal="paid",
                )
            ]
        )
    )
    if not settles_in_bulk:
        store.send(SendSignal(added, "usage", message_id="2"))
    ((_, effects),) = store.batch(Settle([complete(running)]))
    assert [effect.names for effect in effects if isinstance(effect, InputUnread)] == ["'usage'"]
