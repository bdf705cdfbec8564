"""Job cancellation and expiry."""

from typing import Any

import pytest

from anvilmq_broker.domain.messages.attempts import Report
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.jobs import CancelledJob
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, InterruptCause, State
from anvilmq_broker.store import protocol
from tests.support.bundles import NO_BACKOFF, complete, fail, lease, new_job, policy, ref, release
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver


@rule("1.9")
def test_waiting_job_is_cancelled_immediately(store: StoreDriver) -> None:
    added, _ = store.add(new_job(), new_job(name="stays"))
    assert store.cancel(added, "not wanted") == CancelledJob(State.CANCELLED, False)
    job = store.job(added)
    assert (job.state, job.finish_reason, job.finish_message) == (
        State.CANCELLED,
        FinishReason.CANCEL_REQUESTED,
        "not wanted",
    )
    assert job.finished_at_ms == store.now_ms
    assert [delivery.name for delivery in store.claim(9)] == ["stays"]


@rule("1.9")
def test_delayed_retried_and_parked_jobs_are_cancelled_immediately(store: StoreDriver) -> None:
    delayed, retried, parked = store.add(new_job(delay_ms=10), new_job(), new_job())
    failing, releasing = store.claim(2)
    store.settle(fail(failing), release(releasing, delay_ms=10))
    for job in (delayed, retried, parked):
        assert store.cancel(job) == CancelledJob(State.CANCELLED, False)
    store.clock.advance(3_600_000)
    store.reap(parked=[parked])
    assert store.claim(9) == []
    assert store.next_ready_at() is None


@rule("1.9")
def test_cancellation_emits_an_ended_effect(store: StoreDriver, added) -> None:
    store.cancel(added)
    assert store.effects == [
        protocol.Ended(
            "mail", added.number, added.created_ms, State.CANCELLED, FinishReason.CANCEL_REQUESTED
        )
    ]


@rule("1.9")
def test_cancelling_an_active_job_interrupts_it_and_keeps_the_lease(
    store: StoreDriver, added
) -> None:
    running = store.start()
    assert store.cancel(added, "stop") == CancelledJob(State.ACTIVE, True)
    assert store.effects == [
        protocol.Interrupted(
            added.number, added.created_ms, running.token, InterruptCause.CANCEL_REQUESTED, "stop"
        )
    ]
    job = store.job(added)
    assert (job.state, job.cancel_requested) == (State.ACTIVE, True)
    assert store.send(Report(lease(running), "1")) == Done()


@rule("1.9")
@pytest.mark.parametrize("settle", [complete, fail, release])
def test_cancellation_overrides_the_reported_outcome(
    added, store: StoreDriver, settle: object
) -> None:
    running = store.start()
    store.cancel(added, "stop")
    assert store.settle_one(settle(running)) is State.CANCELLED
    job = store.job(added)
    assert (job.finish_reason, job.finish_message) == (FinishReason.CANCEL_REQUESTED, "stop")
    assert [attempt.outcome for attempt in job.attempts] == [AttemptOutcome.CANCELLED]
    assert job.result == b""


@rule("1.9")
def test_cancellation_completes_on_stall_or_timeout(store: StoreDriver) -> None:
    stalling, slow = store.add(new_job(), new_job())
    first, second = store.claim(2)
    store.cancel(stalling)
    store.cancel(slow)
    store.reap(stalled=[lease(first)], timed_out=[lease(second)])
    assert [store.state(job) for job in (stalling, slow)] == [State.CANCELLED, State.CANCELLED]
    outcomes = [store.job(job).attempts[0].outcome for job in (stalling, slow)]
    assert outcomes == [AttemptOutcome.STALLED, AttemptOutcome.TIMED_OUT]
    assert store.claim(9) == []


@rule("1.9")
def test_cancellation_completes_if_the_job_was_undelivered(store: StoreDriver, added) -> None:
    running = store.start()
    store.cancel(added)
    store.reap(undelivered=[lease(running)])
    assert store.state(added) is State.CANCELLED


@rule("1.9")
@pytest.mark.parametrize("state", [State.COMPLETED, State.FAILED, State.CANCELLED])
def test_cancelling_a_finished_job_changes_nothing(added, store: StoreDriver, state: State) -> None:
    if state is State.CANCELLED:
        store.cancel(added, "first")
    else:
        running = store.start()
        store.settle_one(
            complete(running, b"42")
            if state is State.COMPLETED
            else fail(running, non_retryable=True)
        )
    before = store.rows()
    store.clock.advance(5)
    assert store.cancel(added, "second") == CancelledJob(state, False, True)
    assert store.rows() == before
    assert store.effects == []


@rule("1.9")
def test_cancelling_twice_keeps_the_first_reason(store: StoreDriver, added) -> None:
    running = store.start()
    store.cancel(added, "first")
    assert store.cancel(added, "second") == CancelledJob(State.ACTIVE, True)
    store.settle_one(complete(running))
    assert store.job(added).finish_message == "first"


@rule("1.9")
def test_cancelling_a_missing_job_is_rejected(store: StoreDriver, added) -> None:
    for absent in (JobRef(99, added.created_ms), JobRef(added.number, added.created_ms - 1)):
        assert store.cancel(absent).reason == "JOB_NOT_FOUND"


@rule("1.9")
@pytest.mark.parametrize("at", [{"expires_after_ms": 1_000}, {"expires_at_ms": 1_000}])
def test_job_not_started_by_its_expiry_is_cancelled(store: StoreDriver, at: dict[str, Any]) -> None:
    if "expires_at_ms" in at:
        at = {"expires_at_ms": store.now_ms + at["expires_at_ms"]}
    added = store.add_one(**at)
    expires = store.now_ms + 1_000
    assert protocol.Expires(added.number, expires) in store.effects
    store.clock.advance(999)
    store.reap(expired=[added])
    assert store.state(added) is State.WAITING
    store.clock.advance(1)
    store.reap(expired=[added])
    job = store.job(added)
    assert (job.state, job.finish_reason, job.expires_at_ms) == (
        State.CANCELLED,
        FinishReason.EXPIRED,
        expires,
    )
    assert store.claim(9) == []


@rule("1.9")
def test_delayed_job_can_expire(store: StoreDriver) -> None:
    added = store.add_one(delay_ms=5_000, expires_after_ms=1_000)
    store.clock.advance(1_000)
    store.reap(expired=[added])
    assert store.state(added) is State.CANCELLED


@rule("1.9")
def test_job_that_has_started_does_not_expire(store: StoreDriver) -> None:
    options: dict[str, Any] = {"expires_after_ms": 1_000, "policy": policy(backoff=NO_BACKOFF)}
    active, retried, released, stalled = store.add(*(new_job(**options) for _ in range(4)))
    running = {ref(delivery): delivery for delivery in store.claim(4)}
    store.settle(fail(running[retried]), release(running[released]))
    store.stall(running[stalled])
    store.clock.advance(1_000)
    store.reap(expired=[active, retried, released, stalled])
    assert [store.state(job) for job in (active, retried, released, stalled)] == [State.ACTIVE] + [
        State.WAITING
    ] * 3


@rule("1.9")
def test_undelivered_claim_does_not_count_as_a_start_for_expiry(store: StoreDriver) -> None:
    added = store.add_one(expires_after_ms=1_000)
    store.reap(undelivered=[lease(store.start())])
    assert protocol.Expires(added.number, store.now_ms + 1_000) in store.effects
    store.clock.advance(1_000)
    store.reap(expired=[added])
    assert store.state(added) is State.CANCELLED


@rule("1.9")
def test_expiry_timers_are_restored_after_a_restart(store: StoreDriver) -> None:
    waiting, delayed, started = store.add(
        new_job(expires_after_ms=500),
        new_job(delay_ms=100, expires_after_ms=900),
        new_job("other", expires_after_ms=700),
    )
    store.start("other")
    store.add_one()
    at = store.now_ms
    store.reopen()
    assert store.timers("expiring") == [(waiting.number, at + 500), (delayed.number, at + 900)]
    assert store.state(started) is State.ACTIVE
