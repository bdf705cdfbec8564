"""Job states, counts, wait reasons and list filters."""

from typing import Any

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import GetJob, JobFilter, ListJobs, Wait, WaitJob
from anvilmq_broker.domain.messages.maintenance import GetInfo
from anvilmq_broker.domain.messages.queues import ListQueues
from anvilmq_broker.domain.messages.workers import ListWorkers
from anvilmq_broker.domain.state import FinishReason, State, WaitReason
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, fail, new_job, policy, ref, release, reported_policy
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver


def find(store: StoreDriver, **criteria: Any) -> list[str]:
    """Return the names of the jobs that match a filter, newest first."""
    page = store.query(ListJobs(JobFilter(**criteria)))
    assert page.next is None
    assert page.total == len(page.jobs)
    return [job.name for job in page.jobs]


def add_job_per_state(store: StoreDriver) -> dict[str, JobRef]:
    """Add one job in each state, named after that state."""
    names = ["completed", "failed", "cancelled", "active", "waiting", "delayed"]
    added = store.add(
        *(new_job(name=name, delay_ms=60_000 if name == "delayed" else 0) for name in names)
    )
    first, second = store.claim(2)
    store.settle(complete(first), fail(second, non_retryable=True))
    store.cancel(added[2])
    store.start()
    return dict(zip(names, added, strict=True))


@rule("1.1")
def test_job_passes_through_its_states(store: StoreDriver) -> None:
    added = store.add_one(delay_ms=10)
    assert store.state(added) is State.DELAYED
    store.clock.advance(10)
    running = store.start()
    assert store.state(added) is State.ACTIVE
    store.settle_one(release(running))
    assert store.state(added) is State.WAITING
    store.settle_one(complete(store.start()))
    assert store.state(added) is State.COMPLETED


@rule("1.1")
def test_counts_are_grouped_by_queue_and_state(store: StoreDriver) -> None:
    add_job_per_state(store)
    store.add(new_job("other"), new_job("other"))
    assert store.store.counts() == {
        ("mail", State.COMPLETED): 1,
        ("mail", State.FAILED): 1,
        ("mail", State.CANCELLED): 1,
        ("mail", State.ACTIVE): 1,
        ("mail", State.WAITING): 1,
        ("mail", State.DELAYED): 1,
        ("other", State.WAITING): 2,
    }


@rule("1.1")
def test_counts_survive_a_restart(store: StoreDriver) -> None:
    add_job_per_state(store)
    before = store.store.counts()
    assert store.reopen().counts == before
    assert store.store.counts() == before


@rule("1.1")
def test_due_job_is_stored_as_delayed_until_it_is_claimed(store: StoreDriver) -> None:
    store.add_one(delay_ms=10)
    store.clock.advance(10)
    assert store.store.counts() == {("mail", State.DELAYED): 1}
    assert find(store, states=[State.WAITING]) == ["send"]
    assert find(store, states=[State.DELAYED]) == []


@rule("1.1")
def test_delayed_job_reports_its_due_time(store: StoreDriver) -> None:
    added = store.add_one(delay_ms=5_000)
    assert store.job(added).wait == Wait(
        WaitReason.DELAY, since_at_ms=store.now_ms, until_at_ms=store.now_ms + 5_000
    )


@rule("1.1")
def test_retrying_job_reports_when_its_last_attempt_ended(store: StoreDriver, added) -> None:
    store.clock.advance(100)
    running = store.start()
    store.clock.advance(100)
    store.settle_one(fail(running, retry_after_ms=700))
    since = store.now_ms
    store.clock.advance(100)
    assert store.job(added).wait == Wait(
        WaitReason.DELAY, since_at_ms=since, until_at_ms=since + 700
    )


@rule("1.1")
def test_released_job_reports_its_due_time(store: StoreDriver, added) -> None:
    store.settle_one(release(store.start(), delay_ms=700))
    wait = store.job(added).wait
    assert wait is not None
    assert (wait.reason, wait.until_at_ms) == (WaitReason.DELAY, store.now_ms + 700)


@rule("1.1")
def test_ready_job_reports_the_number_of_jobs_ahead(store: StoreDriver) -> None:
    jobs = store.add(
        new_job(priority=1), new_job(), new_job(lifo=True), new_job(delay_ms=10), new_job("other")
    )
    since = store.now_ms
    store.clock.advance(5)
    assert store.job(jobs[0]).wait == Wait(WaitReason.NEXT, since_at_ms=since, jobs_ahead=2)
    assert [job.wait.jobs_ahead for job in map(store.job, jobs[1:3]) if job.wait] == [1, 0]
    store.clock.advance(5)
    # The delayed job is now due, so it is counted and has been waiting since its due time.
    assert store.job(jobs[0]).wait == Wait(WaitReason.NEXT, since_at_ms=since, jobs_ahead=3)
    assert store.job(jobs[3]).wait == Wait(WaitReason.NEXT, since_at_ms=since + 10, jobs_ahead=2)


@rule("1.1")
def test_jobs_ahead_are_counted_up_to_a_thousand(store: StoreDriver) -> None:
    store.add(*(new_job() for _ in range(1_000)))
    last = store.add(new_job(), new_job())[1]
    wait = store.job(last).wait
    assert wait is not None
    assert wait.jobs_ahead == 1_000


@rule("1.1")
def test_active_and_finished_jobs_have_no_wait_reason(store: StoreDriver) -> None:
    jobs = add_job_per_state(store)
    for name in ("active", "completed", "failed", "cancelled"):
        assert store.job(jobs[name]).wait is None


@rule("1.1")
def test_wait_reason_is_included_only_on_request(store: StoreDriver, added) -> None:
    assert store.query(GetJob(added)).job.wait is None
    assert store.query(GetJob(added, full=False, wait=True)).job.wait.reason == WaitReason.NEXT


@rule("1.1")
@pytest.mark.parametrize(
    "state",
    [State.WAITING, State.DELAYED, State.ACTIVE, State.COMPLETED, State.FAILED, State.CANCELLED],
)
def test_filter_by_state(store: StoreDriver, state: State) -> None:
    add_job_per_state(store)
    assert find(store, queue="mail", states=[state]) == [state.name.lower()]
    assert find(store, states=[state]) == [state.name.lower()]


@rule("1.1")
def test_filter_by_queue_name_labels_time_and_search(store: StoreDriver) -> None:
    store.add(
        new_job("a", "one", labels={"x": "1", "y": "1"}), new_job("b", "two", labels={"x": "1"})
    )
    store.clock.advance(10)
    three = store.add_one(queue="b", name="three", key="needle")
    at = store.now_ms
    assert find(store) == ["three", "two", "one"]
    assert find(store, queue="b") == ["three", "two"]
    assert find(store, queue="unknown") == []
    assert find(store, name="two") == ["two"]
    assert find(store, labels={"x": "1"}) == ["two", "one"]
    assert find(store, labels={"x": "1", "y": "1"}) == ["one"]
    assert find(store, created_after_ms=at - 1) == ["three"]
    assert find(store, created_before_ms=at) == ["two", "one"]
    assert find(store, search="eedl") == ["three"]
    assert find(store, search="tw") == ["two"]
    assert find(store, search=ids.encode(three.created_ms, three.number)) == ["three"]


@rule("1.1")
def test_filter_by_finish_reason_and_time(store: StoreDriver) -> None:
    store.add(new_job(name="ok"), new_job(name="bad"), new_job(name="waits"))
    first, second = store.claim(2)
    store.settle_one(complete(first))
    store.clock.advance(10)
    store.settle_one(fail(second, non_retryable=True))
    assert find(store, finish_reason=FinishReason.NON_RETRYABLE) == ["bad"]
    assert find(store, finished_before_ms=store.now_ms) == ["ok"]


@rule("1.1")
def test_only_authorized_queues_are_listed(store: StoreDriver) -> None:
    store.add(*(new_job(queue, name=queue) for queue in ("mail", "mail.bulk", "reports", "mailx")))
    assert find(store, allowed=["mail"]) == ["mail"]
    assert find(store, allowed=["mail.*", "rep*"]) == ["reports", "mail.bulk"]
    assert find(store, allowed=["*"]) == ["mailx", "reports", "mail.bulk", "mail"]
    assert find(store, allowed=[]) == []


@rule("1.1")
@pytest.mark.parametrize("oldest_first", [True, False])
@pytest.mark.parametrize("queue", ["", "mail"])
def test_pagination_has_no_gaps_or_duplicates(
    store: StoreDriver, queue: str, *, oldest_first: bool
) -> None:
    added = store.add(*(new_job(name="odd" if n % 2 else "even") for n in range(25)))
    for delivery in store.claim(9):
        store.settle_one(complete(delivery))
    criteria = JobFilter(queue=queue, name="odd")
    collected: list[int] = []
    after = None
    while True:
        page = store.query(ListJobs(criteria, 4, after, oldest_first))
        assert len(page.jobs) <= 4
        assert page.total == (12 if after is None else 0)
        collected += [job.number for job in page.jobs]
        if page.next is None:
            break
        after = page.next
    odd = [job.number for job in added[1::2]]
    assert collected == (odd if oldest_first else odd[::-1])


@rule("1.1")
def test_only_the_full_view_includes_payloads(store: StoreDriver) -> None:
    store.add_one(data=b"1", labels={"a": "b"}, headers={"h": "v"})
    basic, full = (store.query(ListJobs(JobFilter(), full=full)).jobs[0] for full in (False, True))
    assert (basic.data, basic.headers, basic.policy, basic.labels) == (b"", None, None, {"a": "b"})
    assert (full.data, full.headers, full.policy, full.labels) == (
        b"1",
        {"h": "v"},
        reported_policy(),
        {"a": "b"},
    )


@rule("1.1")
def test_store_does_not_handle_engine_queries(store: StoreDriver, added) -> None:
    for query in (WaitJob(added, 0), ListWorkers(), GetInfo()):
        with pytest.raises(TypeError):
            store.store.query(query, store.now_ms)


@rule("1.1")
def test_add_emits_added_and_queued_effects(store: StoreDriver) -> None:
    store.add(
        new_job(), new_job(delay_ms=700), new_job("other"), new_job(key="k"), new_job(key="k")
    )
    added = {effect for effect in store.effects if isinstance(effect, protocol.Added)}
    assert added == {protocol.Added("mail", 3, 1), protocol.Added("other", 1, 0)}
    queued = {
        (effect.queue, max(effect.ready_at_ms, store.now_ms))
        for effect in store.effects
        if isinstance(effect, protocol.Queued)
    }
    assert queued == {("mail", store.now_ms), ("mail", store.now_ms + 700), ("other", store.now_ms)}


@rule("1.1")
def test_basic_and_full_views_share_core_fields(store: StoreDriver) -> None:
    added = store.add_one(
        key="k", singleton=True, priority=4, policy=policy(max_attempts=2), expires_after_ms=9_000
    )
    for full in (False, True):
        job = store.query(GetJob(added, full=full)).job
        assert ref(job) == added
        assert (job.key, job.singleton, job.priority, job.revision) == ("k", True, 4, 0)
        assert job.expires_at_ms == store.now_ms + 9_000


def test_due_jobs_can_be_counted_as_waiting_up_to_a_limit(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    def counts() -> list[tuple[int, int]]:
        queues = store.query(ListQueues(count_due_as_waiting=True)).queues
        return [(queue.counts[State.WAITING], queue.counts[State.DELAYED]) for queue in queues]

    store.add(
        *[new_job("large", delay_ms=10)] * 8,
        *(new_job("small", delay_ms=delay) for delay in (0, 11, 10)),
    )
    assert counts() == [(0, 8), (1, 2)]
    store.clock.advance(10)
    assert counts() == [(8, 0), (2, 1)]
    monkeypatch.setattr("anvilmq_broker.store.queries.queue_queries.MAX_CHECKED_DELAYS", 7)
    assert counts() == [(5, 3), (2, 1)]
