"""Filters by text load few jobs, and select the same jobs as a scan that loads all of them."""

import random
from typing import Any

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.client_ids import identity_tag
from anvilmq_broker.domain.jobs import error_lines
from anvilmq_broker.domain.messages.admin import BulkAction
from anvilmq_broker.domain.messages.common import ErrorInfo
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.bulk import bulk_selection
from anvilmq_broker.store.queries import job_scans, sieve
from tests.support.bulk_actions import bulk_batches, run_bulk
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.store_driver import StoreDriver

QUEUES = ["mail", *(f"q{index}" for index in range(6))]
NAMES = ["send", "send-all", "Send", "größe", "a,b"]
WORKERS = ["w", "w1", "w1" + identity_tag("alice")]
ERRORS = ["", "refused", "Refused 100%", "zu groß"]
LABELS = [{}, {"a": "1"}, {"a": "12", "b": "2"}, {"a": "1", "b": "2", "c": "3"}, {"b": "a"}]


@pytest.fixture
def loaded(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The numbers of the jobs that scans have loaded."""
    numbers = []
    convert = job_scans._to_candidate

    def record(cache: Any, row: Any) -> job_scans.Candidate:
        job = convert(cache, row)
        numbers.append(job.number)
        return job

    monkeypatch.setattr(job_scans, "_to_candidate", record)
    return numbers


def list_all(store: StoreDriver, query: ListJobs) -> list[int]:
    numbers = []
    while True:
        page = store.query(query)
        numbers += [job.number for job in page.jobs]
        if page.next is None:
            return numbers
        query = replace(query, after=page.next, after_finished_ms=page.next_finished_ms)


def add_failed_jobs(store: StoreDriver, count: int) -> None:
    store.add(*[new_job()] * count)
    store.settle(
        *(
            fail(job, ErrorInfo("Refused", f"order {job.number}"), non_retryable=True)
            for job in store.claim(count)
        )
    )


def add_random_jobs(store: StoreDriver, generator: random.Random) -> dict[int, str]:
    """Add jobs in most states, and return their IDs by number."""
    choose = generator.choice
    job_ids = {}
    for _ in range(12):
        jobs = [
            new_job(
                choose(["mail", choose(QUEUES)]),
                choose(NAMES),
                labels=choose(LABELS),
                policy=policy(max_attempts=3),
            )
            for _ in range(15)
        ]
        job_ids |= {job.number: ids.encode(job.created_ms, job.number) for job in store.add(*jobs)}
        for queue in ("mail", choose(QUEUES)):
            for job in store.claim(5, queue, choose(WORKERS)):
                error = ErrorInfo(message=choose(ERRORS))
                failures = [fail(job, error), fail(job, error, non_retryable=True)]
                store.settle(choose([complete(job), *failures]))
        store.clock.advance(choose([0, 1, 40, 100_000]))
    return job_ids


def random_query(generator: random.Random) -> ListJobs:
    choose = generator.choice
    by_finish_time = generator.random() < 0.3
    states = [[State.FAILED], [State.FAILED, State.COMPLETED]]
    if not by_finish_time:
        states += [[], [], [State.WAITING], [State.DELAYED]]
    criteria = [
        ("name", choose(NAMES)),
        ("worker_id", choose(["w", "w1"])),
        ("error", choose(["efused", "Refused", "%", "ß", "the attempt failed"])),
        ("labels", choose(LABELS)),
    ]
    wanted = JobFilter(
        choose(["", "mail"]), choose(states), **dict(generator.sample(criteria, choose([1, 1, 2])))
    )
    return ListJobs(
        wanted,
        limit=choose([3, 100]),
        oldest_first=choose([False, True]),
        scan_limit=choose([0, 23]),
        by_finish_time=by_finish_time,
    )


@pytest.mark.parametrize("seed", [1, 2])
def test_random_filters_select_the_same_jobs_without_the_sieve(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(job_scans, "ROWS", 6)
    monkeypatch.setattr(sieve, "ROWS", 6)
    generator = random.Random(seed)
    job_ids = add_random_jobs(store, generator)
    queries = [random_query(generator) for _ in range(40)]
    with monkeypatch.context() as patch:
        patch.setattr(sieve, "applies_to", lambda _: False)
        expected = [list_all(store, replace(query, limit=500, scan_limit=0)) for query in queries]
    assert sum(map(bool, expected)) >= 15
    for query, numbers in zip(queries, expected, strict=True):
        assert list_all(store, query) == numbers, query
        start = generator.randrange(ids.LENGTH - 5)
        text = job_ids[generator.choice(numbers or list(job_ids))][start : start + 6]
        searching = replace(query, filter=replace(query.filter, search=text))
        assert list_all(store, searching) == [n for n in numbers if text in job_ids[n]], searching


@pytest.mark.parametrize(
    "criteria",
    [{"name": "missing"}, {"error": "missing"}, {"worker_id": "missing"}, {"search": "48213770"}],
)
def test_filter_without_matches_reads_no_single_jobs(
    store: StoreDriver, loaded: list[int], monkeypatch: pytest.MonkeyPatch, criteria: dict[str, Any]
) -> None:
    add_failed_jobs(store, 50)
    monkeypatch.delattr("anvilmq_broker.domain.search.Search.matches")
    wanted = JobFilter(states=[State.FAILED], **criteria)
    assert list_all(store, ListJobs(JobFilter(**criteria))) == []
    assert list_all(store, ListJobs(wanted)) == []
    assert loaded == []
    assert list_all(store, ListJobs(wanted, by_finish_time=True)) == []
    assert len(loaded) == 1  # A cursor needs the finish time of the page's last job.


def test_large_queue_among_many_is_searched_without_listing_its_jobs(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.add(*[new_job()] * 501, *(new_job(f"q{index}") for index in range(30)))
    listed = []
    read = sieve.Sieve.read
    monkeypatch.setattr(
        sieve.Sieve, "read", lambda self, numbers: listed.extend(numbers) or read(self, numbers)
    )
    assert list_all(store, ListJobs(JobFilter(states=[State.WAITING], search="missing"))) == []
    assert len(listed) == 30


@pytest.mark.parametrize("criteria", [{"name": "hit"}, {"labels": {"tenant": "a"}}])
def test_bulk_action_loads_few_jobs_and_misses_none(
    store: StoreDriver, loaded: list[int], monkeypatch: pytest.MonkeyPatch, criteria: dict[str, Any]
) -> None:
    monkeypatch.setattr(bulk_selection, "MAX_SCANNED", 20)
    hit = new_job(name="hit", labels={"tenant": "a"})
    jobs = store.add(*(hit if index in (0, 19, 20, 99) else new_job() for index in range(100)))
    batches = list(bulk_batches(store, BulkAction.CANCEL, **criteria))
    assert len(batches) == 5
    assert len(loaded) < 15
    cancelled = list_all(store, ListJobs(JobFilter(states=[State.CANCELLED]), oldest_first=True))
    assert cancelled == [jobs[index].number for index in (0, 19, 20, 99)]


def test_bulk_action_continues_inside_a_page(store: StoreDriver) -> None:
    store.add(*[new_job(name="hit"), new_job()] * 300)
    assert run_bulk(store, BulkAction.CANCEL, name="hit").changed == 300


def test_error_groups_load_one_job_beyond_the_scan_limit(
    store: StoreDriver, loaded: list[int]
) -> None:
    add_failed_jobs(store, 30)
    page = store.query(ListJobs(JobFilter(), group_errors=True, scan_limit=10))
    assert [(group.pattern, group.failed) for group in page.error_groups] == [
        ("Refused: order *", 10)
    ]
    assert len(loaded) == 11


def test_repeated_error_groups_derive_no_pattern_again(
    store: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_failed_jobs(store, 300)
    query = ListJobs(JobFilter(), group_errors=True)
    first = store.query(query)
    monkeypatch.delattr(error_lines, "_VARYING")
    assert store.query(query) == first
