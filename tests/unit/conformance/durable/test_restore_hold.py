"""The hold after a restore is stored with the data, and lets input beat pending timeouts."""

import pytest

from anvilmq_broker.domain.messages.checkpoints import Kind, SendSignal, Status
from anvilmq_broker.domain.messages.flows import CancelFlow
from anvilmq_broker.domain.messages.maintenance import ResumeBroker
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.store.protocol import TimersMoved
from tests.support import restores
from tests.support.durable import for_signal, suspend
from tests.support.graphs import add_graph, step
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")


@rule("8.7")
def test_hold_survives_restarts_and_only_input_during_it_beats_a_timeout(store, clock):
    jobs = [store.add_one() for _ in range(2)]
    for running in store.claim(2):
        store.settle(suspend(running, for_signal("picked-up", 1_000)))
    clock.advance(60_000)
    held_at_ms = store.now_ms
    for hold in (True, False, True):
        opening = store.reopen()
        store.store.finish_restore(opening, store.now_ms, hold=hold)
        clock.advance(1_000)
    assert store.reopen().restore_held_at_ms == held_at_ms
    assert store.claim(2) == []
    assert [wait.status for wait in store.job(jobs[1]).checkpoints] == [Status.PENDING]
    assert not store.send(SendSignal(jobs[0], "picked-up")).late

    assert store.send(ResumeBroker()).resumed
    assert store.send(SendSignal(jobs[1], "picked-up")).late
    assert store.reopen().restore_held_at_ms == 0
    waits = [
        wait
        for running in store.claim(2)
        for wait in running.checkpoints
        if wait.kind is Kind.SIGNAL_WAIT
    ]
    assert [wait.status for wait in waits] == [Status.DONE, Status.TIMED_OUT]


@rule("8.7")
def test_time_limits_that_begin_during_a_hold_start_when_it_ends(store, clock):
    cancelled = add_graph(
        store, step("approve", signal=0), finally_steps=[step("destroy")], finally_timeout_ms=10_000
    )
    expiring = step("publish", "first", job={"expires_after_ms": 30_000})
    approved = add_graph(
        store, step("first", signal=0), step("second", "first", signal=20_000), expiring
    )
    earlier, start_ms = store.add_one(expires_after_ms=5_000), store.now_ms
    clock.advance(1_000)
    store.store.finish_restore(store.opening, store.now_ms, hold=True)
    store.reopen()
    clock.advance(1_000)
    store.send(CancelFlow(cancelled.ref))
    approved.signal("first")
    relative, dated = (
        store.add_one(expires_after_ms=40_000),
        store.add_one(expires_at_ms=start_ms + 6_000),
    )
    added = add_graph(store, step("work"), timeout_ms=50_000)
    clock.advance(3_600_000)
    store.reopen()

    store.send(ResumeBroker())
    assert TimersMoved() in store.effects
    timers = {number: at_ms - store.now_ms for number, at_ms in store.timers("expiring")}
    del timers[earlier.number], timers[dated.number]
    limited = [cancelled.ref, approved["second"], approved["publish"], relative, added.ref]
    assert timers == dict(
        zip((job.number for job in limited), [10_000, 20_000, 30_000, 40_000, 50_000], strict=True)
    )
    assert [store.job(job).expires_at_ms - start_ms for job in (earlier, dated)] == [5_000, 6_000]
    store.reap(expired=limited)
    assert {job.name for job in store.claim(9)} == {
        "destroy",
        "publish",
        "work",
        store.job(relative).name,
    }


def test_restore_by_another_program_is_dated_by_its_last_write_even_if_it_is_finished_twice(store):
    store.store.identify("original")
    last_write_ms = store.opening.now_ms
    for delay_ms in (60_000, 120_000):
        opening = restores.restore_in_place(store.store, last_write_ms + delay_ms)
    assert opening.restore_held_at_ms
    assert store.store.restore_origin() == RestoreOrigin(last_write_ms + 60_000, "", last_write_ms)
