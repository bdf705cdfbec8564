"""Retries, releases, results, errors, progress and logs."""

import pytest

from anvilmq_broker.domain.backoff import Backoff, Kind
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import ErrorInfo, LogLine, Report
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.jobs import AttemptRecord, ListJobLogs, RetryJob
from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, State
from anvilmq_broker.store import protocol
from tests.support import trees
from tests.support.bundles import (
    NO_BACKOFF,
    complete,
    fail,
    lease,
    new_job,
    policy,
    ref,
    release,
    reported_policy,
)
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver


def backoff(
    kind: Kind, delay_ms: int, max_delay_ms: int = 300_000, jitter_permille: int = 0
) -> PolicyPatch:
    """Build a policy with this backoff and 50 attempts."""
    return policy(max_attempts=50, backoff=Backoff(kind, delay_ms, max_delay_ms, jitter_permille))


def delays(store: StoreDriver, job: JobRef, failures: int) -> list[int]:
    """Fail the job repeatedly and return the delay after each failure."""
    collected = []
    for _ in range(failures):
        store.settle_one(fail(store.start()))
        due = store.job(job).due_at_ms
        collected.append(due - store.now_ms)
        store.clock.advance(due - store.now_ms)
    return collected


@rule("1.6")
def test_job_has_three_attempts_by_default(store: StoreDriver, added) -> None:
    assert len(delays(store, added, 2)) == 2
    assert store.settle_one(fail(store.start())) is State.FAILED
    job = store.job(added)
    assert (job.attempt, job.finish_reason) == (3, FinishReason.ATTEMPTS_EXHAUSTED)
    assert job.finished_at_ms == store.now_ms


@rule("1.6")
def test_single_attempt_job_is_not_retried(store: StoreDriver) -> None:
    store.add_one(policy=policy(max_attempts=1))
    # Setting retry_after_ms does not grant another attempt.
    assert store.settle_one(fail(store.start(), retry_after_ms=0)) is State.FAILED
    assert store.claim() == []


@rule("1.6")
def test_default_backoff_doubles_from_one_second_with_25_percent_jitter(
    store: StoreDriver, rng: SeededRandom
) -> None:
    added = store.add_one(policy=policy(max_attempts=9))
    rng.spreads = [0.0, 0.0, 0.0, 0.999_999]
    assert delays(store, added, 3) == [1_000, 2_000, 4_000]
    (shortest,) = delays(store, added, 1)
    assert 6_000 <= shortest <= 6_001


@rule("1.6")
def test_fixed_backoff_is_constant(store: StoreDriver) -> None:
    added = store.add_one(policy=backoff(Kind.FIXED, 700))
    assert delays(store, added, 3) == [700, 700, 700]


@rule("1.6")
def test_exponential_backoff_doubles_up_to_its_cap(store: StoreDriver) -> None:
    added = store.add_one(policy=backoff(Kind.EXPONENTIAL, 100, max_delay_ms=1_000))
    assert delays(store, added, 6) == [100, 200, 400, 800, 1_000, 1_000]


@rule("1.6")
def test_default_cap_is_five_minutes(store: StoreDriver) -> None:
    added = store.add_one(policy=backoff(Kind.EXPONENTIAL, 200_000))
    assert delays(store, added, 2) == [200_000, 300_000]


@rule("1.6")
@pytest.mark.parametrize("spread", [0.0, 0.3, 0.999_999])
@pytest.mark.parametrize("jitter", [0, 250, 1_000])
def test_jitter_only_shortens_the_delay_within_its_limit(
    store: StoreDriver, rng: SeededRandom, spread: float, jitter: int
) -> None:
    added = store.add_one(policy=backoff(Kind.FIXED, 10_000, jitter_permille=jitter))
    rng.spreads = [spread]
    (delay,) = delays(store, added, 1)
    assert 10_000 - 10 * jitter <= delay <= 10_000
    assert (delay == 10_000) == (spread == 0 or jitter == 0)


@rule("1.6")
def test_retry_waits_for_its_delay(store: StoreDriver) -> None:
    added = store.add_one(name="retried", policy=backoff(Kind.FIXED, 1_000))
    assert store.settle_one(fail(store.start())) is State.DELAYED
    store.add_one(name="other")
    store.clock.advance(999)
    assert [delivery.name for delivery in store.claim(9)] == ["other"]
    store.clock.advance(1)
    again = store.start()
    assert (ref(again), again.attempt, again.starts) == (added, 2, 2)


@rule("1.6")
def test_zero_backoff_requeues_at_the_tail_immediately(store: StoreDriver) -> None:
    store.add_one(name="fails", policy=policy(backoff=NO_BACKOFF))
    running = store.start()
    store.clock.advance(1)
    store.add_one(name="waits")
    store.clock.advance(1)
    assert store.settle_one(fail(running)) is State.WAITING
    assert [delivery.name for delivery in store.claim(9)] == ["waits", "fails"]


@rule("1.6")
def test_retry_after_overrides_the_cap_and_jitter(store: StoreDriver, rng: SeededRandom) -> None:
    added = store.add_one(policy=backoff(Kind.FIXED, 100, max_delay_ms=200, jitter_permille=1_000))
    store.settle_one(fail(store.start(), retry_after_ms=86_400_000))
    assert store.job(added).due_at_ms == store.now_ms + 86_400_000


@rule("1.6")
def test_non_retryable_failure_skips_remaining_attempts(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=50))
    assert (
        store.settle_one(fail(store.start(), non_retryable=True, retry_after_ms=1)) is State.FAILED
    )
    job = store.job(added)
    assert (job.attempt, job.finish_reason) == (1, FinishReason.NON_RETRYABLE)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ErrorInfo("ValueError", "no such page", stack="long"), "ValueError: no such page"),
        (ErrorInfo(message="x" * 4_000), f"{'x' * 999}…"),
        (None, ""),
    ],
)
def test_final_failure_sets_a_truncated_message_until_retried(
    store: StoreDriver, error: ErrorInfo | None, message: str
) -> None:
    added = store.add_one(policy=policy(max_attempts=2))
    store.settle_one(fail(store.start(), error=error, retry_after_ms=0))
    assert store.job(added).finish_message == ""
    store.settle_one(fail(store.start(), error=error))
    assert store.job(added).finish_message == message
    store.send(RetryJob(added))
    assert store.job(added).finish_message == ""


@rule("1.6")
def test_final_failure_emits_freed_and_ended_effects(store: StoreDriver, added) -> None:
    running = store.start()
    store.settle_one(fail(running, non_retryable=True))
    assert store.effects == [
        protocol.Freed(
            "mail", running.name, added.number, running.token, AttemptOutcome.FAILED, store.now_ms
        ),
        protocol.Ended(
            "mail", added.number, added.created_ms, State.FAILED, FinishReason.NON_RETRYABLE
        ),
    ]


@rule("1.7")
def test_released_job_goes_to_the_head_and_consumes_no_attempt(store: StoreDriver) -> None:
    added, _ = store.add(new_job(name="first"), new_job(name="second"))
    running = store.start()
    store.clock.advance(50)
    assert store.settle_one(release(running, reason="not ready")) is State.WAITING
    job = store.job(added)
    assert (job.attempt, job.starts, job.stalled) == (0, 1, 0)
    again = store.start()
    assert (again.name, again.attempt, again.starts) == ("first", 1, 2)


@rule("1.7")
def test_delayed_release_goes_to_the_front_after_its_delay(store: StoreDriver) -> None:
    added, _ = store.add(new_job(name="first"), new_job(name="second"))
    assert store.settle_one(release(store.start(), delay_ms=1_000)) is State.DELAYED
    assert protocol.Parked(added.number, store.now_ms + 1_000) in store.effects
    assert [delivery.name for delivery in store.claim(1)] == ["second"]
    store.add_one(name="third")
    # A timer that fires early has no effect.
    store.clock.advance(999)
    store.reap(parked=[added])
    assert store.state(added) is State.DELAYED
    store.clock.advance(1)
    store.reap(parked=[added])
    assert [delivery.name for delivery in store.claim(9)] == ["first", "third"]


@rule("1.7")
def test_delayed_release_timer_is_restored_after_a_restart(store: StoreDriver, added) -> None:
    store.settle_one(release(store.start(), delay_ms=1_000))
    until = store.now_ms + 1_000
    store.reopen()
    assert store.timers("parked") == [(added.number, until)]


@rule("1.7")
def test_stale_release_timer_is_ignored(store: StoreDriver) -> None:
    waiting, delayed = store.add(new_job(), new_job(delay_ms=10))
    store.clock.advance(20)
    before = store.rows()
    store.reap(parked=[waiting, delayed, JobRef(99, 1)])
    assert store.rows() == before


@rule("1.7")
def test_repeated_releases_stop_at_max_starts(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_starts=4))
    states = [store.settle_one(release(store.start())) for _ in range(4)]
    assert states == [State.WAITING] * 3 + [State.FAILED]
    job = store.job(added)
    assert (job.starts, job.attempt, job.finish_reason) == (4, 0, FinishReason.MAX_STARTS)
    assert (
        job.finish_message == "the job reached its limit of 4 starts; the last attempt was released"
    )


@rule("1.7")
def test_max_starts_defaults_to_100(store: StoreDriver, added) -> None:
    for _ in range(99):
        assert store.settle_one(release(store.start())) is State.WAITING
    assert store.settle_one(release(store.start())) is State.FAILED
    assert store.job(added).finish_reason == FinishReason.MAX_STARTS


@rule("1.7")
def test_default_max_starts_is_raised_to_max_attempts(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(max_attempts=500))
    assert store.job(added).policy == reported_policy(max_attempts=500, max_starts=500)


@rule("1.7")
def test_stalls_and_retries_respect_max_starts(store: StoreDriver) -> None:
    bounded = policy(max_attempts=2, max_starts=2, max_stalled=50, backoff=NO_BACKOFF)
    stalling, failing = store.add(new_job(policy=bounded), new_job("other", policy=bounded))
    store.stall(store.start())
    store.stall(store.start())
    assert store.job(stalling).finish_reason == FinishReason.MAX_STARTS
    assert (
        store.job(stalling).finish_message
        == "the job reached its limit of 2 starts; the last attempt stalled"
    )
    store.settle_one(release(store.start("other")))
    # One attempt remains, but the job has reached its max_starts limit of 2.
    assert store.settle_one(fail(store.start("other"))) is State.FAILED
    assert store.job(failing).finish_reason == FinishReason.MAX_STARTS


@rule("1.7")
def test_release_reason_is_recorded(store: StoreDriver, added) -> None:
    store.settle_one(release(store.start(), reason="no room"))
    (attempt,) = store.job(added).attempts
    assert attempt.outcome == AttemptOutcome.RELEASED
    assert attempt.error == ErrorInfo("", "no room")


@rule("1.8")
@pytest.mark.parametrize("result", [b"\x00", b'{"sum":3}', bytes(256 * 1024)])
def test_result_of_a_completed_job_is_stored(added, store: StoreDriver, result: bytes) -> None:
    assert store.settle_one(complete(store.start(), result, "text/plain")) is State.COMPLETED
    job = store.job(added)
    assert (job.result, job.result_content_type) == (result, "text/plain")
    assert (job.finish_reason, job.finished_at_ms) == (FinishReason.COMPLETED, store.now_ms)
    assert job.attempts == []


@rule("1.8")
def test_result_is_empty_by_default(store: StoreDriver, added) -> None:
    store.settle_one(complete(store.start()))
    assert (store.job(added).result, store.job(added).result_content_type) == (b"", "")


@rule("1.8")
def test_batched_results_are_stored_with_the_right_jobs(store: StoreDriver) -> None:
    added = store.add(*(new_job() for _ in range(10)))
    running = store.claim(10)
    store.settle(
        *(
            complete(delivery, b"%d" % delivery.number if delivery.number % 2 else b"")
            for delivery in reversed(running)
        )
    )
    assert [store.job(job).result for job in added] == [
        b"%d" % job.number if job.number % 2 else b"" for job in added
    ]


@rule("1.8")
def test_every_failed_attempt_keeps_its_error(store: StoreDriver) -> None:
    added = store.add_one(policy=backoff(Kind.FIXED, 10))
    error = ErrorInfo("ValueError", "it is\nbad", "File x, line 1", '{"code":7}')
    store.settle_one(fail(store.start(worker_id="w1"), error))
    began = store.now_ms
    store.clock.advance(10)
    running = store.start(worker_id="w2")
    store.clock.advance(5)
    store.settle_one(fail(running, non_retryable=True))
    assert store.job(added).attempts == [
        AttemptRecord(1, 1, "w1", began, began, AttemptOutcome.FAILED, error),
        AttemptRecord(2, 2, "w2", began + 10, began + 15, AttemptOutcome.FAILED, None),
    ]


@rule("1.8")
def test_last_ten_attempts_are_kept(store: StoreDriver) -> None:
    added = store.add_one(policy=backoff(Kind.FIXED, 0))
    for number in range(13):
        store.settle_one(fail(store.start(), ErrorInfo(message=f"try {number}")))
    kept = [attempt.error.message for attempt in store.job(added).attempts if attempt.error]
    assert kept == [f"try {number}" for number in range(3, 13)]


@rule("1.8")
def test_progress_is_passed_to_the_next_attempt(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(backoff=NO_BACKOFF))
    running = store.start()
    assert running.progress_json == ""
    for progress in ('{"page":1}', '{"page":2}'):
        assert store.send(Report(lease(running), progress)) == Done()
    assert store.job(added).progress_json == '{"page":2}'
    store.settle_one(fail(running))
    assert store.start().progress_json == '{"page":2}'


@rule("1.8")
def test_logging_does_not_change_progress(store: StoreDriver, added) -> None:
    running = store.start()
    store.send(Report(lease(running), "1"))
    store.send(Report(lease(running), None, [LogLine(5, "info", "hello")]))
    assert store.job(added).progress_json == "1"


@rule("1.8")
def test_log_lines_are_kept_in_order_with_the_attempt_that_wrote_them(store: StoreDriver) -> None:
    added = store.add_one(policy=policy(backoff=NO_BACKOFF))
    running = store.start()
    store.send(Report(lease(running), None, [LogLine(1, "info", "a"), LogLine(2, "warning", "b")]))
    store.settle_one(fail(running))
    store.send(Report(lease(store.start()), None, [LogLine(3, "error", "c")]))
    page = store.query(ListJobLogs(added))
    assert page.lines == [
        LogLine(1, "info", "a", 1),
        LogLine(2, "warning", "b", 1),
        LogLine(3, "error", "c", 2),
    ]
    assert page.next is None


@rule("1.8")
def test_first_and_last_log_lines_are_kept_and_paginated(store: StoreDriver, added) -> None:
    running = store.start()
    for start in range(0, 1_150, 50):
        lines = [LogLine(start + n, "info", f"line {start + n}") for n in range(50)]
        store.send(Report(lease(running), None, lines))
    found, after = [], 0
    while True:
        page = store.query(ListJobLogs(added, limit=300, after=after))
        assert len(page.lines) <= 300
        found += [line.line for line in page.lines]
        if page.next is None:
            break
        after = page.next
    first, last = ([f"line {n}" for n in part] for part in (range(100), range(251, 1_150)))
    assert found == [*first, "[at least 151 lines were omitted]", *last]


@rule("1.7")
def test_timed_out_job_does_not_start_more_often_than_max_starts(store: StoreDriver) -> None:
    job = store.add_one(policy=policy(max_attempts=2, max_starts=2, backoff=NO_BACKOFF))
    store.settle(release(store.start()))
    store.reap(timed_out=[lease(store.start())])
    assert store.job(job).finish_reason == FinishReason.MAX_STARTS
    assert store.claim(1) == []


@rule("5.5")
def test_job_that_is_released_with_a_delay_still_waits_for_its_children(store: StoreDriver) -> None:
    job = store.add_one(name="parent")
    running = store.start()
    trees.merge(store, trees.node("child", queue="other"), lease=lease(running))
    store.settle(release(running, delay_ms=1_000))
    assert store.state(job) is State.WAITING_CHILDREN
    store.settle(complete(store.start("other")))
    assert store.claim(1) == []
    store.clock.advance(1_000)
    assert store.start().name == "parent"


@rule("2.1")
def test_retry_takes_back_a_singleton_key_whose_later_receipt_has_expired(
    store: StoreDriver,
) -> None:
    job = store.add_one(key="k", singleton=True)
    store.settle(fail(store.start(), non_retryable=True))
    store.add_one(key="k")
    store.settle(complete(store.start()))
    store.clock.advance(2 * 86_400_000)
    store.send(RetryJob(job))
    assert store.add_one(key="k", singleton=True) == job
    assert len(store.claim(9)) == 1


@rule("1.7")
def test_job_without_a_handler_fails_after_max_starts(store: StoreDriver) -> None:
    job = store.add_one(policy=policy(max_attempts=1, max_starts=2))
    for _ in range(2):
        store.settle(release(store.start(), no_handler=True))
    assert store.job(job).finish_reason == FinishReason.MAX_STARTS
    assert "no handler" in store.job(job).finish_message
