"""The unary RPCs of JobService and ReceiptService."""

import asyncio

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.jobs import CancelJob, GetJob, JobFilter, ListJobs, WaitJob
from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway.convert.digests import request_digest
from anvilmq_proto.v1 import job_service_pb2, receipt_service_pb2, types_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.samples import JOB_ID, JOB_REF, spec

PER_ITEM = job_service_pb2.ATOMICITY_PER_ITEM
BAD = spec(queue="!")


def bulk(*specs: types_pb2.JobSpec, per_item: bool = False) -> job_service_pb2.AddJobBulkRequest:
    return job_service_pb2.AddJobBulkRequest(jobs=specs, atomic=PER_ITEM if per_item else None)


async def test_add_returns_state_after_commit(harness) -> None:
    claiming = asyncio.ensure_future(
        harness.call(
            "ClaimJobs", worker={"worker_id": "w"}, queues=["q"], max_jobs=1, wait_ms=9_000
        )
    )
    await harness.engine.settle()
    response = await harness.call("AddJob", job=spec(data=b"1"))
    assert response == job_service_pb2.AddJobResponse(job_id=JOB_ID, state="JOB_STATE_ACTIVE")
    assert (await claiming).deliveries[0].data == b"1"


@rule("2.1")
async def test_duplicate_add_returns_existing_job(harness) -> None:
    await harness.settle(*await harness.start_jobs(idempotency_key="k"))
    assert await harness.call(
        "AddJob", job=spec(idempotency_key="k")
    ) == job_service_pb2.AddJobResponse(
        job_id=JOB_ID, state="JOB_STATE_COMPLETED", existing=True, matched_by="MATCHED_BY_RECEIPT"
    )


async def test_add_error_path_is_relative_to_request(harness) -> None:
    error = await harness.rejection("JobService/AddJob", job_service_pb2.AddJobRequest(job=BAD))
    assert (error.field, error.metadata["field"]) == ("job.queue", "job.queue")
    error = await harness.rejection("JobService/AddJob", job_service_pb2.AddJobRequest())
    assert error.field == "job"
    assert harness.link.sent == []


@rule("1.10")
async def test_bulk_returns_new_and_existing_ids_in_request_order(harness) -> None:
    await harness.start_jobs(idempotency_key="a")
    await harness.add(idempotency_key="b")
    response = await harness.call(
        "AddJobBulk", bulk(spec(idempotency_key="a"), spec(), spec(), spec(idempotency_key="b"))
    )
    assert list(response.job_ids) == [ids.encode(START_MS, number) for number in (1, 3, 4, 2)]
    assert [
        (item.index, item.existing, item.state, item.matched_by) for item in response.earlier
    ] == [
        (0, True, State.ACTIVE, 1),
        (3, True, State.WAITING, 1),
    ]


@rule("1.10")
async def test_invalid_item_rejects_atomic_bulk(harness) -> None:
    error = await harness.rejection("JobService/AddJobBulk", bulk(spec(), BAD, BAD))
    assert (error.reason, error.field, error.metadata["index"]) == (
        "INVALID_FIELD",
        "jobs[1].queue",
        "1",
    )
    assert harness.link.sent == []


@rule("1.10")
async def test_engine_rejection_has_item_index(harness) -> None:
    await harness.add(idempotency_key="k")
    error = await harness.rejection(
        "AddJobBulk", bulk(spec(), spec(idempotency_key="k", data=b"1"))
    )
    assert (error.code, error.metadata["job_id"], error.metadata["index"]) == (6, JOB_ID, "1")


@pytest.mark.parametrize("reason", ["SEQUENCE_STALE", "OVERLOADED", "STORAGE_FULL"])
async def test_batch_level_rejection_has_no_item_index(harness, reason: str) -> None:
    harness.link.fault = Rejection(reason, "no", retry_after_ms=5)
    error = await harness.rejection("JobService/AddJobBulk", bulk(spec(), spec()))
    assert error.reason == reason
    assert "index" not in error.metadata


@rule("1.10")
async def test_per_item_mode_adds_valid_jobs_and_reports_errors(start) -> None:
    harness = await start(max_queue_jobs=2)
    await harness.add(idempotency_key="k")
    request = bulk(
        BAD, spec(), spec(idempotency_key="k"), BAD, spec(), spec(queue="r"), per_item=True
    )
    response = await harness.call("AddJobBulk", request)
    assert list(response.job_ids) == [
        "",
        ids.encode(START_MS, 2),
        JOB_ID,
        "",
        "",
        ids.encode(START_MS, 3),
    ]
    assert [item.index for item in response.earlier] == [2]
    assert [(error.index, error.reason, error.retry_after_ms) for error in response.errors] == [
        (0, "INVALID_FIELD", 0),
        (3, "INVALID_FIELD", 0),
        (4, "QUEUE_FULL", 1_000),
    ]


async def test_bulk_without_valid_items_is_not_sent_to_engine(harness) -> None:
    response = await harness.call("JobService/AddJobBulk", bulk(BAD, BAD, per_item=True))
    assert (list(response.job_ids), len(response.errors)) == (["", ""], 2)
    assert harness.link.sent == []


async def test_producer_id_and_seq_are_forwarded(harness) -> None:
    request = bulk(spec())
    request.producer_id, request.seq = "p", 9
    await harness.call("JobService/AddJobBulk", request)
    command = harness.link.one(AddJobs)
    assert (command.producer_id, command.seq, command.atomic) == ("p", 9, True)


async def test_get_job_defaults_to_full_view_and_includes_wait_reason(harness) -> None:
    await harness.add(data=b"x")
    job = (await harness.call("GetJob", job_id=JOB_ID)).job
    assert (job.data, job.wait.reason) == (b"x", types_pb2.WAIT_REASON_NO_WORKER)
    job = (await harness.call("GetJob", job_id=JOB_ID, view="JOB_VIEW_BASIC")).job
    assert (job.data, job.wait.reason) == (b"", types_pb2.WAIT_REASON_NO_WORKER)


@pytest.mark.parametrize("job_id", ["x", "0" * 27, "!" * 26, JOB_ID.lower()])
async def test_malformed_job_id_is_not_found(harness, job_id: str) -> None:
    error = await harness.rejection(
        "JobService/GetJob", job_service_pb2.GetJobRequest(job_id=job_id)
    )
    assert (error.code, error.reason) == (5, "JOB_NOT_FOUND")
    assert harness.link.sent == []


async def test_job_id_is_required(harness) -> None:
    assert (
        await harness.rejection("JobService/GetJob", job_service_pb2.GetJobRequest())
    ).field == "job_id"


async def test_wait_returns_immediately_for_finished_job(harness) -> None:
    await harness.settle(*await harness.start_jobs(), "FAIL", non_retryable=True)
    response = await harness.call(
        "JobService/WaitJob", job_service_pb2.WaitJobRequest(job_id=JOB_ID, wait_ms=9)
    )
    assert (response.finished, response.job.state) == (True, types_pb2.JOB_STATE_FAILED)


async def test_wait_sends_one_query_to_the_engine(harness) -> None:
    (running,) = await harness.start_jobs()
    waiting = asyncio.ensure_future(harness.call("WaitJob", job_id=JOB_ID, wait_ms=9_000))
    await harness.engine.settle()
    await harness.settle(running)
    assert (await waiting).finished
    assert len(harness.link.of(WaitJob)) == 1
    assert not harness.link.of(GetJob)


async def test_wait_reports_whether_job_finished_in_time(harness) -> None:
    (running,) = await harness.start_jobs()
    short, long = (
        asyncio.ensure_future(harness.call("WaitJob", job_id=JOB_ID, wait_ms=wait_ms))
        for wait_ms in (9, 9_000)
    )
    await harness.engine.advance(10)
    assert not (await short).finished
    await harness.settle(running)
    assert (await long).finished


async def test_list_filter_is_forwarded(harness) -> None:
    await harness.call(
        "JobService/ListJobs",
        job_service_pb2.ListJobsRequest(
            filter=job_service_pb2.JobFilter(
                queue="q",
                states=["JOB_STATE_WAITING", "JOB_STATE_FAILED"],
                name="n",
                labels={"a": "b"},
                created_after_at_ms=1,
                created_before_at_ms=2,
                finished_before_at_ms=3,
                finish_reason=types_pb2.FINISH_REASON_STALLED,
                search="x",
            ),
            oldest_first=True,
            view=types_pb2.JOB_VIEW_FULL,
        ),
    )
    assert harness.link.one(ListJobs) == ListJobs(
        JobFilter("q", [1, 6], "n", {"a": "b"}, 1, 2, 3, 4, "x"), 100, None, True, True
    )


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"states": [1, 0]}, "filter.states[1]"),
        ({"states": [99]}, "filter.states[0]"),
        ({"queue": "!"}, "filter.queue"),
        ({"name": "a\n"}, "filter.name"),
        ({"labels": {"a": "v" * 129}}, "filter.labels.a"),
        ({"created_after_at_ms": -1}, "filter.created_after_at_ms"),
        ({"search": "x" * 256}, "filter.search"),
    ],
)
async def test_invalid_filter_error_names_field(
    harness, fields: dict[str, object], path: str
) -> None:
    request = job_service_pb2.ListJobsRequest(filter=job_service_pb2.JobFilter(**fields))
    assert (await harness.rejection("JobService/ListJobs", request)).field == path


async def test_unknown_finish_reason_matches_all_jobs(harness) -> None:
    request = job_service_pb2.ListJobsRequest(filter=job_service_pb2.JobFilter(finish_reason=99))
    await harness.call("JobService/ListJobs", request)
    assert harness.link.one(ListJobs).filter.finish_reason == 0


@rule("1.9")
async def test_cancel_reports_signalled_and_already_finished_jobs(harness) -> None:
    (running,) = await harness.start_jobs()
    response = await harness.call(
        "CancelJob", job_id=JOB_ID, reason="no longer wanted", cascade=True
    )
    assert response == job_service_pb2.CancelJobResponse(state=State.ACTIVE, signalled=True)
    assert harness.link.sent == [CancelJob(JOB_REF, "no longer wanted", True)]
    await harness.settle(running)
    assert (await harness.call("CancelJob", job_id=JOB_ID)).ended_before


KEY = {"queue": "q", "name": "n", "idempotency_key": "k"}


@rule("2.2")
async def test_release_receipt_requires_expected_job(harness) -> None:
    await harness.add(idempotency_key="k")
    response = await harness.call("ReleaseReceipt", **KEY, expected_job_id=ids.encode(START_MS, 8))
    assert (response.released, response.job_id) == (False, JOB_ID)
    response = await harness.call("ReleaseReceipt", **KEY, expected_job_id=JOB_ID)
    assert (response.released, response.job_id) == (True, "")


@rule("2.2")
async def test_delete_receipt_ignores_holder(harness) -> None:
    assert not (await harness.call("DeleteReceipt", **KEY)).deleted
    await harness.add(idempotency_key="k")
    response = await harness.call("DeleteReceipt", **KEY)
    assert (response.deleted, response.job_id) == (True, JOB_ID)


@rule("2.2")
async def test_receipts_are_found_by_key_and_listed_by_prefix(harness) -> None:
    for name, key in (("n", "k"), ("n", "upload"), ("other", "update")):
        await harness.add(name=name, idempotency_key=key)
    stored = (await harness.call("GetReceipt", **KEY)).receipt
    assert (stored.job_id, stored.digest) == (JOB_ID, request_digest(spec(**KEY)).hex())
    page = await harness.call("ListReceipts", queue="q", name="n", key_prefix="up")
    assert [item.idempotency_key for item in page.receipts] == ["upload"]


@pytest.mark.parametrize("missing", ["queue", "name", "idempotency_key"])
async def test_receipt_lookup_requires_queue_name_and_key(harness, missing: str) -> None:
    request = receipt_service_pb2.GetReceiptRequest(**{**KEY, missing: ""})
    assert (await harness.rejection("ReceiptService/GetReceipt", request)).field == missing
