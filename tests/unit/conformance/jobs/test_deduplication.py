"""The four deduplication modes, alone and together with other features."""

import random

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import (
    BulkAction,
    BulkBatch,
    BulkResult,
    PromoteJob,
    UpdateJob,
)
from anvilmq_broker.domain.messages.attempts import Settle
from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
    GetDeduplication,
    Mode,
    ReleasedDeduplication,
    ReleaseDeduplication,
)
from anvilmq_broker.domain.messages.flows import FlowKey
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.maintenance import FollowClock, Reap
from anvilmq_broker.domain.state import TERMINAL, State, WaitReason
from anvilmq_broker.store.protocol import Queued
from tests.support.bulk_actions import run_bulk
from tests.support.bundles import (
    NAME,
    QUEUE,
    await_children,
    complete,
    configure,
    fail,
    lease,
    new_job,
    policy,
    ref,
    release,
    slots,
)
from tests.support.rules import rule
from tests.support.store_driver import refs
from tests.support.trees import merge, node

pytestmark = pytest.mark.usefixtures("consistent_store")

TTL = 1_000
SIMPLE = Deduplication("d")
THROTTLE = Deduplication("d", Mode.THROTTLE, TTL)
DEBOUNCE = Deduplication("d", Mode.DEBOUNCE, TTL)
KEEP_LAST = Deduplication("d", Mode.KEEP_LAST_IF_ACTIVE)
ALL_MODES = [SIMPLE, THROTTLE, DEBOUNCE, KEEP_LAST]

ENDINGS = {
    "complete": lambda job: [Settle([complete(job)])],
    "fail": lambda job: [Settle([fail(job, non_retryable=True)])],
    "cancel": lambda job: [CancelJob(ref(job)), Reap(stalled=[lease(job)])],
    "delete": lambda job: [DeleteJob(ref(job), force=True)],
    "release the ID": lambda job: [ReleaseDeduplication(QUEUE, "d", ref(job))],
}


def bulk(option, *jobs, **fields):
    return AddJobs([replace(job, deduplication=option) for job in jobs], **fields)


def add(store, option, **fields):
    return refs(store.send(bulk(option, new_job(**fields))), 1)[0]


def start(store, option, **fields):
    add(store, option, **fields)
    return store.start()


def claim_all(store):
    return [ref(job) for job in store.claim(10)]


@rule("2.3")
@pytest.mark.parametrize("ending", ENDINGS)
def test_simple_id_is_held_through_stalls_and_restarts_until_the_job_ends(store, ending):
    store.stall(start(store, SIMPLE))
    running = store.start()
    store.reopen()
    assert add(store, SIMPLE, name="other", data=b"2") == ref(running)
    assert add(store, SIMPLE, queue="other") != ref(running)
    *_, added = store.batch(*ENDINGS[ending](running), bulk(SIMPLE, new_job()))
    assert added.outcome.states == bytes([State.WAITING])


@rule("2.3")
@pytest.mark.parametrize("ending", ["complete", "fail", "cancel", None])
def test_throttle_window_runs_from_the_first_add_whatever_the_job_does(store, ending):
    running = start(store, THROTTLE, policy=policy(retain_completed_ms=0))
    if ending:
        store.batch(*ENDINGS[ending](running))
    store.clock.advance(TTL - 1)
    store.prune_all()
    assert add(store, THROTTLE) == ref(running)
    store.clock.advance(1)
    assert add(store, THROTTLE) != ref(running)


@rule("2.3")
def test_debounce_leaves_only_the_newest_delayed_job(store):
    jobs = []
    for _ in range(3):
        jobs.append(add(store, DEBOUNCE))
        store.clock.advance(TTL - 1)
        assert claim_all(store) == []
    assert [store.exists(job) for job in jobs] == [False, False, True]
    store.clock.advance(1)
    assert claim_all(store) == jobs[2:]
    assert add(store, DEBOUNCE) not in jobs


@rule("2.3")
@pytest.mark.parametrize("holder", ["promoted", "active", "completed", "deleted", "retrying"])
def test_debounce_never_drops_the_last_add(store, holder):
    first = add(store, DEBOUNCE)
    store.send(PromoteJob(first))
    if holder != "promoted":
        delivery = store.start()
    if holder in ("completed", "deleted"):
        store.settle(complete(delivery))
    if holder == "deleted":
        store.send(DeleteJob(first))
    if holder == "retrying":
        store.settle(fail(delivery, retry_after_ms=100 * TTL))
    *_, last = [add(store, DEBOUNCE) for _ in range(3)]
    assert claim_all(store) == []
    store.clock.advance(TTL)
    assert claim_all(store) == [last]
    assert store.exists(first) == (holder not in ("promoted", "deleted"))


@rule("2.3")
@pytest.mark.parametrize("option", ALL_MODES, ids=lambda option: option.mode.name)
@pytest.mark.parametrize("end", [DeleteJob, CancelJob])
def test_ending_a_former_holder_leaves_the_new_holder(store, option, end):
    former = add(store, option)
    store.send(ReleaseDeduplication(QUEUE, "d"))
    holder = add(store, option)
    store.send(end(former))
    assert store.send(ReleaseDeduplication(QUEUE, "d", former)) == ReleasedDeduplication(
        False, holder
    )
    store.send(DeleteJob(holder))
    assert store.query(GetDeduplication(QUEUE, "d")).reason == "DEDUPLICATION_NOT_FOUND"


@rule("2.3")
@pytest.mark.parametrize("group_id", ["", "g"])
@pytest.mark.parametrize("ending", ENDINGS)
def test_newest_keep_last_job_waits_for_the_final_outcome(store, ending, group_id):
    store.send(configure(group_concurrency=3))
    running = start(store, KEEP_LAST, group_id=group_id)
    replaced = add(store, KEEP_LAST, group_id=group_id)
    store.settle(fail(running, retry_after_ms=50))
    newest = add(store, KEEP_LAST, group_id=group_id, order_key=1 if group_id else None)
    store.reopen()
    assert (store.exists(replaced), claim_all(store)) == (False, [])
    store.clock.advance(50)
    (running,) = store.claim(10)
    wait = store.job(newest).wait
    assert (wait.reason, wait.holder) == (WaitReason.DEDUPLICATION, ref(running))
    store.batch(*ENDINGS[ending](running))
    assert any(isinstance(effect, Queued) for effect in store.effects)
    assert claim_all(store) == [newest]


def test_pending_job_keeps_its_place_in_its_group(store):
    running = start(store, KEEP_LAST, group_id="g")
    pending = add(store, KEEP_LAST, group_id="g")
    store.add_one(group_id="g")
    store.settle(complete(running))
    assert claim_all(store) == [pending]


def test_timers_and_edits_do_not_start_a_pending_job(store):
    running = start(store, KEEP_LAST)
    pending = add(store, KEEP_LAST, delay_ms=5, key="k")
    store.clock.advance(5)
    store.reap(parked=[pending])
    store.batch(UpdateJob(pending, delay_ms=9), PromoteJob(pending))
    assert merge(store, node("child"), key=FlowKey(QUEUE, NAME, "k")).reason == "JOB_STATE"
    assert claim_all(store) == []
    store.send(UpdateJob(pending, delay_ms=9))
    store.settle(complete(running))
    assert store.next_ready_at() == store.now_ms + 9


def test_pending_job_waits_for_the_children_of_the_holder(store):
    running = start(store, KEEP_LAST)
    merge(store, node("child"), lease=lease(running))
    store.settle(await_children(running))
    pending = add(store, KEEP_LAST)
    for name in ("child", NAME):
        (job,) = store.claim(10)
        assert (job.name, ref(job) == pending) == (name, False)
        store.settle(complete(job))
    assert claim_all(store) == [pending]


def test_add_in_another_mode_is_dropped(store):
    job = add(store, DEBOUNCE)
    assert {add(store, option) for option in (SIMPLE, THROTTLE, KEEP_LAST)} == {job}


@pytest.mark.parametrize(
    ("option", "kept"), list(zip(ALL_MODES, [b"1", b"1", b"3", b"3"], strict=True))
)
def test_bulk_add_is_decided_in_order_within_the_size_limit_and_can_be_replayed(
    store, option, kept
):
    store.send(configure(max_jobs=1))
    command = bulk(
        option, *(new_job(data=data) for data in (b"1", b"2", b"3")), producer_id="p", seq=1
    )
    added = store.send(command, slots(3))
    replayed = store.send(command)
    assert (refs(replayed, 3), replayed.replaced) == (refs(added, 3), added.replaced)
    store.clock.advance(TTL)
    assert [job.data for job in store.claim(10)] == [kept]
    assert store.send(bulk(Deduplication("other"), new_job())).reason == "QUEUE_FULL"


def test_rejected_atomic_batch_replaces_nothing(store):
    add(store, DEBOUNCE, key="k")
    before = store.rows()
    rejection = store.send(
        bulk(DEBOUNCE, new_job(), new_job("new"), new_job(key="k", data=b"different"))
    )
    assert (rejection.reason, rejection.index, store.rows()) == (
        "IDEMPOTENCY_KEY_REUSED",
        2,
        before,
    )


def test_repeated_call_does_not_replace_a_newer_job(store):
    old, new = add(store, DEBOUNCE, key="old"), add(store, DEBOUNCE, key="new")
    assert (add(store, DEBOUNCE, key="old"), store.exists(new)) == (old, True)


def test_repeating_a_dropped_call_creates_no_job_after_the_id_is_released(store):
    running = start(store, SIMPLE)
    add(store, SIMPLE, key="k")
    store.settle(complete(running))
    assert add(store, SIMPLE, key="k") == ref(running)


def test_retry_takes_the_id_back_or_conflicts(store):
    store.cancel(first := add(store, SIMPLE))
    second = add(store, SIMPLE)
    assert store.send(RetryJob(first)).reason == "KEY_HELD"
    store.cancel(second)
    result = run_bulk(store, "retry", states=[State.CANCELLED])
    assert (result.changed, result.skipped, add(store, SIMPLE)) == (1, 1, first)


@pytest.mark.parametrize("action", ["cancel", "delete", "drain", "clean", "obliterate"])
def test_bulk_actions_release_the_ids_of_holders_and_pending_jobs(store, action):
    running = start(store, KEEP_LAST)
    add(store, KEEP_LAST)
    store.reap(undelivered=[lease(running)])
    store.clock.advance(1)
    assert run_bulk(store, action, states=[State.WAITING]).changed == 2
    assert (store.rows()["dedup"], claim_all(store)) == ([], [])


def test_obliterate_ends_the_window_of_a_finished_job(store):
    store.settle(complete(start(store, THROTTLE)))
    run_bulk(store, "obliterate")
    assert store.rows()["dedup"] == []


def test_window_follows_a_clock_step_and_is_then_pruned(store):
    add(store, THROTTLE)
    store.clock.set_wall(store.now_ms - 3_600_000)
    store.send(FollowClock(3_600_000))
    assert store.store.prune_at_ms() == store.now_ms + TTL
    store.clock.advance(TTL)
    store.prune_all()
    assert store.rows()["dedup"] == []


def random_command(rng, jobs, running):
    def job():
        key = rng.choice(["", "", f"k{rng.randrange(12)}"])
        return new_job(
            group_id=rng.choice(["", "g", "h"]),
            delay_ms=rng.choice([0, 0, 300]),
            key=key,
            singleton=key > "k5",
        )

    modes = rng.choices([*ALL_MODES, KEEP_LAST, KEEP_LAST], k=2)
    options = {
        index: Deduplication(one.mode.name, one.mode, one.ttl_ms)
        for index, one in zip(rng.sample(range(3), 2), modes, strict=True)
    }
    added = [replace(job(), deduplication=options.get(index)) for index in range(3)]
    choices = [AddJobs(added, rng.random() < 0.5)] * 3
    if jobs:
        target = ref(rng.choice(jobs))
        choices += [kind(target) for kind in (CancelJob, RetryJob, PromoteJob)]
        choices += [DeleteJob(target, force=True), UpdateJob(target, delay_ms=rng.choice([0, 200]))]
    if running:
        choices += [
            Settle([rng.choice([complete, complete, fail, release])(one) for one in running[-8:]])
        ] * 2
        choices += [Reap(stalled=[lease(running[-1])]), Reap(undelivered=[lease(running[-1])])]
    return rng.choice(choices)


@rule("2.3")
@pytest.mark.parametrize("seed", range(3))
def test_random_histories_keep_ids_exclusive_and_leave_no_job_stuck(store, seed):
    rng, jobs, running = random.Random(seed), [], []
    store.send(configure(group_concurrency=1 + seed % 3))
    for _ in range(60):
        store.batch(*(random_command(rng, jobs[:8], running) for _ in range(3)))
        running += store.claim(rng.randrange(8))
        store.clock.advance(rng.choice([0, 100, 600]))
        jobs = [
            job for job in store.query(ListJobs(JobFilter(), 1_000)).jobs if job.deduplication_id
        ]
        unfinished = [job for job in jobs if job.state not in TERMINAL]
        keep_last = [job for job in unfinished if job.deduplication_id == "KEEP_LAST_IF_ACTIVE"]
        assert sum(job.deduplication_id == "SIMPLE" for job in unfinished) <= 1
        assert len(keep_last) <= 2
        assert sum(job.starts > 0 for job in keep_last) <= 1
        assert store.store.violations() == []
    while running:
        store.settle(*map(complete, running))
        store.clock.advance(600_000)
        running = store.claim(100)
    assert {state for _, state in store.store.counts()} <= TERMINAL


def test_bulk_retry_can_take_an_id_that_a_bulk_cancel_freed_in_the_same_batch(store):
    store.send(AddJobs([new_job(deduplication=SIMPLE)]))
    _, retried = store.batch(
        BulkBatch(BulkAction.CANCEL, JobFilter(QUEUE, [State.WAITING])),
        BulkBatch(BulkAction.RETRY, JobFilter(QUEUE, [State.CANCELLED])),
    )
    assert retried.outcome == BulkResult(changed=1)
    assert store.query(GetDeduplication(QUEUE, SIMPLE.id)).holder == ref(store.start())
