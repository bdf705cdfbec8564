"""Job identity, data round trips and delivery order."""

import string
from typing import Any

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.state import State
from tests.support.bundles import fail, new_job, policy, ref, release, reported_policy, slots
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver

LOWEST = 2_097_151
UNUSUAL_STRINGS = [
    "a:b",
    "a/b*?#",
    "'; DROP TABLE jobs;--",
    "Zoë 漢字 🦊",
    "\u202e",
    "\x7f" * 3,
    "\U0010ffff" * 60,
    "é" * 127,
]


def names(store: StoreDriver, jobs: int = 100, queue: str = "mail") -> list[str]:
    """Claim the ready jobs and return their names in order."""
    return [delivery.name for delivery in store.claim(jobs, queue)]


@rule("1.3")
@pytest.mark.parametrize("urgent", [{"priority": 1}, {"priority": 5, "lifo": True}])
def test_most_urgent_job_in_a_batch_starts_first(
    store: StoreDriver, urgent: dict[str, Any]
) -> None:
    store.send(AddJobs([new_job(priority=5), new_job(name="urgent", **urgent)]), idle=slots(1))
    assert names(store, 2) == ["urgent", "send"]


@rule("1.2")
def test_delivery_matches_the_added_job(store: StoreDriver) -> None:
    labels, headers = {"team": "blue"}, {"traceparent": "00-1"}
    store.add_one(
        data=b"\x00\xff",
        content_type="image/png",
        headers=headers,
        labels=labels,
        priority=7,
        key="k",
    )
    delivery = store.start()
    assert (delivery.queue, delivery.name, delivery.data, delivery.content_type) == (
        "mail",
        "send",
        b"\x00\xff",
        "image/png",
    )
    assert (delivery.headers, delivery.labels, delivery.priority, delivery.key) == (
        headers,
        labels,
        7,
        "k",
    )


@rule("1.2")
def test_fetched_job_matches_the_added_job(store: StoreDriver) -> None:
    added = store.add_one(
        data=b"{}", headers={"a": "b"}, labels={"c": "d"}, priority=3, policy=policy(max_attempts=9)
    )
    job = store.job(added)
    assert ref(job) == added
    assert (job.data, job.headers, job.labels, job.priority) == (b"{}", {"a": "b"}, {"c": "d"}, 3)
    assert job.policy == reported_policy(max_attempts=9)
    assert job.created_ms == store.now_ms


@rule("1.2")
def test_payloads_up_to_one_mebibyte_round_trip(store: StoreDriver) -> None:
    payloads = [b"", b"\x00", bytes(range(256)), bytes(1 << 20)]
    store.add(*(new_job(data=data) for data in payloads))
    assert [delivery.data for delivery in store.claim(9)] == payloads


@rule("1.2")
@pytest.mark.parametrize("text", UNUSUAL_STRINGS)
def test_unusual_strings_round_trip(store: StoreDriver, text: str) -> None:
    added = store.add_one(name=text, key=text, headers={"h": text}, labels={"l": text})
    found, delivery = store.job(added), store.start()
    assert (found.name, found.key, found.headers, found.labels) == (
        text,
        text,
        {"h": text},
        {"l": text},
    )
    assert (delivery.name, delivery.key, delivery.headers, delivery.labels) == (
        text,
        text,
        {"h": text},
        {"l": text},
    )


@rule("1.2")
def test_ids_sort_by_creation(store: StoreDriver) -> None:
    added = []
    for _ in range(3):
        added += store.add(new_job(), new_job())
        store.clock.advance(1)
    job_ids = [ids.encode(job.created_ms, job.number) for job in added]
    assert sorted(job_ids) == job_ids
    assert len(set(job_ids)) == 6
    assert all(set(text) <= set(string.digits + string.ascii_uppercase) for text in job_ids)


@rule("1.2")
def test_lookup_requires_both_parts_of_the_id(store: StoreDriver, added) -> None:
    assert store.exists(added)
    assert not store.exists(JobRef(added.number, added.created_ms + 1))
    assert not store.exists(JobRef(added.number + 1, added.created_ms))


@rule("1.3")
def test_jobs_start_in_priority_order(store: StoreDriver) -> None:
    for priority in (LOWEST, 1, 0, LOWEST - 1, 2, 0):
        store.add_one(name=f"p{priority}", priority=priority)
    assert names(store) == ["p0", "p0", "p1", "p2", f"p{LOWEST - 1}", f"p{LOWEST}"]


@rule("1.3")
@pytest.mark.parametrize("priority", [0, 1, LOWEST])
def test_equal_priorities_are_first_in_first_out(store: StoreDriver, priority: int) -> None:
    store.add(*(new_job(name=f"bulk{n}", priority=priority) for n in range(3)))
    store.add_one(name="same ms", priority=priority)
    store.clock.advance(1)
    store.add_one(name="later", priority=priority)
    assert names(store) == ["bulk0", "bulk1", "bulk2", "same ms", "later"]


@rule("1.3")
def test_lifo_applies_only_within_a_priority(store: StoreDriver) -> None:
    store.add(new_job(name="urgent"), new_job(name="old", priority=5))
    store.add(
        new_job(name="first lifo", priority=5, lifo=True),
        new_job(name="second lifo", priority=5, lifo=True),
    )
    store.clock.advance(1)
    store.add(new_job(name="newest lifo", priority=5, lifo=True), new_job(name="new", priority=5))
    assert names(store) == ["urgent", "newest lifo", "second lifo", "first lifo", "old", "new"]


@rule("1.3")
def test_queues_are_independent(store: StoreDriver) -> None:
    store.add(new_job("a", "in a"), new_job("b", "in b"))
    assert names(store, queue="b") == ["in b"]
    assert names(store, queue="a") == ["in a"]
    assert names(store, queue="never heard of") == []


@rule("1.3")
def test_delayed_job_starts_exactly_when_due(store: StoreDriver) -> None:
    added = store.add_one(delay_ms=1_000)
    assert store.state(added) is State.DELAYED
    store.clock.advance(999)
    assert names(store) == []
    store.clock.advance(1)
    assert names(store) == ["send"]


@rule("1.3")
def test_job_starts_exactly_at_run_at(store: StoreDriver) -> None:
    added = store.add_one(run_at_ms=store.now_ms + 500)
    assert store.job(added).due_at_ms == store.now_ms + 500
    store.clock.advance(499)
    assert names(store) == []
    store.clock.advance(1)
    assert names(store) == ["send"]


@rule("1.3")
def test_run_at_in_the_past_is_ready_immediately(store: StoreDriver) -> None:
    added = store.add_one(run_at_ms=store.now_ms - 5_000)
    assert store.state(added) is State.WAITING
    assert store.job(added).due_at_ms == 0


@rule("1.3")
def test_queue_reports_its_next_ready_time(store: StoreDriver) -> None:
    assert store.next_ready_at() is None
    store.add(new_job(delay_ms=900), new_job(delay_ms=300, priority=4))
    assert store.next_ready_at() == store.now_ms + 300
    # A newly added job with an earlier due time takes precedence.
    store.add_one(delay_ms=100)
    assert store.next_ready_at() == store.now_ms + 100
    store.clock.advance(100)
    assert store.next_ready_at() == 0
    assert names(store) == ["send"]
    assert store.next_ready_at() == store.now_ms + 200


@rule("1.3")
def test_delayed_job_is_tracked_when_another_in_its_batch_starts(store: StoreDriver) -> None:
    store.add(new_job(), new_job())
    assert len(store.claim(2)) == 2
    delayed, _ = store.add(new_job(delay_ms=1_000), new_job(), idle=slots(1))
    assert store.next_ready_at() == store.now_ms + 1_000
    store.clock.advance(1_000)
    assert [ref(delivery) for delivery in store.claim()] == [delayed]


@rule("1.3")
def test_immediate_job_overtakes_one_that_is_not_due(store: StoreDriver) -> None:
    store.add_one(name="later", delay_ms=10_000)
    store.add_one(name="now", priority=9)
    assert names(store) == ["now"]


@rule("1.3")
def test_delayed_job_is_ordered_by_its_due_time(store: StoreDriver) -> None:
    store.add(new_job(name="due", delay_ms=100), new_job(name="before"))
    store.clock.advance(50)
    store.add_one(name="before too")
    store.clock.advance(100)
    store.add_one(name="after")
    assert names(store) == ["before", "before too", "due", "after"]


@rule("1.3")
def test_equal_due_times_keep_the_order_of_arrival(store: StoreDriver) -> None:
    store.add_one(name="first", delay_ms=100)
    store.clock.advance(40)
    store.add_one(name="second", delay_ms=60)
    store.clock.advance(30)
    store.add_one(name="third", run_at_ms=store.now_ms + 30)
    store.clock.advance(30)
    assert names(store) == ["first", "second", "third"]


@rule("1.3")
def test_due_job_goes_ahead_of_one_that_is_retried_after_it(store: StoreDriver) -> None:
    store.add(new_job(name="retried"), new_job(name="due", delay_ms=100))
    running = store.start()
    store.clock.advance(150)
    store.settle_one(fail(running, retry_after_ms=0))
    assert names(store) == ["due", "retried"]


@rule("1.3")
def test_release_preserves_the_order_of_other_jobs(store: StoreDriver) -> None:
    store.add(*(new_job(name=f"n{n}") for n in range(4)))
    first = store.start()
    store.settle_one(release(first))
    assert names(store) == ["n0", "n1", "n2", "n3"]


@rule("1.3")
def test_added_job_starts_immediately_when_a_worker_is_idle(store: StoreDriver) -> None:
    result = store.send(AddJobs([new_job(name="a"), new_job(name="b")]), idle=slots(1))
    assert result.states == bytes([State.ACTIVE, State.WAITING])
    assert store.state(JobRef(result.first_number, result.created_ms)) is State.ACTIVE
    assert names(store) == ["b"]


@rule("1.3")
def test_new_job_does_not_overtake_a_waiting_job(store: StoreDriver) -> None:
    store.add_one(name="waits")
    new = store.add_one(name="new", idle=slots(1))
    assert store.state(new) is State.WAITING
    assert names(store) == ["waits", "new"]


@rule("1.3")
def test_idle_worker_does_not_start_a_delayed_job(store: StoreDriver) -> None:
    result = store.send(AddJobs([new_job(delay_ms=10)]), idle=slots(1))
    assert result.states == bytes([State.DELAYED])


@rule("1.3")
def test_backward_clock_step_does_not_delay_waiting_jobs(store: StoreDriver) -> None:
    store.add_one(name="waits")
    due = store.add_one(name="due tomorrow", delay_ms=86_400_000)
    store.clock.set_wall(store.now_ms - 3_600_000)
    assert names(store) == ["waits"]
    assert store.state(due) is State.DELAYED
