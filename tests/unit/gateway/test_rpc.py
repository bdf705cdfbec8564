"""RPC dispatch: malformed requests, unsupported features, errors, metrics and shutdown."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from anvilmq_broker.domain.errors import CODES, Rejection
from anvilmq_broker.gateway import status
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_broker.gateway.rpc import HANDLERS
from anvilmq_broker.gateway.status import Failure
from anvilmq_proto.v1 import job_service_pb2, worker_service_pb2
from tests.support.rules import rule
from tests.unit.gateway.harness import ErrorDetails, GatewayHarness, Streaming, run_loop
from tests.unit.gateway.samples import JOB_ID, spec, upsert

UNARY = [path for path, method in METHODS.items() if not method.streams]


def name(path: str) -> str:
    return path.removeprefix("/anvilmq.v1.")


@rule("7")
@pytest.mark.parametrize("path", UNARY)
async def test_malformed_protobuf_is_rejected(harness, path: str) -> None:
    for data in (b"\xff\xff\xff", b"\x0a", b"\x00"):
        with pytest.raises(Failure) as caught:
            await harness.gateway.unary(path, data, {}, None)
        assert ErrorDetails.of(caught.value).reason == "MALFORMED_MESSAGE"
    assert harness.link.sent == []


def test_only_three_rpcs_are_streams() -> None:
    streams = {path.rpartition("/")[2] for path in METHODS.keys() - set(UNARY)}
    assert streams == {"AddJobStream", "Work", "WatchEvents"}


VALID: dict[str, Message] = {
    "JobService/AddJob": job_service_pb2.AddJobRequest(job=spec()),
    "JobService/AddJobBulk": job_service_pb2.AddJobBulkRequest(
        jobs=[spec()], producer_id="p", seq=1
    ),
    "JobService/WaitJob": job_service_pb2.WaitJobRequest(job_id=JOB_ID),
    "WorkerService/ClaimJobs": worker_service_pb2.ClaimJobsRequest(
        worker=worker_service_pb2.WorkerIdentity(worker_id="w"), queues=["q"], max_jobs=1
    ),
    "SchedulerService/UpsertScheduler": upsert({"cron": "@daily"}),
}
WIDE = frozenset({FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64})


def leaves(
    descriptor: Any, path: tuple[FieldDescriptor, ...] = ()
) -> Iterator[tuple[FieldDescriptor, ...]]:
    """Yield the path of every string and 64-bit integer field. Recursive messages expand once."""
    for field in descriptor.fields:
        if path[:-1].count(field):
            continue
        here = (*path, field)
        if field.message_type is not None:
            yield from leaves(field.message_type, here)
        elif field.type == FieldDescriptor.TYPE_STRING or field.type in WIDE:
            yield here


def put(message: Any, path: tuple[FieldDescriptor, ...], value: object) -> None:
    """Set the field at a path, using the first element of repeated fields."""
    field, *rest = path
    current = getattr(message, field.name)
    if not field.is_repeated:
        if rest:
            current.SetInParent()
            put(current, tuple(rest), value)
        else:
            setattr(message, field.name, value)
    elif field.message_type is not None and field.message_type.GetOptions().map_entry:
        current.update({str(value): "v"} if rest[0].name == "key" else {"k": str(value)})
    elif rest:
        put(current[0] if len(current) else current.add(), tuple(rest), value)
    else:
        current.append(value)


async def is_rejected(
    harness, method: str, leaf: tuple[FieldDescriptor, ...], value: object
) -> bool:
    """Return whether a request with this value is rejected, as a whole or for the affected item."""
    request = METHODS[f"/anvilmq.v1.{method}"].request()
    request.MergeFrom(VALID.get(method, request))
    put(request, leaf, value)
    try:
        response = await harness.call(method, request)
    except Failure as failure:
        return failure.code == 3
    if method == "WorkerService/RenewLeases":
        return len(response.interrupts) == 1
    return len(getattr(response, "errors", ())) == 1


@rule("7")
@pytest.mark.parametrize(
    ("kinds", "value"),
    [({FieldDescriptor.TYPE_STRING}, "a\0b"), (WIDE, 1 << 53)],
    ids=["string", "int64"],
)
async def test_nul_characters_and_unsafe_integers_are_rejected_in_every_field(
    harness, kinds, value
):
    rejected = {
        (name(path), *(field.name for field in leaf)): await is_rejected(
            harness, name(path), leaf, value
        )
        for path in HANDLERS
        for leaf in leaves(METHODS[path].request.DESCRIPTOR)
        if leaf[-1].type in kinds
    }
    assert len(rejected) > 700
    assert [field for field, was_rejected in rejected.items() if not was_rejected] == []


@pytest.mark.parametrize(("reason", "code"), CODES.items())
def test_every_reason_maps_to_status_code_and_details(reason: str, code: int) -> None:
    result = ErrorDetails.of(status.failure(Rejection(reason, "why", "a.b", {"k": "v"})))
    assert (result.code, result.reason, result.message) == (code, reason, "why")
    assert result.metadata["k"] == "v"
    assert result.fields == (["a.b"] if code == 3 else [])
    assert (result.retry_ms > 0) == (code in (8, 14))


def test_status_includes_retry_delay() -> None:
    assert (
        ErrorDetails.of(status.failure(Rejection("OVERLOADED", "", retry_after_ms=250))).retry_ms
        == 250
    )


async def test_lost_engine_returns_retryable_unavailable(harness) -> None:
    await harness.engine.stop()
    error = await harness.rejection("JobService/AddJob", job_service_pb2.AddJobRequest(job=spec()))
    assert (error.code, error.reason, error.retry_ms > 0) == (14, "NOT_READY", True)
    harness.context.disconnected()
    error = await harness.rejection(
        "JobService/GetJob", job_service_pb2.GetJobRequest(job_id=JOB_ID)
    )
    assert error.reason == "NOT_READY"


async def test_unexpected_exception_returns_internal_without_details(harness) -> None:
    harness.link.fault = RuntimeError("secret")
    with pytest.raises(Failure) as caught:
        await harness.call("JobService/AddJob", job_service_pb2.AddJobRequest(job=spec()))
    assert caught.value.code == 13
    assert "secret" not in caught.value.status.message


def counted(harness: GatewayHarness, metric: str) -> dict[tuple[str, ...], float]:
    (family,) = [family for family in harness.telemetry.snapshot() if family.name == metric]
    return {tuple(sample.labels): sample.value or sum(sample.buckets) for sample in family.samples}


async def test_calls_are_counted_by_method_and_code(harness) -> None:
    await harness.call("JobService/AddJob", job_service_pb2.AddJobRequest(job=spec()))
    await harness.rejection("JobService/AddJob", job_service_pb2.AddJobRequest())
    assert counted(harness, "anvilmq_rpc_requests_total") == {
        ("JobService/AddJob", "ok", "0"): 1,
        ("JobService/AddJob", "invalid_argument", "0"): 1,
    }
    assert counted(harness, "anvilmq_rpc_seconds") == {("JobService/AddJob", "0"): 2}


async def test_gauge_tracks_open_streams(harness) -> None:
    async with Streaming(harness, "JobService/AddJobStream") as stream:
        await run_loop()
        assert counted(harness, "anvilmq_rpc_streams") == {("JobService/AddJobStream", "0"): 1}
        stream.wire.close()
        await stream.finished()
    assert counted(harness, "anvilmq_rpc_streams") == {("JobService/AddJobStream", "0"): 0}
    assert counted(harness, "anvilmq_rpc_requests_total") == {
        ("JobService/AddJobStream", "ok", "0"): 1
    }


async def test_shutdown_rejects_new_calls_and_ends_long_polls(harness) -> None:
    await harness.add()
    request = job_service_pb2.WaitJobRequest(job_id=JOB_ID, wait_ms=60_000)
    waiting = asyncio.ensure_future(harness.rejection("JobService/WaitJob", request))
    await run_loop()
    await harness.gateway.drain(0)
    assert (await waiting).reason == "DRAINING"
    assert (await harness.rejection("JobService/WaitJob", request)).reason == "DRAINING"


async def test_long_poll_propagates_cancellation(harness) -> None:
    await harness.add()
    request = job_service_pb2.WaitJobRequest(job_id=JOB_ID, wait_ms=60_000)
    waiting = asyncio.ensure_future(harness.call("JobService/WaitJob", request))
    await run_loop()
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting


async def test_long_poll_returns_before_deadline(harness) -> None:
    await harness.add()
    waiting = asyncio.ensure_future(
        harness.call("WaitJob", job_id=JOB_ID, wait_ms=60_000, timeout_s=5)
    )
    await harness.engine.advance(4_749)
    assert not waiting.done()
    await harness.engine.advance(1)
    assert not waiting.result().finished
