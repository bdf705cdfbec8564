"""Deduplication through the SDK, the gateway and the engine."""

import pytest

from anvilmq import debounce, errors, keep_last_if_active, simple, throttle
from anvilmq_proto.v1.job_service_pb2 import AddJobBulkRequest


@pytest.fixture
def resize(harness):
    return harness.app.ref("images", "resize")


async def test_bulk_results_line_up_with_rejected_dropped_and_replacing_items(harness, resize):
    options = [
        throttle("t", ttl="31d"),
        debounce("d", ttl="1s"),
        simple("s"),
        None,
        debounce("d", ttl="1s"),
        simple("s"),
    ]
    jobs = [resize.spec(index, deduplication=option).wire for index, option in enumerate(options)]
    response = await harness.admin.add_job_bulk(
        AddJobBulkRequest(jobs=jobs, atomic="ATOMICITY_PER_ITEM")
    )
    ids = response.job_ids
    assert [error.index for error in response.errors] == [0]
    assert [(one.index, one.existing, one.replaced_job_id) for one in response.earlier] == [
        (4, False, ids[1]),
        (5, True, ""),
    ]
    assert (await harness.ids(), ids[5]) == (ids[2:5], ids[2])


async def test_keep_last_reports_the_replaced_and_the_blocking_job(harness, resize):
    option = keep_last_if_active("k")
    first = await resize.add(1, deduplication=option)
    await harness.claim()
    second, third = [await resize.add(number, deduplication=option) for number in (2, 3)]
    assert (third.existing, third.replaced_job_id) == (False, second.id)
    wait, info = await third.why(), await harness.app.queue("images").deduplication("k")
    assert (wait.reason, wait.holder_job_id) == ("deduplication", first.id)
    assert (info.mode, info.job_id, info.pending_job_id) == (
        "keep_last_if_active",
        first.id,
        third.id,
    )


async def test_released_id_can_be_used_again(harness, resize):
    queue, option = harness.app.queue("images"), throttle("t", ttl="1h")
    first, second = [await resize.add(1, deduplication=option) for _ in range(2)]
    assert (second.id, second.matched_by) == (first.id, "deduplication")
    assert await queue.release_deduplication("t", job_id=first.id)
    assert await queue.deduplication("t") is None
    assert not (await resize.add(1, deduplication=option)).existing


async def test_flow_rejects_the_option_even_after_an_identical_job_was_accepted(harness, resize):
    await resize.add(1, deduplication=simple("s"))
    with pytest.raises(errors.InvalidArgument, match="deduplication: is not allowed in a flow"):
        await harness.app.add_flow(
            resize.spec(0, children={"a": resize.spec(1, deduplication=simple("s"))})
        )


@pytest.mark.parametrize(
    ("value", "error"), [("id", TypeError), (simple(7), TypeError), (simple(""), ValueError)]
)
async def test_invalid_option_is_named(resize, value, error):
    with pytest.raises(error, match=r"^deduplication: "):
        resize.spec(1, deduplication=value)


async def test_lookup_and_release_require_a_string_id(harness):
    queue = harness.app.queue("images")
    for method in (queue.deduplication, queue.release_deduplication):
        with pytest.raises(TypeError, match="must be a string, got 7"):
            await method(7)
