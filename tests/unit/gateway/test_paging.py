"""Page tokens and pagination."""

import base64
from typing import Any

import pytest

from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.paging import Pages
from anvilmq_proto.v1 import job_service_pb2, receipt_service_pb2
from tests.unit.gateway.samples import JOB_ID, TOKEN

KEY = b"k" * 32


def jobs(**fields: Any) -> job_service_pb2.ListJobsRequest:
    return job_service_pb2.ListJobsRequest(**fields)


def in_queue(queue: str) -> job_service_pb2.JobFilter:
    return job_service_pb2.JobFilter(queue=queue)


def test_token_round_trips_with_any_page_size() -> None:
    pages = Pages(KEY)
    token = pages.token(jobs(filter=in_queue("q"), page_size=10), 4_711)
    assert pages.position(jobs(filter=in_queue("q"), page_size=50, page_token=token), int) == 4_711
    assert Pages(KEY).position(jobs(filter=in_queue("q"), page_token=token), int) == 4_711


def test_empty_token_marks_first_and_last_page() -> None:
    assert Pages(KEY).token(jobs(), None) == ""
    assert Pages(KEY).position(jobs(), int) is None


def test_mismatched_or_tampered_token_is_rejected() -> None:
    pages = Pages(KEY)
    token = pages.token(jobs(filter=in_queue("q")), 1)
    forged = base64.urlsafe_b64encode(base64.urlsafe_b64decode(token)[:-1] + b"\x02").decode()
    others = [
        (pages, jobs(filter=in_queue("r"), page_token=token)),
        (pages, jobs(filter=in_queue("q"), oldest_first=True, page_token=token)),
        (pages, receipt_service_pb2.ListReceiptsRequest(page_token=token)),
        (Pages(b"x" * 32), jobs(filter=in_queue("q"), page_token=token)),
        *(
            (pages, jobs(filter=in_queue("q"), page_token=bad))
            for bad in (forged, "x", "ä", "====", "A" * 3_000, token[:-4])
        ),
    ]
    for reader, request in others:
        with pytest.raises(Rejected) as caught:
            reader.position(request, int)
        assert caught.value.rejection.reason == "PAGE_TOKEN_INVALID"


async def test_listings_continue_across_pages_and_report_totals(harness) -> None:
    await harness.start_jobs(idempotency_key="a")
    (second,) = await harness.add(idempotency_key="b")
    await harness.call(
        "AppendJobLogs", job_id=JOB_ID, lease_token=TOKEN, lines=[{"line": "x"}, {"line": "y"}]
    )

    pages = await harness.pages("ListJobs", filter=in_queue("q"))
    assert [job.job_id for page in pages for job in page.jobs] == [second, JOB_ID]
    assert (pages[0].total, pages[0].total_is_capped) == (2, False)
    pages = await harness.pages("ListReceipts", queue="q")
    assert [item.idempotency_key for page in pages for item in page.receipts] == ["a", "b"]
    pages = await harness.pages("ListJobLogs", job_id=JOB_ID)
    assert [(line.line, line.attempt) for page in pages for line in page.lines] == [
        ("x", 1),
        ("y", 1),
    ]


async def test_total_is_capped_for_large_listings(harness) -> None:
    for _ in range(11):
        await harness.add(1_000)
    assert (await harness.call("ListJobs", filter={"name": "n"}, page_size=1)).total_is_capped
