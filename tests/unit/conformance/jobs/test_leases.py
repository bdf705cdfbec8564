"""Claims, lease tokens, attempt timeouts and stalls."""

import msgspec
import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import (
    Claim,
    Claimed,
    Delivery,
    LogLine,
    Report,
    Settle,
    Settlement,
)
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.messages.jobs import AttemptRecord
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, State
from anvilmq_broker.store import protocol
from tests.support.bundles import (
    NO_BACKOFF,
    WORKER,
    complete,
    fail,
    identity,
    lease,
    new_job,
    policy,
    ref,
    release,
    slots,
)
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver


def claim(
    store: StoreDriver, claim_id: str, jobs: int = 9, worker_id: str = WORKER
) -> list[Delivery]:
    """Claim jobs without a session."""
    claimed = store.send(Claim(identity(worker_id), ["mail"], jobs, claim_id=claim_id))
    assert isinstance(claimed, Claimed)
    return claimed.deliveries


def assert_lease_lost(store: StoreDriver, item: Settlement) -> None:
    """Assert that a settlement is rejected with LEASE_LOST and changes nothing."""
    before = store.rows()
    settled = store.settle(item)
    assert [(rejection.reason, rejection.index) for rejection in settled.rejected] == [
        ("LEASE_LOST", 0)
    ]
    assert settled.states == b"\x00"
    assert store.effects == []
    assert store.rows() == before


@rule("1.4")
def test_claim_makes_the_job_active_and_counts_the_attempt(store: StoreDriver, added) -> None:
    delivery = store.start(worker_id="w7")
    job = store.job(added)
    assert (delivery.attempt, delivery.starts, delivery.lease_ms) == (1, 1, 30_000)
    assert (job.state, job.attempt, job.starts, job.worker_id) == (State.ACTIVE, 1, 1, "w7")
    assert job.started_at_ms == store.now_ms
    assert job.attempts == [AttemptRecord(1, 1, "w7", store.now_ms, 0, 0)]


@rule("1.4")
def test_every_attempt_has_a_fresh_token(store: StoreDriver) -> None:
    store.add(*(new_job(policy=policy(max_attempts=5, backoff=NO_BACKOFF)) for _ in range(3)))
    tokens = []
    for _ in range(3):
        running = store.claim(3)
        tokens += [delivery.token for delivery in running]
        store.settle(*(fail(delivery) for delivery in running))
    assert len(set(tokens)) == 9
    assert all(tokens)


@rule("1.4")
def test_active_job_cannot_be_claimed_again(added, store: StoreDriver) -> None:
    store.start()
    store.clock.advance(3_600_000)
    assert store.claim(worker_id="another") == []


@rule("1.4")
def test_claim_respects_max_jobs(store: StoreDriver) -> None:
    store.add(*(new_job() for _ in range(5)))
    assert len(claim(store, "", jobs=2)) == 2
    assert len(claim(store, "", jobs=9)) == 3


@rule("1.4")
def test_batch_starts_one_job_per_idle_slot(store: StoreDriver) -> None:
    result = store.send(AddJobs([new_job() for _ in range(5)]), idle=slots(3))
    assert list(result.states).count(State.ACTIVE) == 3
    started = [effect for effect in store.effects if isinstance(effect, protocol.Started)]
    assert [delivery.delivery.number for delivery in started] == [
        result.first_number + n for n in range(3)
    ]


@rule("1.4")
def test_repeated_claim_id_returns_the_same_jobs(store: StoreDriver) -> None:
    store.add(*(new_job() for _ in range(5)))
    first = claim(store, "c1", jobs=2)
    assert claim(store, "c1", jobs=2) == first
    assert len(claim(store, "c2", jobs=2)) == 2
    assert store.store.counts()["mail", State.ACTIVE] == 4


@rule("1.4")
def test_claim_ids_are_per_worker(store: StoreDriver) -> None:
    store.add(new_job(), new_job())
    mine = claim(store, "c1", jobs=1)
    others = claim(store, "c1", jobs=1, worker_id="another")
    assert others[0].number != mine[0].number


@rule("1.4")
def test_claim_id_starts_new_jobs_after_its_leases_end(store: StoreDriver) -> None:
    store.add(new_job(), new_job())
    (first,) = claim(store, "c1", jobs=1)
    store.settle_one(complete(first))
    (second,) = claim(store, "c1", jobs=1)
    assert second.number != first.number


@rule("1.4")
def test_wrong_token_is_rejected_without_affecting_the_holder(store: StoreDriver) -> None:
    store.add(new_job(), new_job())
    mine, other = store.claim(2)
    stolen = msgspec.structs.replace(mine, token=other.token)
    for item in (complete(stolen), fail(stolen), release(stolen)):
        assert_lease_lost(store, item)
    assert store.settle_one(complete(mine)) is State.COMPLETED


@rule("1.4")
def test_expired_lease_cannot_settle_a_reassigned_job(store: StoreDriver, added) -> None:
    zombie = store.start(worker_id="zombie")
    store.stall(zombie)
    holder = store.start(worker_id="holder")
    for item in (complete(zombie, b"late"), fail(zombie), release(zombie)):
        assert_lease_lost(store, item)
    assert store.settle(complete(zombie)).rejected[0].metadata["worker_id"] == "holder"
    assert store.settle_one(complete(holder, b"right")) is State.COMPLETED
    assert store.job(added).result == b"right"


@rule("1.4")
def test_lost_lease_does_not_affect_other_items(store: StoreDriver) -> None:
    store.add(*(new_job() for _ in range(3)))
    a, b, c = store.claim(3)
    store.stall(b)
    settled = store.settle(complete(a), complete(b), complete(c))
    assert settled.states == bytes([State.COMPLETED, 0, State.COMPLETED])
    assert [(rejection.reason, rejection.index) for rejection in settled.rejected] == [
        ("LEASE_LOST", 1)
    ]


@rule("1.4")
def test_progress_and_logs_require_a_valid_lease(added, store: StoreDriver) -> None:
    zombie = store.start()
    store.stall(zombie)
    before = store.rows()
    lines = [LogLine(store.now_ms, "info", "late")]
    rejection = store.send(Report(lease(zombie), '{"at":1}', lines))
    assert rejection.reason == "LEASE_LOST"
    assert store.rows() == before


@rule("1.4")
@pytest.mark.parametrize("settle", [complete, fail, release])
def test_repeated_settlement_returns_the_original_result_and_writes_nothing(
    added, store: StoreDriver, settle: object
) -> None:
    item = settle(store.start())
    first = store.settle_one(item)
    before = store.rows()
    store.clock.advance(10_000)
    assert store.settle_one(item) is first
    assert store.effects == []
    assert store.rows() == before


@rule("1.4")
def test_settlement_can_be_replayed_after_later_attempts(store: StoreDriver) -> None:
    store.add_one(policy=policy(max_attempts=4, backoff=NO_BACKOFF))
    items = []
    for _ in range(3):
        items.append(fail(store.start()))
        assert store.settle_one(items[-1]) is State.WAITING
    last = complete(store.start())
    assert store.settle_one(last) is State.COMPLETED
    assert [store.settle_one(item) for item in items] == [State.WAITING] * 3
    assert store.settle_one(last) is State.COMPLETED


@rule("1.4")
def test_settlement_older_than_ten_attempts_is_rejected(store: StoreDriver) -> None:
    store.add_one(policy=policy(max_attempts=50, backoff=NO_BACKOFF))
    items = []
    for _ in range(12):
        items.append(fail(store.start()))
        store.settle_one(items[-1])
    assert_lease_lost(store, items[0])
    assert_lease_lost(store, items[1])
    assert store.settle_one(items[2]) is State.WAITING


@rule("1.4")
def test_same_token_with_a_different_outcome_is_rejected(added, store: StoreDriver) -> None:
    running = store.start()
    store.settle_one(complete(running))
    assert_lease_lost(store, fail(running))
    assert_lease_lost(store, release(running))


@rule("1.4")
def test_complete_and_fail_race_with_one_token_and_one_wins(store: StoreDriver, added) -> None:
    running = store.start()
    first, second = store.batch(Settle([fail(running)]), Settle([complete(running)]))
    rejection = [len(item.outcome.rejected) for item in (first, second)]
    assert sorted(rejection) == [0, 1]
    assert store.state(added) is (State.DELAYED if rejection == [0, 1] else State.COMPLETED)


@rule("1.4")
def test_duplicate_settlement_in_one_command_counts_once(added, store: StoreDriver) -> None:
    running = store.start()
    assert store.settle(complete(running), complete(running)).states == bytes([State.COMPLETED] * 2)
    assert store.store.counts() == {("mail", State.COMPLETED): 1}


@rule("1.4")
def test_settlement_for_a_removed_job_is_rejected(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(retain_completed_ms=0))
    running = store.start()
    store.settle_one(complete(running))
    store.prune_all()
    assert not store.exists(added)
    assert_lease_lost(store, complete(running))


@rule("1.4")
def test_started_attempt_reports_its_timeout(store: StoreDriver) -> None:
    store.add_one(policy=policy(attempt_timeout_ms=5_000))
    store.clock.advance(100)
    delivery = store.start()
    (started,) = store.effects
    assert isinstance(started, protocol.Started)
    assert started.timeout_at_ms == store.now_ms + 5_000
    assert delivery.attempt_timeout_ms == 5_000


@rule("1.4")
def test_timeout_counts_as_a_failed_attempt(store: StoreDriver) -> None:
    added = store.add_one(
        policy=policy(attempt_timeout_ms=5_000, max_attempts=2, backoff=NO_BACKOFF)
    )
    first = store.start()
    store.reap(timed_out=[lease(first)])
    assert store.state(added) is State.WAITING
    second = store.start()
    assert second.attempt == 2
    store.reap(timed_out=[lease(second)])
    job = store.job(added)
    assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.ATTEMPT_TIMEOUT)
    assert [attempt.outcome for attempt in job.attempts] == [AttemptOutcome.TIMED_OUT] * 2


@rule("1.4")
def test_attempt_that_timed_out_cannot_settle(store: StoreDriver) -> None:
    store.add_one(policy=policy(attempt_timeout_ms=5_000))
    running = store.start()
    store.reap(timed_out=[lease(running)])
    assert_lease_lost(store, complete(running))


@rule("1.4")
def test_stale_lease_timers_are_ignored(added, store: StoreDriver) -> None:
    running = store.start()
    store.settle_one(complete(running))
    before = store.rows()
    store.reap(timed_out=[lease(running)], stalled=[lease(running)], undelivered=[lease(running)])
    assert store.rows() == before


@rule("1.5")
def test_stalled_job_runs_again_first_and_keeps_its_attempt(store: StoreDriver) -> None:
    added, *_ = store.add(*(new_job(name=f"n{n}") for n in range(3)))
    running = store.start()
    store.clock.advance(30_000)
    store.stall(running)
    job = store.job(added)
    assert (job.state, job.attempt, job.stalled) == (State.WAITING, 0, 1)
    again = store.start()
    assert (ref(again), again.attempt, again.stalled, again.starts) == (added, 1, 1, 2)


@rule("1.5")
def test_stalled_job_goes_first_only_within_its_priority(store: StoreDriver) -> None:
    store.add(new_job(name="low", priority=5), new_job(name="low too", priority=5))
    running = store.start()
    store.add_one(name="high")
    store.stall(running)
    assert [delivery.name for delivery in store.claim(9)] == ["high", "low", "low too"]


@rule("1.5")
def test_stalls_do_not_consume_attempts(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=1))
    for _ in range(3):
        store.stall(store.start())
    assert store.settle_one(complete(store.start())) is State.COMPLETED
    assert store.job(added).attempt == 1


@rule("1.5")
@pytest.mark.parametrize("max_stalled", [0, 1, 3])
def test_exceeding_max_stalled_fails_the_job(store: StoreDriver, max_stalled: int) -> None:
    added = store.add_one(policy=policy(max_stalled=max_stalled))
    for _ in range(max_stalled):
        store.stall(store.start())
        assert store.state(added) is State.WAITING
    store.stall(store.start())
    job = store.job(added)
    assert (job.state, job.finish_reason, job.stalled) == (
        State.FAILED,
        FinishReason.STALLED,
        max_stalled + 1,
    )
    assert job.finished_at_ms == store.now_ms


@rule("1.5")
def test_stalled_attempt_is_kept_in_the_history(store: StoreDriver, added) -> None:
    store.clock.advance(5)
    store.start(worker_id="w1")
    began = store.now_ms
    store.clock.advance(30_000)
    running = store.job(added)
    assert [attempt.outcome for attempt in running.attempts] == [0]
    store.reap(stalled=[_lease_of(store)])
    (attempt,) = store.job(added).attempts
    assert attempt == AttemptRecord(1, 1, "w1", began, store.now_ms, AttemptOutcome.STALLED)


@rule("1.5")
def test_stall_emits_freed_and_queued_effects(store: StoreDriver, added) -> None:
    running = store.start()
    store.stall(running)
    freed, queued, setback = store.effects
    assert setback == protocol.Setback("mail", added, failed=False)
    assert freed == protocol.Freed(
        "mail", running.name, added.number, running.token, AttemptOutcome.STALLED, store.now_ms
    )
    assert isinstance(queued, protocol.Queued)
    assert queued.ready_at_ms <= store.now_ms


@rule("1.5")
def test_undelivered_claim_is_undone(store: StoreDriver) -> None:
    added, _ = store.add(new_job(name="first"), new_job(name="second"))
    running = store.start()
    store.reap(undelivered=[lease(running)])
    job = store.job(added)
    assert (job.state, job.attempt, job.starts, job.stalled, job.attempts) == (
        State.WAITING,
        0,
        0,
        0,
        [],
    )
    again = store.start()
    assert (again.name, again.attempt, again.starts) == ("first", 1, 1)
    assert_lease_lost(store, complete(running))


@rule("1.5")
def test_reopened_store_reports_every_held_lease(store: StoreDriver) -> None:
    store.add(
        new_job(policy=policy(lease_ms=7_000, attempt_timeout_ms=60_000)), new_job(), new_job()
    )
    (first,) = claim(store, "c1", jobs=1)
    second = store.start(worker_id="w2")
    store.cancel(ref(second))
    began = store.now_ms
    store.clock.advance(3_600_000)
    held = {item.token: item for item in store.reopen().leases}
    assert held == {
        first.token: protocol.HeldLease(
            first.number,
            first.created_ms,
            first.token,
            "mail",
            WORKER,
            "c1",
            7_000,
            began + 60_000,
            began,
        ),
        second.token: protocol.HeldLease(
            second.number,
            second.created_ms,
            second.token,
            "mail",
            "w2",
            "",
            30_000,
            0,
            began,
            cancel_requested=True,
        ),
    }
    assert store.settle_one(complete(first)) is State.COMPLETED


def _lease_of(store: StoreDriver) -> LeaseRef:
    (held,) = store.reopen().leases
    return LeaseRef(held.number, held.created_ms, held.token)
