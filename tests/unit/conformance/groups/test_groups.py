"""Order, exclusion and fairness of grouped jobs."""

import random

import pytest

from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, PromoteJob
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter, ListJobs, Wait
from anvilmq_broker.domain.messages.maintenance import FollowClock, Reap
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.store.protocol import Started
from tests.support import bundles
from tests.support.bundles import QUEUE, complete, fail, lease, new_job, policy, ref, release
from tests.support.rules import rule
from tests.support.trees import add_flow, merge, node
from tests.unit.conformance.grouping import HALT, configure, group, member, members, names, run_all

HOUR = 3_600_000
DAY = 24 * HOUR

pytestmark = pytest.mark.usefixtures("consistent_store")


@rule("3.1")
@rule("3.7")
def test_batch_claim_starts_one_job_per_group(store):
    store.add(*members("a1 a2 b1 b2"))
    first, second = store.claim(10)
    assert (names([first, second]), first.group_id, first.order_key) == ("a1 b1", "a", store.now_ms)
    store.reopen()
    assert store.claim(10) == []
    _, claimed = store.batch(Settle([complete(second)]), Claim(bundles.identity(), [QUEUE], 10))
    assert names(claimed.outcome.deliveries) == "b2"


def add_with_idle_workers(store, jobs, slots):
    (applied,) = store.batch(AddJobs(list(jobs)), idle=bundles.slots(slots))
    return [effect.delivery for effect in applied.effects if isinstance(effect, Started)]


@rule("3.1")
def test_first_job_of_each_new_group_starts_on_an_idle_worker(store):
    configure(store)
    started = add_with_idle_workers(store, members("a1 a2 b1"), 4)
    started += add_with_idle_workers(store, members("b2 c1"), 4)
    assert (names(started), started[0].group_id, started[0].order_key) == (
        "a1 b1 c1",
        "a",
        store.now_ms,
    )
    store.reopen()
    assert store.claim(10) == []
    store.settle(*map(complete, started))
    assert run_all(store) == "a2 b2"


@rule("3.4")
def test_group_that_started_directly_goes_behind_the_others(store):
    configure(store)
    (first,) = add_with_idle_workers(store, members("a1 a2 b1 c1"), 1)
    store.settle(complete(first))
    assert run_all(store) == "b1 c1 a2"


@pytest.mark.parametrize("seed", range(3))
def test_direct_starts_choose_the_same_jobs_as_claims(store, seed):
    rng, running, direct_starts = random.Random(seed), [], 0
    for step in range(80):
        store.clock.advance(rng.randrange(2))
        added, slots = (
            [f"{rng.choice('abcdef')}{step}{n}" for n in range(rng.randint(1, 3))],
            rng.randint(1, 5),
        )
        started = add_with_idle_workers(store, map(member, added), slots)
        direct_starts += len(started)
        started += store.claim(slots - len(started))
        store.add(*(member(name, queue="claimed") for name in added))
        claimed = store.claim(slots, "claimed")
        assert names(started) == names(claimed)
        running += zip(started, claimed, strict=True)
        rng.shuffle(running)
        while running and rng.random() < 0.9:
            store.settle(*map(complete, running.pop()))
    assert direct_starts > 10


@pytest.mark.parametrize(
    ("settings", "waiting", "added"),
    [
        ({"ordering_delay_ms": 5}, [], [member("a1")]),
        ({}, [member("b1")], [member("a1")]),
        ({}, [], [member("a2"), member("a1", order_key=1)]),
        ({}, [], [member("a1", delay_ms=5), member("a2")]),
        ({}, [member("a1", delay_ms=5)], [member("a2")]),
    ],
)
def test_idle_worker_does_not_let_a_grouped_job_jump_ahead(store, settings, waiting, added):
    configure(store, **settings)
    store.add(*waiting)
    assert add_with_idle_workers(store, added, 4) == []


@rule("3.1")
def test_group_id_is_scoped_to_its_queue(store):
    store.add(member("a1"), member("a2", queue="other"))
    assert names(store.claim() + store.claim(queue="other")) == "a1 a2"


@rule("3.1")
@pytest.mark.parametrize("options", [{}, {"policy": policy(max_attempts=9)}])
def test_late_arrival_with_an_earlier_order_key_runs_first(store, options):
    for key in (5, 7, 0, 6):
        store.add(member(f"a{key}", order_key=key, **options))
    assert run_all(store) == "a0 a5 a6 a7"


@rule("3.1")
def test_order_holds_for_1100_adds_in_the_millisecond_before_midnight(store):
    store.clock.advance(DAY - 1 - store.now_ms % DAY)
    added = store.add(*[member("a")] * 1_000) + store.add(*[member("a")] * 100)
    store.clock.advance(1)
    added += store.add(*[member("a")] * 5)
    configure(store, group_concurrency=2_000)
    assert [ref(delivery) for delivery in store.claim(2_000)] == added


@rule("3.1")
def test_order_holds_when_the_clock_is_set_back_twice(store):
    for name in ("a1", "a2", "a3"):
        store.add(member(name))
        store.clock.set_wall(store.now_ms - HOUR)
        store.send(FollowClock(HOUR))
    store.add(member("a4"))
    assert run_all(store) == "a1 a2 a3 a4"


@rule("3.1")
@pytest.mark.parametrize("concurrency", [1, 3])
def test_priority_orders_groups_but_not_their_members(store, concurrency):
    configure(store, group_concurrency=concurrency)
    store.add(
        member("a1", priority=9), member("a2"), member("a3", priority=4), member("b1", priority=5)
    )
    assert (run_all(store) if concurrency == 1 else names(store.claim(9))) == "b1 a1 a2 a3"


@rule("3.1")
def test_concurrency_can_be_raised_and_lowered_while_jobs_run(store):
    store.add(*members("a1 a2 a3 a4 a5"))
    running = store.claim(9)
    configure(store, group_concurrency=3)
    running += store.claim(9)
    assert names(running) == "a1 a2 a3"
    store.settle(complete(running.pop()))
    configure(store, group_concurrency=1)
    for delivery in running:
        assert store.claim(9) == []
        store.settle(complete(delivery))
    assert names(store.claim(9)) == "a4"


@rule("3.3")
def test_job_in_its_ordering_delay_is_delayed_in_every_query(store):
    def states():
        listed = [
            state
            for state in (State.WAITING, State.DELAYED)
            if store.query(ListJobs(JobFilter(QUEUE, [state]), 9)).jobs
        ]
        counted = [
            state for state, jobs in store.query(GetQueue(QUEUE)).queues[0].counts.items() if jobs
        ]
        job = store.job(held)
        return {*listed, *counted, view.effective_state(job.state, job.due_at_ms, store.now_ms)}

    configure(store, ordering_delay_ms=100)
    (held,) = store.add(member("a1"))
    assert (states(), store.job(held).due_at_ms) == ({State.DELAYED}, store.now_ms + 100)
    assert "ordering delay" in store.send(PromoteJob(held)).message
    promoted = store.send(BulkBatch(BulkAction.PROMOTE, JobFilter(QUEUE, [State.DELAYED]), 9))
    assert (promoted.changed, promoted.skipped) == (0, 1)
    configure(store, ordering_delay_ms=0)
    assert states() == {State.WAITING}
    configure(store, ordering_delay_ms=50)
    store.clock.advance(50)
    assert states() == {State.WAITING}


@rule("3.3")
def test_ordering_delay_lets_late_arrivals_sort_in(store):
    configure(store, ordering_delay_ms=100)
    start = store.now_ms
    for offset in (3, 2, 1):
        (head,) = store.add(member(f"a{offset}", order_key=start + offset))
    store.add(member("b1", order_key=start - 100), new_job(name="plain"))
    store.clock.advance(100)
    assert run_all(store) == "b1 plain"
    wait = store.job(head).wait
    assert (wait.reason, wait.until_at_ms) == (WaitReason.DELAY, start + 101)
    store.clock.advance(3)
    assert run_all(store) == "a1 a2 a3"


@rule("3.3")
def test_order_key_is_not_a_due_time_without_an_ordering_delay(store):
    store.add(member("a1", order_key=store.now_ms + DAY))
    assert run_all(store) == "a1"


@rule("3.2")
@pytest.mark.parametrize("concurrency", [1, 5])
def test_delayed_head_blocks_its_group(store, concurrency):
    configure(store, group_concurrency=concurrency)
    _, head, last = store.add(member("a1"), member("a2", delay_ms=50), member("a3"))
    assert run_all(store) == "a1"
    wait = store.job(last).wait
    assert (wait.reason, wait.holder, wait.until_at_ms) == (
        WaitReason.GROUP_BACKOFF,
        head,
        store.now_ms + 50,
    )
    store.clock.advance(50)
    assert run_all(store) == "a2 a3"


@rule("3.2")
@pytest.mark.parametrize(
    "put_back", [lambda job: fail(job, retry_after_ms=50), lambda job: release(job, delay_ms=50)]
)
def test_head_that_is_put_back_blocks_only_its_own_group(store, put_back):
    store.add(*members("a1 a2 b1 b2"))
    store.settle(put_back(store.start()))
    assert run_all(store) == "b1 b2"
    store.reopen()
    store.clock.advance(50)
    assert run_all(store) == "a1 a2"


@rule("3.2")
def test_job_that_retries_until_another_group_finishes_does_not_starve_it(store):
    store.add(member("a1", policy=policy(max_attempts=99)), *members("b1 b2"))
    for name in ("b1", "b2"):
        store.settle(fail(store.start(), retry_after_ms=0))
        other = store.start()
        assert other.name == name
        store.settle(complete(other))
    assert run_all(store) == "a1"


FINISHES = {
    "exhaustion": lambda store, job: store.settle(fail(job)),
    "too many stalls": lambda store, job: store.stall(job),
    "timeout": lambda store, job: store.reap(timed_out=[lease(job)]),
    "cancellation": lambda store, job: (store.cancel(ref(job)), store.settle(release(job))),
    "removal": lambda store, job: store.send(DeleteJob(ref(job), force=True)),
}


@rule("3.6")
@pytest.mark.parametrize("cause", FINISHES)
def test_next_member_runs_however_the_active_job_finishes(store, cause):
    store.add(member("a1", policy=policy(max_attempts=1, max_stalled=0)), *members("a2 a3"))
    first = store.start()
    FINISHES[cause](store, first)
    assert names(store.claim(9)) == "a2"
    assert store.settle(complete(first)).rejected[0].reason == "LEASE_LOST"
    assert store.claim(9) == []


@rule("3.2")
@pytest.mark.parametrize("cause", FINISHES)
def test_halt_policy_applies_only_to_failures(store, cause):
    configure(store, on_group_failure=HALT)
    store.add(member("a1", policy=policy(max_attempts=1, max_stalled=0)), member("a2"))
    FINISHES[cause](store, store.start())
    assert run_all(store) == ("a2" if cause in ("cancellation", "removal") else "")


@rule("3.6")
@pytest.mark.parametrize("remove", [CancelJob, DeleteJob, lambda job: Reap(expired=[job])])
def test_removing_a_delayed_head_frees_its_group(store, remove):
    head, _ = store.add(member("a1", delay_ms=HOUR, expires_after_ms=1), member("a2"))
    store.clock.advance(1)
    store.send(remove(head))
    assert run_all(store) == "a2"


@rule("3.6")
def test_stalled_job_keeps_its_place_and_its_late_settlement_frees_nothing(store):
    store.add(*members("a1 a2"))
    lost = store.start()
    store.stall(lost)
    assert names(store.claim(9)) == "a1"
    store.settle(complete(lost))
    assert store.claim(9) == []


@rule("3.4")
def test_groups_and_ungrouped_jobs_take_turns(store):
    store.add(*members("a1 a2 a3 a4 b1 b2"), new_job(name="plain"))
    assert run_all(store) == "a1 b1 plain a2 b2 a3 a4"


@rule("3.4")
def test_new_job_does_not_overtake_a_head_that_was_freed_in_the_same_batch(store):
    store.add(*members("a1 a2"))
    store.batch(Settle([complete(store.start())]), AddJobs([new_job()]), idle=bundles.slots(1))
    assert run_all(store) == "a2 send"


@rule("3.4")
def test_1000_groups_of_10_are_served_in_rounds(store):
    store.add(
        *(new_job(name=str(step), group_id=str(n)) for n in range(1_000) for step in range(10))
    )
    steps = []
    while claimed := store.claim(250):
        steps += [int(delivery.name) for delivery in claimed]
        store.settle(*map(complete, claimed))
    assert steps == [step for step in range(10) for _ in range(1_000)]


@rule("3.6")
@pytest.mark.parametrize("options", [{}, {"expires_after_ms": HOUR}])
def test_parent_holds_no_slot_and_returns_to_its_place(store, options):
    flow = add_flow(
        store,
        node("parent", node("x", group_id="a"), node("y", group_id="a"), group_id="a", **options),
    )
    store.add(member("a9"))
    assert (flow.job("parent").wait.reason, group(store).pending) == (WaitReason.CHILDREN, 4)
    assert run_all(store) == "x y parent a9"


@rule("3.6")
def test_active_job_frees_its_group_while_it_awaits_new_children(store):
    store.add(*members("a1 a2"))
    parent = store.start()
    merge(store, node("child", group_id="a"), lease=lease(parent))
    assert store.claim() == []
    assert store.settle_one(bundles.await_children(parent)) is State.WAITING_CHILDREN
    assert run_all(store) == "a2 child a1"


@rule("1.12")
def test_empty_group_leaves_no_row(store):
    store.add(*members("a1 a2 b1"))
    run_all(store)
    assert store.rows()["groups"] == []


def test_rejected_command_does_not_affect_the_group(store):
    good, bad = AddJobs([member("a1")]), AddJobs([member("a2"), member("a3", priority=-1)])
    store.batch(good, bad, good)
    assert group(store).pending == 2


def test_jobs_can_be_listed_by_group(store):
    store.add(*members("a1 b1 a2"), new_job())
    page = store.query(ListJobs(JobFilter(QUEUE, group_id="a")))
    assert (names(page.jobs), page.total) == ("a2 a1", 2)


@rule("1.1")
def test_wait_reason_counts_the_jobs_ahead_and_names_the_active_one(store):
    _, first, _, last = store.add(*members("b1 a1 a2 a3"))
    wait = store.job(last).wait
    assert (wait.reason, wait.jobs_ahead) == (WaitReason.NEXT, 3)
    store.claim(2)
    assert store.job(last).wait == Wait(WaitReason.GROUP_BUSY, first, bundles.WORKER, store.now_ms)
