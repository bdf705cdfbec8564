"""Batching, per-item results and retries for bulk adds."""

import asyncio
from collections.abc import Iterator

import pytest

from anvilmq import Spec, errors
from anvilmq._producer.bulks import MAX_STREAMED_BYTES
from anvilmq_proto.v1 import job_service_pb2 as wire
from tests.support.faulty_transport import DROP_REQUEST, DROP_RESPONSE, run_until_idle
from tests.support.rules import rule
from tests.unit.sdk.harness import SdkHarness


def specs(harness: SdkHarness, *payloads: bytes) -> list[Spec[bytes]]:
    job = harness.app.ref("images", "resize", bytes, bytes)
    return [job.spec(payload) for payload in payloads]


async def test_jobs_are_batched_in_order(harness: SdkHarness) -> None:
    progress: list[tuple[int, int | None]] = []
    payloads = [b"%d" % number for number in range(2_500)]
    result = await harness.app.add_bulk(
        specs(harness, *payloads), on_progress=lambda *seen: progress.append(seen)
    )
    assert await harness.payloads() == payloads
    assert [len(frame.jobs) for frame in harness.batches] == [1_000, 1_000, 500]
    assert progress == [(1_000, 2_500), (2_000, 2_500), (2_500, 2_500)]
    assert result.ids == await harness.ids()
    assert (len(result), result[2_499].id, result.existing) == (2_500, result.ids[-1], 0)


async def test_batches_are_limited_by_size(harness: SdkHarness) -> None:
    with pytest.raises(errors.BulkRejected, match="PAYLOAD_TOO_LARGE"):
        await harness.app.add_bulk(specs(harness, *[b"x" * (3 << 20)] * 5))
    assert [len(frame.jobs) for frame in harness.batches] == [2, 2, 1]


async def test_input_is_consumed_one_batch_at_a_time(harness: SdkHarness) -> None:
    created: list[int] = []

    def generate() -> Iterator[Spec[bytes]]:
        job = harness.app.ref("images", "resize", bytes, bytes)
        for number in range(3_000):
            created.append(number)
            yield job.spec(b"x")

    harness.transport.hold()
    adding = asyncio.create_task(harness.app.add_bulk(generate()))
    await run_until_idle()
    assert len(created) == 1_001
    harness.transport.release()
    assert len(await adding) == 3_000


async def test_empty_input_sends_no_request(harness: SdkHarness) -> None:
    assert len(await harness.app.add_bulk([])) == 0
    assert harness.batches == []


async def test_rejection_is_raised_after_the_last_batch(harness: SdkHarness) -> None:
    job = harness.app.ref("images", "resize")
    items = [job.spec("a"), job.spec("b", priority=2**22), *[job.spec("c")] * 999]
    with pytest.raises(errors.BulkRejected, match=r"1 of 1001 jobs .* index 1: .*priority"):
        await harness.app.add_bulk(items)
    assert [len(frame.jobs) for frame in harness.batches] == [1_000, 1]


async def test_each_item_has_its_own_result(harness: SdkHarness) -> None:
    job = harness.app.ref("images", "resize")
    earlier = await job.add("c", idempotency_key="k")
    with pytest.raises(errors.BulkRejected) as caught:
        await harness.app.add_bulk(
            [job.spec("a"), job.spec("b", priority=2**22), job.spec("c", idempotency_key="k")]
        )
    result = caught.value.result
    assert result.ids == [(await harness.ids())[1], "", earlier.id]
    assert result.existing == 1
    assert repr(result) == "<bulk of 3 jobs, 1 rejected>"
    assert [(index, list(error.fields)) for index, error in result.errors.items()] == [
        (1, ["priority"])
    ]
    assert result[2].existing
    for access in (lambda: result[1], result.raise_for_errors, lambda: list(result)):
        with pytest.raises(errors.InvalidArgument):
            access()


@rule("1.10")
@rule("8")
async def test_lost_response_is_retried_without_duplicates(harness: SdkHarness) -> None:
    harness.transport.inject("AddJobBulk", DROP_RESPONSE, DROP_REQUEST)
    adding = asyncio.create_task(harness.app.add_bulk(specs(harness, b"a", b"b")))
    await harness.advance(2)
    assert (await adding).ids == await harness.ids()
    assert await harness.payloads() == [b"a", b"b"]
    assert len({(frame.producer_id, frame.seq) for frame in harness.batches}) == 1


async def test_lanes_are_reused_but_not_shared_concurrently(harness: SdkHarness) -> None:
    await harness.app.add_bulk(specs(harness, b"a"))
    await harness.app.add_bulk(specs(harness, b"b"))
    await asyncio.gather(
        harness.app.add_bulk(specs(harness, b"c")), harness.app.add_bulk(specs(harness, b"d"))
    )
    lanes = [(frame.producer_id, frame.seq) for frame in harness.batches]
    assert sorted(seq for _, seq in lanes) == [1, 1, 2, 3]
    assert len({producer for producer, _ in lanes}) == 2


async def test_failed_batch_raises_with_partial_results(harness: SdkHarness) -> None:
    adding = asyncio.create_task(
        harness.app.add_bulk(specs(harness, *[b"x"] * 1_500), timeout="5s")
    )
    harness.transport.inject("AddJobBulk", None, *[DROP_REQUEST] * 50)
    harness.transport.inject("AddJobStream", DROP_REQUEST)
    await harness.advance(6)
    with pytest.raises(errors.BulkStopped, match="after 1000 jobs") as caught:
        await adding
    assert len(caught.value.done) == 1_000
    assert isinstance(caught.value.error, errors.Unavailable)
    assert caught.value.error.outcome == "unknown"


async def test_repeated_small_batches_share_one_stream(harness):
    for payload in (b"a", b"b", bytes(MAX_STREAMED_BYTES), b"c"):
        await harness.app.add_bulk(specs(harness, payload))
    assert [call.name for call in harness.transport.calls] == ["AddJobBulk", "AddJobStream"] * 2
    await harness.app.close()
    assert [stream.closed for stream in harness.transport.streams] == [True]


@rule("1.10")
@pytest.mark.parametrize("fault", [None, DROP_REQUEST, DROP_RESPONSE])
async def test_concurrent_batches_are_added_once_and_get_their_own_results(harness, fault):
    async def add(*payloads):
        results = await asyncio.gather(
            *(harness.app.add_bulk(specs(harness, payload)) for payload in payloads)
        )
        return {result.ids[0]: payload for result, payload in zip(results, payloads, strict=True)}

    harness.transport.inject("AddJobStream", fault)
    added = await add(b"a", b"b", b"c") | await add(b"d", b"e", b"f") | await add(b"g")
    assert added == dict(zip(await harness.ids(), await harness.payloads(), strict=True))
    assert len(added) == 7
    assert len(harness.transport.streams) == (2 if fault else 1)


async def test_cancelled_batch_does_not_pass_its_response_to_the_next_one(harness):
    await asyncio.gather(*(harness.app.add_bulk(specs(harness, b"a")) for _ in range(2)))
    harness.transport.hold()
    cancelled = asyncio.create_task(harness.app.add_bulk(specs(harness, b"b")))
    await run_until_idle()
    cancelled.cancel()
    await run_until_idle()
    kept = asyncio.create_task(harness.app.add_bulk(specs(harness, b"c")))
    await run_until_idle()
    harness.transport.release()
    assert (await kept).ids == (await harness.ids())[3:]


async def test_streamed_batch_waits_for_the_delay_that_the_broker_requests(harness):
    await harness.app.add_bulk(specs(harness, b"a"))
    overloaded = wire.AddJobStreamResponse(
        refused={"code": 8, "reason": "OVERLOADED", "retry_after_ms": 2_000}
    )
    harness.transport.inject("AddJobStream", overloaded)
    adding = asyncio.create_task(harness.app.add_bulk(specs(harness, b"b")))
    await harness.advance(1)
    assert await harness.payloads() == [b"a"]
    await harness.advance(2)
    assert (await adding).ids == (await harness.ids())[1:]


async def test_losing_permission_while_the_stream_is_open_raises(harness):
    await harness.app.add_bulk(specs(harness, b"a"))
    harness.transport.inject(
        "AddJobStream", wire.AddJobStreamResponse(job_ids=[""], errors=[{"message": "no scope"}])
    )
    harness.transport.inject("AddJobBulk", errors.PermissionDenied("no scope"))
    with pytest.raises(errors.BulkStopped, match="no scope"):
        await harness.app.add_bulk(specs(harness, b"b"))


async def test_unresponsive_stream_is_closed_and_its_batch_is_resent(harness):
    await harness.app.add_bulk(specs(harness, b"a"))
    harness.transport.hold()
    adding = asyncio.create_task(harness.app.add_bulk(specs(harness, b"b"), timeout="10s"))
    await harness.advance(6)
    assert harness.transport.streams[0].closed
    harness.transport.release()
    assert (await adding).ids == (await harness.ids())[1:]


@rule("1.10")
@pytest.mark.parametrize("earlier", [[], [b"earlier"]])
async def test_atomic_add_is_rejected_entirely(harness: SdkHarness, earlier) -> None:
    await harness.app.add_bulk(specs(harness, *earlier))
    invalid = harness.app.ref("images", "resize").spec("b", priority=2**22)
    with pytest.raises(errors.InvalidArgument) as caught:
        await harness.app.add_bulk([*specs(harness, b"a"), invalid], atomic=True)
    assert caught.value.index == 1
    assert harness.batches[-1].atomic == wire.ATOMICITY_ALL_OR_NOTHING
    with pytest.raises(ValueError, match="at most 1000 jobs"):
        await harness.app.add_bulk(specs(harness, *[b"x"] * 1_001), atomic=True)
    assert await harness.payloads() == earlier


async def test_add_bulk_sync_raises_inside_an_event_loop(harness: SdkHarness) -> None:
    with pytest.raises(RuntimeError, match=r"await add_bulk\(\)"):
        harness.app.add_bulk_sync([])


async def test_full_queue_rejects_a_streamed_batch_without_waiting(harness):
    await harness.app.queue("images").update(max_jobs=1)
    await harness.app.add_bulk(specs(harness, b"a"))
    adding = asyncio.create_task(harness.app.add_bulk(specs(harness, b"b"), atomic=True))
    await harness.advance(0.1)
    assert isinstance(adding.exception(), errors.QueueFull)
