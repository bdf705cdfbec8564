"""Inspecting, awaiting, cancelling and retrying jobs through handles."""

import asyncio
from datetime import UTC, datetime

import msgspec
import pytest

from anvilmq import errors
from anvilmq_proto.v1 import job_service_pb2 as wire
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.faulty_transport import DROP_REQUEST, DROP_RESPONSE
from tests.support.rules import rule
from tests.unit.sdk.harness import SdkHarness


class Thumb(msgspec.Struct):
    url: str


async def add(harness, **options):
    return await harness.app.ref("images", "resize", str, Thumb).add("u", **options)


@pytest.fixture
async def handle(harness):
    return await add(harness)


async def test_state_returns_the_state_name(harness: SdkHarness) -> None:
    handle = await add(harness, delay="1m")
    assert await handle.state() == "delayed"
    assert harness.transport.requests("GetJob") == [
        wire.GetJobRequest(job_id=handle.id, view=types.JOB_VIEW_BASIC)
    ]


async def test_state_retries_connection_errors(harness: SdkHarness, handle) -> None:
    harness.transport.inject("GetJob", DROP_REQUEST, DROP_RESPONSE)
    state = asyncio.create_task(handle.state())
    await harness.advance(2)
    assert await state == "waiting"


async def test_state_gives_up_after_five_seconds(harness: SdkHarness, handle) -> None:
    harness.transport.down = DROP_REQUEST
    state = asyncio.create_task(handle.state())
    await harness.advance(5)
    with pytest.raises(errors.Unavailable, match="connection lost"):
        await state


@rule("1.1")
async def test_why_returns_the_wait_reason(harness: SdkHarness) -> None:
    handle = await add(harness, delay="2s")
    harness.transport.inject("GetJob", lambda response: setattr(response.job.wait, "jobs_ahead", 3))
    why = await handle.why()
    assert (why.reason, why.jobs_ahead, why.holder_job_id) == ("delay", 3, "")
    assert why.until == datetime.fromtimestamp(harness.clock.now_ms() / 1_000 + 2, UTC)
    await handle.cancel()
    assert await handle.why() is None


@rule("1.9")
async def test_cancel_returns_the_new_state(harness: SdkHarness) -> None:
    running, waiting = await add(harness), await add(harness)
    await harness.claim()
    assert await running.cancel() == "active"
    assert await waiting.cancel() == "cancelled"


@rule("1.5")
async def test_retry_returns_the_new_state_and_is_sent_once(harness: SdkHarness, handle) -> None:
    await handle.cancel()
    assert await handle.retry(reset_attempts=True) == "waiting"
    assert harness.transport.requests("RetryJob") == [
        wire.RetryJobRequest(job_id=handle.id, reset_attempts=True)
    ]
    harness.transport.inject("RetryJob", DROP_REQUEST)
    with pytest.raises(errors.Unavailable):
        await handle.retry()


@rule("1.8")
async def test_result_is_decoded_to_the_declared_type(harness: SdkHarness, handle) -> None:
    await harness.settle_next(result=b'{"url":"u"}')
    assert await handle.result(timeout="60s") == Thumb("u")


async def test_result_type_error_includes_job_and_path(harness: SdkHarness, handle) -> None:
    await harness.settle_next(result=b'{"url":5}')
    with pytest.raises(
        errors.PayloadInvalid, match=f"result of job {handle.id}: Expected `str`, got `int`"
    ) as caught:
        await handle.result()
    assert caught.value.path == "$.url"


async def test_result_polls_until_the_job_finishes(harness: SdkHarness, handle) -> None:
    harness.transport.inject("WaitJob", None, DROP_REQUEST)
    waiting = asyncio.create_task(handle.result())
    await harness.advance(130)
    await harness.settle_next(result=b'{"url":"u"}')
    assert await waiting == Thumb("u")
    assert [request.wait_ms for request in harness.transport.requests("WaitJob")] == [60_000] * 4


async def test_timeout_includes_the_wait_reason(harness: SdkHarness, handle) -> None:
    waiting = asyncio.create_task(handle.result(timeout="90s"))
    await harness.advance(90)
    with pytest.raises(
        errors.WaitTimeout, match=f"job {handle.id} is waiting: no worker serves this queue"
    ):
        await waiting
    assert [request.wait_ms for request in harness.transport.requests("WaitJob")] == [
        60_000,
        30_000,
    ]
    assert harness.transport.requests("GetJob") == [
        wire.GetJobRequest(job_id=handle.id, view=types.JOB_VIEW_FULL)
    ]


async def test_timeout_falls_back_to_the_state(harness: SdkHarness) -> None:
    handle = await add(harness, delay="1h")
    harness.transport.inject("GetJob", DROP_REQUEST)
    waiting = asyncio.create_task(handle.result(timeout="90s"))
    await harness.advance(90)
    with pytest.raises(errors.WaitTimeout, match=rf"job {handle.id} is delayed$"):
        await waiting


async def test_unresponsive_broker_cannot_extend_the_timeout(harness, monkeypatch):
    handle, timeouts = await add(harness), []
    monkeypatch.setattr("anvilmq.handles.LAST_RESPONSE_S", 0.01)
    unary = harness.transport.unary

    async def respond_once(method, request, *, timeout_s):
        timeouts.append(timeout_s)
        if len(timeouts) > 1:
            await asyncio.Event().wait()
        return await unary(method, request, timeout_s=30)

    monkeypatch.setattr(harness.transport, "unary", respond_once)
    with pytest.raises(errors.WaitTimeout, match=r"is waiting$"):
        await handle.result(timeout="0s")
    assert timeouts[0] == 0.01


async def test_timeout_applies_during_an_outage(harness: SdkHarness, handle) -> None:
    harness.transport.down = DROP_REQUEST
    waiting = asyncio.create_task(handle.result(timeout="10s"))
    await harness.advance(10)
    with pytest.raises(TimeoutError, match="connection lost"):
        await waiting


async def test_failed_job_raises_its_last_error(harness: SdkHarness) -> None:
    handle = await add(harness, max_attempts=2)
    await harness.settle_next("FAIL", error={"type": "KeyError"}, retry_after_ms=0)
    await harness.settle_next(
        "FAIL", error={"type": "ValueError", "message": "too wide", "stack": "..."}
    )
    with pytest.raises(
        errors.JobFailed, match=r"failed \(attempts_exhausted\): ValueError: too wide"
    ) as caught:
        await handle.result()
    error = caught.value
    assert (error.job_id, error.finish_reason, error.attempts) == (
        handle.id,
        "attempts_exhausted",
        2,
    )
    assert (error.error_type, error.error_message, error.error_stack) == (
        "ValueError",
        "too wide",
        "...",
    )


@rule("1.9")
async def test_cancelled_job_raises_with_the_reason(handle) -> None:
    await handle.cancel("not needed")
    with pytest.raises(errors.JobCancelled, match="cancelled: not needed"):
        await handle.result()


async def test_deleted_job_raises_not_found(harness: SdkHarness, handle) -> None:
    await harness.admin.delete_job(wire.DeleteJobRequest(job_id=handle.id))
    with pytest.raises(errors.JobNotFound):
        await handle.result()


@pytest.mark.parametrize("name", ["state", "why", "cancel", "result"])
async def test_sync_methods_raise_inside_an_event_loop(handle, name: str) -> None:
    with pytest.raises(RuntimeError, match=rf"{name}_sync\(\) blocks.*await {name}\(\)"):
        getattr(handle, f"{name}_sync")()


async def test_unknown_state_is_unspecified(harness: SdkHarness, handle) -> None:
    harness.transport.inject("GetJob", lambda response: setattr(response.job, "state", 99))
    assert await handle.state() == "unspecified"


async def test_proxys_response_timeout_does_not_delay_the_next_poll(
    handle, harness: SdkHarness, monkeypatch
) -> None:
    sent_at = []

    async def time_out(*_, **__):
        sent_at.append(harness.clock.monotonic())
        await harness.clock.sleep(15)
        raise errors.Unavailable("HTTP 504")

    monkeypatch.setattr(harness.transport, "unary", time_out)
    waiting = asyncio.create_task(handle.result())
    await harness.advance(61)
    waiting.cancel()
    assert [round(at - sent_at[0], 1) for at in sent_at] == [0, 15.1, 30.2, 45.3, 60.4]
