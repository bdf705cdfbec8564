"""Command isolation, rollback and value handling within one transaction."""

import gc
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import (
    Claim,
    ErrorInfo,
    LogLine,
    Report,
    Settle,
    Settled,
)
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import CancelJob, JobFilter, ListJobLogs, ListJobs
from anvilmq_broker.domain.messages.receipts import GetReceipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.ready_queue import NEVER
from tests.support import bundles
from tests.support.bundles import complete, new_job, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver

INVALID_PRIORITY = 2_097_152


def bad(queue: str = "mail", **fields: Any) -> AddJobs:
    """Return a command whose second job violates a constraint."""
    return AddJobs([new_job(queue), new_job(queue, priority=INVALID_PRIORITY, **fields)])


def outcomes(store: StoreDriver, *batch: Command) -> list[Any]:
    return [one.outcome for one in store.batch(*batch)]


def good(queue: str = "mail") -> AddJobs:
    return AddJobs([new_job(queue)])


@rule("1.10")
def test_constraint_violation_rejects_only_that_command(store: StoreDriver) -> None:
    first, second, third = outcomes(store, good(), bad(), good())
    assert isinstance(second, Rejection)
    assert second.reason == "INVALID_FIELD"
    assert "jobs_priority_range" in second.message
    assert [first.first_number, third.first_number] == [1, 2]
    assert store.store.counts() == {("mail", State.WAITING): 2}
    assert [row[2] for row in store.rows()["events"]] == [1, 2]
    assert store.store.violations() == []


@rule("1.10")
def test_rejected_command_creates_no_queue_and_uses_no_queue_id(store: StoreDriver) -> None:
    result = outcomes(store, bad("first"), good("second"), bad("third"))
    assert [isinstance(outcome, Rejection) for outcome in result] == [True, False, True]
    assert list(store.store.cache.queues) == ["second"]
    store.add(new_job("fourth"), new_job("first"))
    ids = {queue.name: queue.id for queue in store.store.cache.queues.values()}
    assert ids == {"second": 1, "fourth": 2, "first": 3}
    assert store.reopen().queues == {"second": 0, "fourth": 0, "first": 0}


@rule("1.4")
def test_replayed_commands_reuse_their_worker_slots(store: StoreDriver) -> None:
    free = slots(3)
    taken = 0

    def take(queue: str) -> protocol.Slot | None:
        nonlocal taken
        taken += bool(free)
        return free.pop() if free else None

    batch = store.store.begin(store.now_ms)
    applied = batch.apply([good(), bad(), good()], take)
    batch.commit()
    started = [
        effect for one in applied for effect in one.effects if isinstance(effect, protocol.Started)
    ]
    assert [one.delivery.number for one in started] == [1, 2]
    assert taken == 3
    assert store.store.violations() == []


@rule("2.1")
def test_rejected_command_does_not_hold_its_key(store: StoreDriver) -> None:
    key = AddJobs([new_job(key="k")])
    rejection, added = outcomes(store, bad(key="k"), key)
    assert isinstance(rejection, Rejection)
    assert (added.first_number, added.earlier) == (1, [])


@pytest.mark.parametrize("text", ["a\0b", "a\ud800"])
def test_unstorable_string_rejects_only_that_command(store: StoreDriver, text: str) -> None:
    named = AddJobs([new_job(name=text)])
    result = outcomes(store, good(), named, good())
    assert [isinstance(outcome, Rejection) for outcome in result] == [False, True, False]
    rejection, done = (
        one.outcome for one in store.batch(CancelJob(JobRef(1, store.now_ms), text), good())
    )
    assert isinstance(rejection, Rejection)
    assert isinstance(done, AddedJobs)
    assert store.state(JobRef(1, store.now_ms)) is State.WAITING


def test_invalid_settlement_does_not_affect_the_rest_of_the_batch(store: StoreDriver) -> None:
    store.add(*(new_job() for _ in range(3)))
    running = store.claim(3)
    error = ErrorInfo("E", "a\0b")
    first, second, third = outcomes(
        store,
        Settle([complete(running[0])]),
        Settle([bundles.fail(running[1], error)]),
        Settle([complete(running[2])]),
    )
    assert isinstance(second, Rejection)
    assert first == third == Settled(bytes([State.COMPLETED]))
    assert store.state(bundles.ref(running[1])) is State.ACTIVE


def rolled_back(store: StoreDriver, do: Callable[[SqlBatch], object]) -> None:
    """Run an action in a batch, then roll the batch back."""
    batch = store.store.begin(store.now_ms)
    do(batch)
    batch.rollback()


def test_rollback_leaves_rows_and_cache_unchanged(store: StoreDriver) -> None:
    store.add(new_job(), new_job(delay_ms=50))
    before, counts = store.rows(), store.store.counts()
    rolled_back(store, lambda batch: batch.apply([good("fresh"), good(), good()], lambda _: None))
    rolled_back(store, lambda batch: batch.claim("mail", slots(2)))
    assert (store.rows(), store.store.counts()) == (before, counts)
    assert store.store.violations() == []
    assert store.add(new_job("other"))[0].number == 3


def test_job_is_claimable_after_its_claim_is_rolled_back(store: StoreDriver) -> None:
    job = store.add_one()
    rolled_back(store, lambda batch: (batch.claim("mail", slots(5)), batch.next_ready_at("mail")))
    assert store.start().number == job.number


def test_rollback_undoes_a_clock_adjustment(store: StoreDriver) -> None:
    store.add_one(delay_ms=50)
    job = store.add_one()
    now = store.now_ms
    store.clock.set_wall(now - 100_000)
    rolled_back(store, lambda batch: batch.next_ready_at("mail"))
    assert store.store.cache.queues["mail"].next_ready_at == now
    store.clock.set_wall(now)
    assert store.start().number == job.number
    assert store.store.violations() == []


def test_open_batch_excludes_other_batches_and_queries(store: StoreDriver) -> None:
    batch = store.store.begin(store.now_ms)
    with pytest.raises(RuntimeError, match="one batch at a time"):
        store.store.begin(store.now_ms)
    with pytest.raises(RuntimeError, match="while a batch is open"):
        store.query(ListJobs(JobFilter()))
    assert isinstance(batch.apply([good()], lambda _: None)[0].outcome, AddedJobs)
    batch.commit()


def test_rollback_is_idempotent(store: StoreDriver) -> None:
    batch = store.store.begin(store.now_ms)
    batch.rollback()
    batch.rollback()


@rule("1.3")
def test_job_starts_immediately_after_the_only_waiting_job_is_cancelled(store: StoreDriver) -> None:
    store.cancel(store.add_one())
    store.add_one(idle=slots(1))
    assert store.store.counts()["mail", State.ACTIVE] == 1


@rule("1.3")
def test_job_starts_immediately_after_a_claim_empties_the_queue(store: StoreDriver) -> None:
    store.add(new_job(), new_job())
    store.claim(2)
    store.add_one(idle=slots(1))
    assert store.store.counts()["mail", State.ACTIVE] == 3


@rule("1.3")
def test_claim_runs_no_statements_when_no_job_is_due(store: StoreDriver) -> None:
    store.add_one(delay_ms=50)
    batch = store.store.begin(store.now_ms)
    batch.db = None
    assert batch.claim("mail", slots(1)) == []
    assert batch.next_ready_at("mail") == store.now_ms + 50
    store.store.database.rollback()


@rule("1.3")
def test_waiting_jobs_stay_claimable_when_the_clock_is_set_back(store: StoreDriver) -> None:
    delayed = store.add_one(delay_ms=1_000, priority=3)
    waiting = store.add(new_job(), new_job(priority=3), new_job("post"))
    store.clock.set_wall(store.now_ms - 3_600_000)
    assert store.next_ready_at() == 0
    assert [one.number for one in store.claim(9)] == [waiting[0].number, waiting[1].number]
    assert store.next_ready_at() == store.now_ms + 3_601_000
    assert store.start("post").number == waiting[2].number
    assert store.state(delayed) is State.DELAYED
    assert store.store.violations() == []
    assert store.store.cache.queues["post"].next_ready_at in (NEVER, -1)


UNUSUAL_STRINGS = [
    "\u2028\u2029",
    "\U0001f528 tool",
    "\"quoted\" 'twice' \\ back\\\\slash",
    "\\u0000",
    "{}[]:,",
    "\x01\x1f\x7f",
    "ﬁ ñ 中",
]


@rule("1.2")
@pytest.mark.parametrize("text", UNUSUAL_STRINGS)
def test_strings_round_trip(store: StoreDriver, text: str) -> None:
    job = store.add_one(
        name=text, key=text, headers={"h": text}, labels={"l": text}, content_type=text
    )
    running = store.start(worker_id=text)
    store.send(Report(bundles.lease(running), f'"{text}"', [LogLine(1, text, text)]))
    store.settle(bundles.fail(running, ErrorInfo(text, text, text, text), non_retryable=True))
    store.reopen()
    result = store.job(job)
    assert (result.name, result.key, result.content_type, result.worker_id) == (
        text,
        text,
        text,
        text,
    )
    assert (result.headers, result.labels, result.progress_json) == (
        {"h": text},
        {"l": text},
        f'"{text}"',
    )
    assert result.attempts[0].error == ErrorInfo(text, text, text, text)
    assert store.query(ListJobLogs(job)).lines == [LogLine(1, text, text, 1)]
    assert store.query(GetReceipt("mail", text, text)).receipt.ref == job


@rule("1.2")
@pytest.mark.parametrize("last", [253_402_300_799_999, 2**53 - 1 - 2**43])
def test_distant_timestamps_round_trip(store: StoreDriver, last: int) -> None:
    far = bundles.policy(
        lease_ms=3_600_000, attempt_timeout_ms=last, retain_failed_ms=last, receipt_ttl_ms=last
    )
    job = store.add_one(run_at_ms=last, expires_at_ms=last - 1, key="k", policy=far)
    store.reopen()
    result = store.job(job)
    assert (
        result.due_at_ms,
        result.expires_at_ms,
        result.policy and result.policy.receipt_ttl_ms,
    ) == (
        last,
        last - 1,
        last,
    )
    assert store.next_ready_at() == last


@rule("1.2")
@pytest.mark.parametrize(
    "data", [b"", b"\0", b"\0" * 100, bytes(range(256)), b"x" * (15 << 20)], ids=len
)
def test_payloads_and_results_round_trip(store: StoreDriver, data: bytes) -> None:
    jobs = store.add(
        new_job(data=data), new_job(data=b"between", headers={"a": "b"}), new_job(data=data)
    )
    running = [store.start() for _ in jobs]
    assert [one.data for one in running] == [data, b"between", data]
    store.settle(*(complete(one, data) for one in running))
    store.reopen()
    assert [store.job(job).result for job in jobs] == [data] * 3


@rule("1.10")
def test_bulk_add_preserves_every_payload(store: StoreDriver) -> None:
    payloads = [n.to_bytes(2, "big") * 8_192 for n in range(1_000)]
    store.add(*(new_job(data=data) for data in payloads))
    delivered: list[bytes] = []
    while started := store.claim(1_000):
        delivered += [one.data for one in started]
    assert delivered == payloads


def test_claim_is_limited_by_total_payload_size(store: StoreDriver) -> None:
    store.add(
        *(new_job(queue, data=b"x" * (256 << 10)) for queue in ("mail", "post") for _ in range(40))
    )
    first = store.claim(40)
    assert len(first) == 32
    assert store.next_ready_at() == 0
    claimed = store.send(Claim(bundles.identity(), ["mail", "post"], 80))
    assert [one.number for one in claimed.deliveries] == [*range(33, 41), *range(41, 65)]
    assert store.store.violations() == []


@rule("1.3")
def test_successive_claims_preserve_priority_and_arrival_order(store: StoreDriver) -> None:
    jobs = store.add(*(new_job(priority=n % 3, delay_ms=5 * (n % 2)) for n in range(300)))
    store.clock.advance(1)
    due = [job.number for n in (0, 1, 2) for job in jobs[n::3] if job.number % 2]
    assert [one.number for one in store.claim(140)] == due[:140]
    assert [one.number for one in store.claim(140)] == due[140:]
    assert store.next_ready_at() == store.now_ms + 4


def test_progress_does_not_write_the_payload_again(store: StoreDriver, data_dir: Path) -> None:
    store.add_one(data=b"x" * (1 << 20))
    lease = bundles.lease(store.start())
    log = data_dir / "db" / "anvilmq.db-wal"
    before = log.stat().st_size
    for n in range(10):
        store.send(Report(lease, str(n)))
    assert 0 < log.stat().st_size - before < 1 << 20


def test_finished_batch_is_freed_without_garbage_collection(store: StoreDriver) -> None:
    gc.disable()
    try:
        batch = store.store.begin(store.now_ms)
        batch.apply([good(), bad(), good()], lambda _: None)
        batch.claim("mail", slots(1))
        batch.commit()
        over = weakref.ref(batch)
        del batch
        assert over() is None
    finally:
        gc.enable()


@rule("1.4")
def test_abandoned_store_rejects_calls(store: StoreDriver) -> None:
    store.store.abandon()
    for call in (lambda: store.add_one(), lambda: store.store.accepts_adds(), lambda: store.rows()):
        with pytest.raises(errors.StoreError, match="not open"):
            call()
    store.reopen()
