"""Batching, ordering, retries, timeouts and backpressure for single adds."""

import asyncio

import pytest

from anvilmq import Handle, JobRef, errors
from anvilmq._producer import backlog
from anvilmq._producer.backlog import FRAME_JOBS, MAX_BYTES
from anvilmq_proto.v1 import job_service_pb2 as wire
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.faulty_transport import DROP_REQUEST, DROP_RESPONSE, run_until_idle
from tests.support.rules import rule
from tests.unit.sdk.harness import SdkHarness

OVERLOADED = types.ItemError(code=8, reason="OVERLOADED", retry_after_ms=3_000)

Adding = asyncio.Task[Handle[bytes]]


@pytest.fixture
def max_jobs(monkeypatch):
    monkeypatch.setattr(backlog, "MAX_JOBS", 2 * FRAME_JOBS)
    return 2 * FRAME_JOBS


def ref(harness: SdkHarness) -> JobRef[bytes, bytes]:
    return harness.app.ref("images", "resize", bytes, bytes)


def add(harness: SdkHarness, *payloads: bytes, timeout: str = "30s") -> list[Adding]:
    job = ref(harness)
    return [asyncio.create_task(job.add(payload, timeout=timeout)) for payload in payloads]


async def ids(adding: list[Adding]) -> list[str]:
    return [handle.id for handle in await asyncio.gather(*adding)]


async def failure_of(adding: Adding) -> errors.AnvilError:
    with pytest.raises(errors.AnvilError) as caught:
        await adding
    return caught.value


@pytest.fixture
def held(harness):
    """Provide the harness with its transport on hold."""
    harness.transport.hold()
    return harness


async def test_concurrent_adds_share_a_frame_in_order(harness: SdkHarness) -> None:
    assert await ids(add(harness, b"a", b"b", b"c")) == await harness.ids()
    assert await harness.payloads() == [b"a", b"b", b"c"]
    assert len(harness.batches) == 1
    assert harness.batches[0].atomic == wire.ATOMICITY_PER_ITEM


async def test_adds_during_an_in_flight_frame_form_the_next_frame(held) -> None:
    adding = add(held, b"a")
    await run_until_idle()
    adding += add(held, b"b", b"c")
    await run_until_idle()
    assert len(held.batches) == 1, "only one frame can be in flight"
    held.transport.release()
    await ids(adding)
    assert [[job.data for job in frame.jobs] for frame in held.batches] == [[b"a"], [b"b", b"c"]]
    assert [frame.seq for frame in held.batches] == [1, 2]
    assert len(held.transport.streams) == 1


async def test_a_frame_has_at_most_256_jobs(harness: SdkHarness) -> None:
    await ids(add(harness, *[b"x"] * (FRAME_JOBS + 1)))
    assert [len(frame.jobs) for frame in harness.batches] == [FRAME_JOBS, 1]


async def test_frames_are_split_at_one_mebibyte(harness: SdkHarness) -> None:
    large = b"x" * (3 << 20)
    await asyncio.gather(
        *add(harness, b"y" * (600 << 10), b"z" * (600 << 10), large), return_exceptions=True
    )
    assert [len(frame.jobs) for frame in harness.batches] == [1, 1, 1]


@rule("8")
@rule("1.10")
async def test_lost_response_is_retried_without_duplicates(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobStream", DROP_RESPONSE)
    adding = add(harness, b"a", b"b")
    await harness.advance(1)
    assert await ids(adding) == await harness.ids()
    assert await harness.payloads() == [b"a", b"b"]
    first, second = harness.batches
    assert first == second, "the frame must be resent unchanged"


@rule("8")
async def test_order_is_preserved_across_reconnects(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobStream", DROP_REQUEST, DROP_REQUEST)
    adding = add(harness, b"a")
    await run_until_idle()
    adding += add(harness, b"b")
    await harness.advance(5)
    await ids(adding)
    assert await harness.payloads() == [b"a", b"b"]


async def test_stream_is_reopened_only_for_a_pending_add(harness: SdkHarness) -> None:
    await ids(add(harness, b"a"))
    harness.transport.inject("AddJobStream", DROP_REQUEST)
    await harness.advance(60)
    assert len(harness.transport.streams) == 1
    adding = add(harness, b"b")
    await harness.advance(1)
    assert await ids(adding) == (await harness.ids())[1:]
    assert len(harness.transport.streams) == 2


async def test_overloaded_broker_is_retried_after_the_requested_delay(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobStream", wire.AddJobStreamResponse(refused=OVERLOADED))
    adding = add(harness, b"a")
    await harness.advance(2.9)
    assert len(harness.batches) == 1
    await harness.advance(0.3)
    assert await ids(adding) == await harness.ids()
    assert [frame.seq for frame in harness.batches] == [1, 1], (
        "a rejected frame must not consume a sequence number"
    )


async def test_unreachable_broker_times_out_as_not_sent(harness: SdkHarness) -> None:
    harness.transport.down = errors.Unavailable("no connection")
    (adding,) = add(harness, b"a", timeout="5s")
    await harness.advance(4.9)
    assert not adding.done()
    await harness.advance(0.1)
    failure = await failure_of(adding)
    assert isinstance(failure, errors.Unavailable)
    assert failure.outcome == "not_sent"
    assert str(failure) == "timed out before the job was sent; no connection"


async def test_reconnect_ends_the_backoff_early(harness: SdkHarness) -> None:
    harness.transport.down = errors.Unavailable("no connection")
    adding = add(harness, b"a", timeout="5m")
    await harness.advance(60)
    harness.transport.down = None
    harness.transport.reconnected.set()
    assert await ids(adding) == await harness.ids()


async def test_unacknowledged_add_times_out_as_unknown(held) -> None:
    first, *_ = add(held, b"a", timeout="5s")
    await run_until_idle()
    (second,) = add(held, b"b", timeout="5s")
    await held.advance(5)
    failures = [await failure_of(first), await failure_of(second)]
    assert [getattr(failure, "outcome", None) for failure in failures] == ["unknown", "not_sent"]


async def test_job_reported_as_not_sent_is_never_added(harness: SdkHarness) -> None:
    harness.transport.down = errors.Unavailable("no connection")
    short_timeout, long_timeout = *add(harness, b"a", timeout="5s"), *add(harness, b"b")
    await harness.advance(6)
    assert getattr(await failure_of(short_timeout), "outcome", None) == "not_sent"
    harness.transport.down = None
    await harness.advance(20)
    await long_timeout
    assert await harness.payloads() == [b"b"]


async def test_job_that_times_out_during_overload_is_never_added(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobStream", wire.AddJobStreamResponse(refused=OVERLOADED))
    short_timeout, long_timeout = *add(harness, b"a", timeout="1s"), *add(harness, b"b")
    await harness.advance(1)
    assert getattr(await failure_of(short_timeout), "outcome", None) == "not_sent"
    await harness.advance(3)
    await long_timeout
    assert await harness.payloads() == [b"b"]
    assert harness.client.adds.pending == 0


async def test_timed_out_adds_leave_the_backlog(held) -> None:
    adding = add(held, b"a", timeout="5s")
    await run_until_idle()
    adding += add(held, b"b", timeout="5s")
    await held.advance(5)
    await asyncio.gather(*adding, return_exceptions=True)
    await run_until_idle()
    assert held.client.adds.pending == 0


async def test_unresponsive_stream_is_replaced(held) -> None:
    (silent,) = add(held, b"a", timeout="5s")
    await run_until_idle()
    (long_timeout,) = add(held, b"b")
    await held.advance(5)
    await failure_of(silent)
    held.transport.release()
    assert (await long_timeout).id == (await held.ids())[1]
    assert len(held.transport.streams) == 2


async def test_frame_older_than_the_replay_window_is_not_resent(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobStream", DROP_RESPONSE)
    (adding,) = add(harness, b"a", timeout="1h")
    await run_until_idle()
    harness.transport.down = errors.Unavailable("no connection")
    await harness.advance(541)
    harness.transport.down = None
    await harness.advance(20)
    failure = await failure_of(adding)
    assert isinstance(failure, errors.Unavailable)
    assert failure.outcome == "unknown"
    assert len(harness.batches) == 1


async def test_rejected_job_fails_only_its_own_call(harness: SdkHarness) -> None:
    rejection = types.ItemError(
        index=1,
        code=8,
        reason="QUEUE_FULL",
        message="queue images is full",
        metadata={"queue": "images"},
        retry_after_ms=500,
    )
    # The broker rejects the invalid priority, and the fault replaces that error with one that has a
    # retry delay.
    harness.transport.inject(
        "AddJobStream", lambda response: response.errors[0].CopyFrom(rejection)
    )
    first, second, third = (
        asyncio.create_task(ref(harness).add(b"x", priority=priority)) for priority in (0, 2**22, 0)
    )
    assert (await first).id == (await harness.ids())[0]
    assert (await third).id == (await harness.ids())[1]
    failure = await failure_of(second)
    assert isinstance(failure, errors.QueueFull)
    assert failure.metadata == {"queue": "images"}
    assert failure.retry_after is not None
    assert failure.retry_after.total_seconds() == 0.5


@rule("2.1")
async def test_handle_reports_an_existing_job(harness: SdkHarness) -> None:
    new = await ref(harness).add(b"a", idempotency_key="k")
    repeated = await ref(harness).add(b"a", idempotency_key="k")
    assert (new.existing, new.matched_by) == (False, None)
    assert (repeated.id, repeated.existing, repeated.matched_by) == (new.id, True, "receipt")


async def test_frame_is_resent_without_the_rejected_item(harness: SdkHarness) -> None:
    harness.transport.inject(
        "AddJobStream",
        wire.AddJobStreamResponse(
            refused=types.ItemError(code=3, reason="INVALID_FIELD", metadata={"index": "1"})
        ),
    )
    first, second, third = add(harness, b"a", b"b", b"c")
    assert (await first).id == (await harness.ids())[0]
    assert (await third).id == (await harness.ids())[1]
    assert isinstance(await failure_of(second), errors.InvalidArgument)


async def test_rejected_frame_fails_every_call(harness: SdkHarness) -> None:
    harness.transport.inject(
        "AddJobStream",
        wire.AddJobStreamResponse(
            refused=types.ItemError(code=8, reason="STORAGE_FULL", message="the disk is full")
        ),
    )
    first, second = add(harness, b"a", b"b")
    failures = [await failure_of(first), await failure_of(second)]
    assert [type(failure) for failure in failures] == [errors.StorageFull] * 2
    assert failures[0] is not failures[1]
    assert await ids(add(harness, b"c")) == await harness.ids()


async def test_rejected_token_is_retried_once(harness: SdkHarness) -> None:
    harness.transport.down = errors.Unauthenticated("no", reason="TOKEN_INVALID")
    (adding,) = add(harness, b"a")
    assert (await failure_of(adding)).message == "no"
    assert len(harness.transport.streams) == 2


async def test_token_rotation_is_transparent(harness: SdkHarness) -> None:
    await ids(add(harness, b"a"))
    for _ in range(2):
        harness.transport.inject(
            "AddJobStream", errors.Unauthenticated("no", reason="TOKEN_INVALID")
        )
        await ids(add(harness, b"b"))
    assert len(await harness.payloads()) == 3


async def test_unimplemented_error_is_not_retried(harness: SdkHarness) -> None:
    harness.transport.down = errors.Unimplemented("no broker there")
    (adding,) = add(harness, b"a")
    assert isinstance(await failure_of(adding), errors.Unimplemented)


async def test_cancelled_queued_add_is_not_sent(held) -> None:
    first, second, third = *add(held, b"a"), *(await waiting_behind(held))
    second.cancel()
    await run_until_idle()
    held.transport.release()
    await ids([first, third])
    assert await held.payloads() == [b"a", b"c"]


async def waiting_behind(harness: SdkHarness) -> list[Adding]:
    """Queue two adds behind the in-flight frame."""
    await run_until_idle()
    adding = add(harness, b"b", b"c")
    await run_until_idle()
    return adding


async def test_adds_wait_in_order_at_the_job_limit(held, max_jobs) -> None:
    adding = add(held, *[b"x"] * max_jobs)
    await run_until_idle()
    assert held.client.adds.pending == max_jobs
    adding += add(held, b"y", b"z")
    await run_until_idle()
    assert held.client.adds.pending == max_jobs
    held.transport.release()
    await ids(adding)
    assert (await held.payloads())[-2:] == [b"y", b"z"]


async def test_adds_wait_at_the_byte_limit(held) -> None:
    size = 1 << 20
    adding = add(held, *[b"x" * size] * (MAX_BYTES // size + 5))
    await run_until_idle()
    assert held.client.adds.pending <= MAX_BYTES // size
    held.transport.release()
    assert len(await ids(adding)) == MAX_BYTES // size + 5


async def test_timeout_waiting_for_capacity_is_not_sent(held, max_jobs) -> None:
    adding = add(held, *[b"x"] * max_jobs)
    await run_until_idle()
    (late,) = add(held, b"y", timeout="1s")
    await held.advance(1)
    failure = await failure_of(late)
    assert isinstance(failure, errors.Unavailable)
    assert failure.outcome == "not_sent"
    held.transport.release()
    await ids(adding)


async def test_expired_adds_free_capacity(held, max_jobs) -> None:
    adding = add(held, *[b"x"] * max_jobs, timeout="1s")
    await run_until_idle()
    (next_one,) = add(held, b"y")
    await held.advance(1)
    await asyncio.gather(*adding, return_exceptions=True)
    held.transport.release()
    await run_until_idle()
    assert (await next_one).id


async def test_flush_waits_only_for_earlier_adds(held) -> None:
    adding = add(held, b"a")
    await run_until_idle()
    flushing = asyncio.create_task(held.app.flush())
    await run_until_idle()
    adding += add(held, b"b")
    await run_until_idle()
    assert not flushing.done()
    held.transport.release(one=True)
    await flushing
    assert not adding[1].done()
    held.transport.release()
    await ids(adding)


async def test_flush_returns_when_nothing_is_pending(harness: SdkHarness) -> None:
    await harness.app.flush()
    await ids(add(harness, b"a"))
    await harness.app.flush()


async def test_close_flushes_and_closes_the_transport(harness: SdkHarness) -> None:
    adding = add(harness, b"a", b"b")
    await asyncio.sleep(0)
    await harness.app.close()
    assert await harness.payloads() == [b"a", b"b"]
    assert harness.transport.closed
    await ids(adding)


async def test_cancelled_close_fails_pending_adds(held) -> None:
    (adding,) = add(held, b"a")
    await run_until_idle()
    closing = asyncio.create_task(held.app.close())
    await run_until_idle()
    assert not closing.done()
    closing.cancel()
    await run_until_idle()
    assert closing.cancelled()
    assert held.transport.closed
    assert isinstance(await failure_of(adding), errors.Unavailable)


@pytest.mark.parametrize("cancel", [True, False])
async def test_close_does_not_wait_for_an_abandoned_frame(
    harness: SdkHarness, cancel: bool
) -> None:
    harness.transport.down = errors.Unavailable("away")
    (adding,) = add(harness, b"a")
    await harness.advance(29 if cancel else 31)
    if cancel:
        adding.cancel()
    else:
        assert isinstance(await failure_of(adding), errors.Unavailable)
    await run_until_idle()
    closing = asyncio.create_task(harness.app.close())
    await run_until_idle()
    assert closing.done()


async def test_add_after_close_raises_closed(harness: SdkHarness) -> None:
    await harness.client.adds.close()
    (adding,) = add(harness, b"a")
    assert isinstance(await failure_of(adding), errors.Closed)


async def test_batcher_recovers_from_an_unexpected_transport_error(
    harness: SdkHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.transport.inject("AddJobStream", ZeroDivisionError())
    (adding,) = add(harness, b"a")
    assert isinstance(await failure_of(adding), errors.Internal)
    assert "add_stream_failed" in caplog.text
    assert await ids(add(harness, b"b")) == await harness.ids()


async def test_silent_stream_is_replaced_and_its_job_is_added_once(harness: SdkHarness) -> None:
    harness.transport.silences_new_streams = True
    adding = add(harness, b"a")
    await harness.advance(2)
    harness.transport.silences_new_streams = False
    await harness.advance(4.2)
    assert adding[0].done()
    assert await ids(adding) == await harness.ids()


async def test_each_silent_stream_gets_twice_as_long(harness: SdkHarness) -> None:
    harness.transport.silences_new_streams = True
    (adding,) = add(harness, b"a", timeout="100s")
    await harness.advance(100)
    await failure_of(adding)
    # The streams begin after about 0, 6, 20, 50 and 100 seconds, which includes their backoff.
    assert len(harness.transport.streams) == 4


async def test_slow_broker_is_not_sent_the_frame_again(held) -> None:
    adding = add(held, b"a")
    await held.advance(29)
    held.transport.release()
    assert await ids(adding) == await held.ids()
    assert len(held.batches) == 1


async def test_overloaded_broker_is_not_sent_the_frame_again(harness: SdkHarness) -> None:
    harness.transport.silences_new_streams = True
    harness.transport.inject("GetServerInfo", *[errors.Overloaded("busy")] * 10)
    (adding,) = add(harness, b"a")
    await harness.advance(30)
    await failure_of(adding)
    assert len(harness.batches) == 1


async def test_upload_of_a_large_job_is_not_silence(harness: SdkHarness) -> None:
    harness.transport.silences_new_streams = True
    (adding,) = add(harness, b"a" * 1_000_000, timeout="21s")
    await harness.advance(21)
    await failure_of(adding)
    assert len(harness.batches) == 1
