"""A backlog of delayed or prioritized jobs does not hide the jobs behind it."""

from typing import Any

import pytest

from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.state import State
from tests.support.bundles import new_job
from tests.support.store_driver import StoreDriver


def first_page(store: StoreDriver, **criteria: Any) -> list[str]:
    """Return the names on a page that may examine only ten jobs."""
    page = store.query(ListJobs(JobFilter(**criteria), scan_limit=10))
    assert page.next is None
    return [job.name for job in page.jobs]


@pytest.mark.parametrize("queue", ["mail", ""])
def test_waiting_jobs_are_listed_behind_delayed_jobs(store: StoreDriver, queue: str) -> None:
    store.add(new_job(name="due", delay_ms=10), new_job(name="plain"))
    store.add(*[new_job(delay_ms=11)] * 50)
    store.clock.advance(10)
    assert first_page(store, queue=queue, states=[State.WAITING]) == ["plain", "due"]


def test_delayed_job_is_listed_behind_jobs_that_became_due(store: StoreDriver) -> None:
    store.add(new_job(name="later", delay_ms=11), *[new_job(delay_ms=10)] * 50)
    store.clock.advance(10)
    assert first_page(store, queue="mail", states=[State.DELAYED]) == ["later"]


def test_jobs_without_a_priority_are_listed_behind_prioritized_jobs(store: StoreDriver) -> None:
    store.add(new_job(name="plain"), new_job(name="due", delay_ms=10))
    store.add(new_job(name="head", group_id="a"), new_job(name="second", group_id="a"))
    store.add(*[new_job(priority=5)] * 50, *[new_job(delay_ms=11)] * 50)
    store.clock.advance(10)
    names = first_page(store, queue="mail", states=[State.WAITING], prioritized=False)
    assert names == ["second", "head", "due", "plain"]


@pytest.mark.parametrize(
    ("wanted", "unwanted"),
    [({"delay_ms": 10}, {"delay_ms": 11}), ({}, {"priority": 5})],
    ids=["delayed", "prioritized"],
)
def test_thousands_of_waiting_jobs_are_not_hidden_either(
    store: StoreDriver, wanted: dict[str, Any], unwanted: dict[str, Any]
) -> None:
    for _ in range(6):
        store.add(*[new_job(name="wanted", **wanted)] * 1_000)
    store.add(*[new_job(**unwanted)] * 100)
    store.clock.advance(10)
    waiting = JobFilter(queue="mail", states=[State.WAITING], prioritized=False)
    page = store.query(ListJobs(waiting, scan_limit=10))
    assert [job.name for job in page.jobs] == ["wanted"] * 10


@pytest.mark.parametrize("other_priority", [4, 6])
@pytest.mark.parametrize(("others", "listed"), [(3, 7), (20, 10)])
def test_other_priorities_are_examined_only_if_they_are_rare(
    store: StoreDriver, other_priority: int, others: int, listed: int
) -> None:
    for _ in range(2):
        store.add(*[new_job(priority=5)] * 600)
    store.add(*[new_job(priority=other_priority)] * others)
    waiting = JobFilter(queue="mail", states=[State.WAITING], priority=5)
    page = store.query(ListJobs(waiting, scan_limit=10))
    assert [job.priority for job in page.jobs] == [5] * listed


@pytest.mark.parametrize("max_sorted", [2, 100])
@pytest.mark.parametrize(("oldest_first", "expected"), [(True, "abcde"), (False, "edcba")])
def test_pages_list_each_waiting_job_once_in_order(
    store: StoreDriver,
    monkeypatch: pytest.MonkeyPatch,
    max_sorted: int,
    oldest_first: bool,
    expected: str,
) -> None:
    monkeypatch.setattr("anvilmq_broker.store.queries.queued_jobs.MAX_SORTED_JOBS", max_sorted)
    for name, delay_ms in zip("abXcde", (9, 0, 11, 5, 7, 0), strict=True):
        store.add(new_job(name=name, delay_ms=delay_ms))
    store.clock.advance(10)
    waiting = JobFilter(queue="mail", states=[State.WAITING], prioritized=False)
    page = store.query(ListJobs(waiting, 2, None, oldest_first))
    names = [job.name for job in page.jobs]
    while page.next is not None:
        page = store.query(ListJobs(waiting, 2, page.next, oldest_first))
        names += [job.name for job in page.jobs]
    assert "".join(names) == expected
