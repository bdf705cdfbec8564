"""The text search of job listings, and the limits of a listing that searches or has labels."""

import json
from typing import Any

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.state import State
from tests.support.bundles import fail, new_job
from tests.support.store_driver import StoreDriver

ORDER = {"order": "ORD-1", "name": "Jürgen 😀", "path": "C:\\new", "note": 'said "hi"'}


def search(store: StoreDriver, text: str, *, contents: bool = True) -> list[str]:
    page = store.query(ListJobs(JobFilter(search=text, search_contents=contents)))
    return [job.name for job in page.jobs]


@pytest.mark.parametrize(
    "text",
    [
        "ord-1",
        '"order": "ORD-1"',
        '"order":"ORD-1"',
        "JÜRGEN 😀",
        "J\\u00fcrgen",
        "C:\\new",
        "C:\\\\new",
        'said "hi"',
        'said \\"hi\\"',
    ],
)
def test_payload_matches_however_json_wrote_it(store: StoreDriver, text: str) -> None:
    compact = json.dumps(ORDER, ensure_ascii=False, separators=(",", ":"))
    store.add(
        new_job(name="escaped", data=json.dumps(ORDER).encode()),
        new_job(name="compact", data=compact.encode()),
        new_job(name="other", data=b'{"order":"ORD-2"}'),
    )
    assert search(store, text) == ["compact", "escaped"]
    assert search(store, text, contents=False) == []


def test_payload_need_not_be_json_or_text(store: StoreDriver) -> None:
    store.add(new_job(name="binary", data=b"\xff\x00\\x needle \\"))
    assert search(store, "NEEDLE") == ["binary"]
    assert search(store, " ") == []


def test_invalid_escape_does_not_hide_another_payload(store: StoreDriver) -> None:
    invalid = new_job(name="invalid", data=b"\x00\\x")
    store.add(invalid, new_job(name="escaped", data=b'"J\\u00fcrgen"'), invalid)
    assert search(store, "jürgen") == ["escaped"]


def test_payload_over_8_kib_is_left_out(store: StoreDriver) -> None:
    store.add(
        new_job(name="fits", data=b"needle".ljust(8_192)),
        new_job(name="large", data=b"needle".ljust(8_193)),
    )
    assert search(store, "needle") == ["fits"]


def test_names_keys_and_errors_match_in_any_case(store: StoreDriver) -> None:
    store.add(new_job(name="Größe", key="Key-7", custom_id="Own-8"))
    store.settle_one(fail(store.start(), non_retryable=True))
    error = store.query(ListJobs(JobFilter())).jobs[0].last_error
    for text in ("GRÖSSE", "kEY-7", "oWN-8", error.swapcase()):
        assert search(store, text) == ["Größe"]
    assert search(store, error, contents=False) == []


def test_job_id_matches_from_six_characters(store: StoreDriver) -> None:
    job = store.add_one(name="wanted")
    store.add_one(name="other")
    job_id = ids.encode(job.created_ms, job.number)
    assert search(store, job_id.lower()) == ["wanted"]
    assert search(store, job_id[-6:]) == ["wanted"]
    assert search(store, job_id[-5:]) == []


@pytest.mark.parametrize("scope", [{}, {"queue": "mail"}, {"states": [State.WAITING]}])
@pytest.mark.parametrize("criteria", [{"search": "hit"}, {"labels": {"tenant": "a"}}])
@pytest.mark.parametrize("oldest_first", [False, True])
def test_pages_stop_at_the_scan_limit_and_miss_nothing(
    store: StoreDriver, scope: dict[str, Any], criteria: dict[str, Any], oldest_first: bool
) -> None:
    miss = new_job(name="miss", labels={"tenant": "ab"})
    store.add(*[new_job(name="hit", labels={"x": "y", "tenant": "a"}), *[miss] * 9] * 3)
    wanted = JobFilter(**scope, **criteria)
    pages = [store.query(ListJobs(wanted, 5, None, oldest_first, scan_limit=10))]
    while pages[-1].next is not None:
        pages.append(store.query(ListJobs(wanted, 5, pages[-1].next, oldest_first, scan_limit=10)))
    assert [[job.name for job in page.jobs] for page in pages] == [["hit"], ["hit"], ["hit"]]


@pytest.mark.parametrize("queue_count", [3, 21])
@pytest.mark.parametrize("oldest_first", [False, True])
def test_search_in_a_state_merges_the_queues_in_order(
    store: StoreDriver, queue_count: int, oldest_first: bool
) -> None:
    names = [f"hit-{index}" if index % 25 == 0 else "miss" for index in range(101)]
    store.add(*(new_job(f"q{index % queue_count}", name=name) for index, name in enumerate(names)))
    wanted = JobFilter(search="hit", states=[State.WAITING])
    pages = [store.query(ListJobs(wanted, 2, None, oldest_first, scan_limit=7))]
    while pages[-1].next is not None:
        pages.append(store.query(ListJobs(wanted, 2, pages[-1].next, oldest_first, scan_limit=7)))
    hits = ["hit-0", "hit-25", "hit-50", "hit-75", "hit-100"]
    listed = [job.name for page in pages for job in page.jobs]
    assert listed == (hits if oldest_first else hits[::-1])


def test_one_call_searches_at_most_8_mib_of_payloads(store: StoreDriver) -> None:
    store.add(new_job(name="old", data=b"needle"))
    store.add(*[new_job(data=b"x" * 8_192)] * 1_100)
    wanted = JobFilter(search="needle", search_contents=True)
    first = store.query(ListJobs(wanted))
    assert first.jobs == []
    assert [job.name for job in store.query(ListJobs(wanted, after=first.next)).jobs] == ["old"]
