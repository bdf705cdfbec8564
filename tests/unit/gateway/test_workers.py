"""The unary RPCs of WorkerService."""

import asyncio
from typing import Any

import pytest

from anvilmq_broker.domain.messages.attempts import Claim, Renew, WorkerIdentity
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.messages.workers import Undeliver
from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway.limits import MIB
from anvilmq_proto.v1 import types_pb2, worker_service_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.harness import Streaming
from tests.unit.gateway.samples import JOB_ID, TOKEN

WORKER = worker_service_pb2.WorkerIdentity(
    worker_id="w", name="img", pod="p", node="n", sdk="python", sdk_version="1"
)
OPENING = worker_service_pb2.WorkRequest(
    open={"worker": WORKER, "pools": [{"id": 1, "queues": ["a"], "concurrency": 4}]}
)
IDENTITY = WorkerIdentity("w", "img", "p", "n", "python", "1")


def claim(**fields: Any) -> worker_service_pb2.ClaimJobsRequest:
    return worker_service_pb2.ClaimJobsRequest(
        worker=WORKER, queues=["a", "b"], **{"max_jobs": 10, **fields}
    )


async def test_claim_returns_jobs_and_shortens_wait_to_deadline(harness) -> None:
    job_ids = await harness.add(queue="a") + await harness.add(queue="b")
    response = await harness.call("ClaimJobs", claim(wait_ms=5_000), timeout_s=3)
    assert [job.job_id for job in response.deliveries] == job_ids
    # The wait must end before the deadline, or the client would not receive the jobs that were
    # leased to it.
    assert harness.link.one(Claim) == Claim(IDENTITY, ["a", "b"], 10, 2_750)


async def test_claim_response_is_limited_to_4_mib_and_excess_jobs_are_requeued(harness) -> None:
    job_ids = await harness.add(5, queue="a", data=b"x" * MIB)
    assert len((await harness.call("ClaimJobs", claim())).deliveries) == 3
    assert harness.link.one(Undeliver).leases
    assert await harness.states(job_ids) == [State.ACTIVE] * 3 + [State.WAITING] * 2


async def test_cancelled_claim_stops_waiting_for_jobs(harness) -> None:
    call = asyncio.ensure_future(harness.call("ClaimJobs", claim(wait_ms=60_000, claim_id="c")))
    await harness.engine.settle()
    call.cancel()
    await harness.engine.settle()
    assert await harness.states(await harness.add(queue="a")) == [State.WAITING]


def settlement(
    job_id: str = JOB_ID, token: str = TOKEN, outcome: int = 1
) -> worker_service_pb2.Settlement:
    return worker_service_pb2.Settlement(job_id=job_id, lease_token=token, outcome=outcome)


@rule("1.4")
async def test_settlements_succeed_or_fail_independently(harness) -> None:
    _, second = await harness.start_jobs(2)
    items = [
        settlement(),
        settlement("no id"),
        settlement(token="stale"),
        settlement(outcome=0),
        settlement(second.job_id, second.lease_token, worker_service_pb2.SETTLE_OUTCOME_FAIL),
    ]
    response = await harness.call("SettleJobs", seq=9, settlements=items)
    assert (response.seq, list(response.states)) == (9, [State.COMPLETED, 0, 0, 0, State.DELAYED])
    assert [(error.index, error.code, error.reason) for error in response.errors] == [
        (1, 9, "LEASE_LOST"),
        (2, 9, "LEASE_LOST"),
        (3, 3, "INVALID_FIELD"),
    ]


async def test_batch_without_valid_settlements_is_not_sent_to_engine(harness) -> None:
    request = worker_service_pb2.SettleJobsRequest(settlements=[settlement(outcome=0)])
    response = await harness.call("WorkerService/SettleJobs", request)
    assert (list(response.states), len(response.errors)) == ([0], 1)
    assert harness.link.sent == []


async def test_renew_reports_cancelled_and_malformed_leases(harness) -> None:
    await harness.start_jobs()
    await harness.admin.call("CancelJob", job_id=JOB_ID, reason="no longer wanted")
    leases = [
        types_pb2.Lease(job_id=JOB_ID, lease_token=TOKEN),
        types_pb2.Lease(job_id="x", lease_token="y"),
    ]
    response = await harness.call(
        "WorkerService/RenewLeases", worker_service_pb2.RenewLeasesRequest(seq=4, leases=leases)
    )
    assert response == worker_service_pb2.RenewLeasesResponse(
        seq=4,
        interrupts=[
            worker_service_pb2.Interrupt(
                job_id=JOB_ID,
                lease_token=TOKEN,
                cause="INTERRUPT_CAUSE_CANCEL_REQUESTED",
                reason="no longer wanted",
            ),
            worker_service_pb2.Interrupt(
                job_id="x", lease_token="y", cause="INTERRUPT_CAUSE_LEASE_LOST"
            ),
        ],
    )
    assert harness.link.one(Renew).leases == [LeaseRef(1, START_MS, TOKEN)]


@rule("1.8")
async def test_progress_and_logs_are_stored_while_lease_is_valid(harness) -> None:
    (running,) = await harness.start_jobs()
    lease = {"job_id": JOB_ID, "lease_token": TOKEN}
    line = {"at_ms": 5, "level": "info", "line": "half way"}
    await harness.call("ReportProgress", **lease, progress_json="[1, 2]")
    await harness.call("AppendJobLogs", **lease, lines=[line])
    assert (await harness.job(JOB_ID)).progress_json == "[1, 2]"
    assert list((await harness.call("ListJobLogs", job_id=JOB_ID)).lines) == [
        types_pb2.JobLogLine(**line, attempt=1)
    ]

    await harness.settle(running)
    assert (
        await harness.rejection("ReportProgress", **lease, progress_json="3")
    ).reason == "LEASE_LOST"


async def test_list_workers_paginates_and_reports_session_state(harness) -> None:
    await harness.claim(queue="a")
    await harness.add(2, queue="a")
    async with Streaming(harness, "WorkerService/Work") as stream:
        stream.wire.send(OPENING)
        stream.wire.send(worker_service_pb2.WorkRequest(credits=[{"pool": 1, "jobs": 5}]))
        await harness.engine.settle()
        polling, streaming = (
            worker
            for page in await harness.pages("ListWorkers", queue="a")
            for worker in page.workers
        )
        assert not polling.session
        assert streaming == worker_service_pb2.Worker(
            identity=WORKER,
            pools=OPENING.open.pools,
            running=2,
            open_credit=3,
            connected_at_ms=START_MS,
            last_seen_at_ms=START_MS,
            session=True,
        )

        stream.wire.send(worker_service_pb2.WorkRequest(drain={}))
        await harness.engine.settle()
        assert (await harness.call("ListWorkers")).workers[1].draining


async def test_draining_unknown_worker_is_not_found(harness) -> None:
    error = await harness.rejection("DrainWorker", worker_id="w")
    assert (error.code, error.reason) == (5, "WORKER_NOT_FOUND")


@pytest.mark.parametrize("field", ["name", "pod", "node", "sdk", "sdk_version"])
async def test_worker_details_are_limited_to_255_bytes(harness, field: str) -> None:
    request = claim()
    setattr(request.worker, field, "x" * 255)
    await harness.call("WorkerService/ClaimJobs", request)
    setattr(request.worker, field, "x" * 256)
    assert (await harness.rejection("WorkerService/ClaimJobs", request)).field == f"worker.{field}"


async def test_only_the_holder_of_a_lease_can_replace_the_payload_through_save_steps(harness):
    (delivery,) = await harness.start_jobs()
    step = {
        "job_id": delivery.job_id,
        "lease_token": delivery.lease_token,
        "replaces_payload": True,
    }
    assert not (await harness.call("SaveSteps", steps=[step | {"value": b"1"}])).errors
    await harness.settle(delivery, "RELEASE")
    (error,) = (await harness.call("SaveSteps", steps=[step | {"value": b"2"}])).errors
    (again,) = await harness.claim()
    assert (error.reason, again.data, list(again.checkpoints)) == ("LEASE_LOST", b"1", [])
