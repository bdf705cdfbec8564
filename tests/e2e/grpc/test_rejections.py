"""Rejected requests are freed immediately, and their errors fit in gRPC trailers."""

import gc
import tracemalloc

import grpc
import pytest

from anvilmq_broker.gateway.auth.tokens import Tokens, parse_tokens
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_proto.v1 import job_service_pb2
from tests.e2e.grpc.serving import call, reason_of, serving

SIZE = 1 << 20
TOKENS = "[{name: shop, token: secret, scopes: [{scope: produce, queues: [q]}, {scope: work}]}]"
LARGE_JOB = {"queue": "other", "name": "n", "data": bytes(SIZE)}


@pytest.fixture
def without_cycle_collector():
    gc.disable()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.usefixtures("without_cycle_collector")
@pytest.mark.parametrize(
    ("name", "token", "fields", "reason"),
    [
        ("JobService/AddJob", "wrong", {"job": LARGE_JOB}, "TOKEN_INVALID"),
        ("JobService/AddJobBulk", "secret", {"jobs": [LARGE_JOB]}, "SCOPE_MISSING"),
        ("FlowService/AddFlowBulk", "secret", {"roots": [{"job": LARGE_JOB}]}, "SCOPE_MISSING"),
        ("ReceiptService/GetReceipt", "secret", {"queue": "x" * SIZE}, "SCOPE_MISSING"),
        ("EventService/WatchEvents", "wrong", {"queues": ["x" * SIZE]}, "TOKEN_INVALID"),
        (
            "WorkerService/Work",
            "secret",
            {"open": {"worker": {"worker_id": "x" * SIZE}}},
            "INVALID_FIELD",
        ),
        ("JobService/AddJobStream", "secret", None, "MALFORMED_MESSAGE"),
    ],
)
async def test_rejected_requests_are_freed_without_garbage_collection(name, token, fields, reason):
    method = METHODS[f"/anvilmq.v1.{name}"]
    data = b"\xff" * SIZE if fields is None else method.request(**fields).SerializeToString()
    async with (
        serving(authenticator=Tokens(parse_tokens(TOKENS))) as broker,
        broker.channel() as channel,
    ):
        tracemalloc.start()
        for _ in range(8):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call(channel, name, data, metadata=[("authorization", f"Bearer {token}")])
            assert reason_of(caught.value) == reason
        # A further round trip lets the server finish cleaning up after the last large request.
        with pytest.raises(grpc.aio.AioRpcError):
            await call(channel, "JobService/AddJob", b"")

        retained, _ = tracemalloc.get_traced_memory()

    assert retained < SIZE


@pytest.mark.parametrize("letter", ["X", "Ü"])
async def test_long_error_is_shortened_and_keeps_its_reason_and_remedy(letter):
    request = job_service_pb2.AddJobRequest(
        job={"queue": "q", "name": "n", "headers": {letter * 20_000: ""}}
    )
    async with serving() as broker, broker.channel() as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(channel, "JobService/AddJob", request)

    assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    assert reason_of(caught.value) == "INVALID_FIELD"
    assert caught.value.details().startswith(f"headers.{letter}")
    assert caught.value.details().endswith("case")
