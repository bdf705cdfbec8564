"""Step results and settlements that share a frame, and the hold that lets them meet."""

import pytest
import pytest_asyncio

from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from tests.support.faulty_transport import run_until_idle
from tests.unit.sdk.workers.sessions import SessionHarness


@pytest_asyncio.fixture
async def harness(transport):
    harness = SessionHarness(transport)
    yield harness
    await harness.session.close()
    await run_until_idle()


def save_step(harness, tag, size=1):
    attempt = harness.listener.attempts[tag]
    step = wire.StepResult(
        job_id=attempt.job_id, lease_token=attempt.token, name="load", value=b"1" * size
    )
    return harness.session.save_step(attempt, step)


def batches(harness):
    """Return the jobs of each frame's step results and settlements."""
    return [
        (harness.tags(frame.save.steps), harness.tags(frame.settle.settlements))
        for frame in harness.frames
        if frame.HasField("save") or frame.HasField("settle")
    ]


async def test_step_is_stored_although_its_jobs_settlement_is_in_the_same_frame(harness):
    await harness.open_with_jobs("a")
    save_step(harness, "a")
    await harness.end_and_send("a")
    assert batches(harness) == [(["a"], ["a"])]
    request = GetJobRequest(job_id=harness.job_ids["a"], view="JOB_VIEW_FULL")
    job = (await harness.admin.get_job(request)).job
    assert job.state == types.JOB_STATE_COMPLETED
    assert [checkpoint.name for checkpoint in job.checkpoints] == ["load"]


@pytest.mark.parametrize(
    ("steps", "result_size", "expected"),
    [
        pytest.param("a", 6_000, [(["a"], []), ([], ["b"])], id="the-result-does-not-fit"),
        pytest.param("ab", 0, [(["a"], []), (["b"], ["b"])], id="a-step-does-not-fit"),
    ],
)
async def test_settlement_waits_for_the_next_frame(harness, steps, result_size, expected):
    await harness.open(max_frame_bytes=10_000)
    await harness.add("a", "b")
    for tag in steps:
        save_step(harness, tag, size=6_000)
    await harness.end_and_send("b", size=result_size)
    assert batches(harness) == expected


async def test_held_outcome_shares_a_frame_with_the_holders_step(harness):
    await harness.open_with_jobs("a", "b")
    harness.session.hold_frames(harness.listener.attempts["b"])
    await harness.end_and_send("a")
    save_step(harness, "b")
    harness.session.release_frames(harness.listener.attempts["b"])
    await run_until_idle()
    assert batches(harness) == [(["b"], ["a"])]


async def test_further_holders_do_not_extend_the_hold(harness):
    await harness.open_with_jobs("a", "b", "c")
    harness.session.hold_frames(harness.listener.attempts["b"])
    await harness.end_and_send("a")
    await harness.advance(0.004)
    assert batches(harness) == []
    harness.session.hold_frames(harness.listener.attempts["c"])
    harness.session.release_frames(harness.listener.attempts["b"])
    await harness.advance(0.002)
    assert batches(harness) == [([], ["a"])]


async def test_holder_that_never_releases_delays_only_one_frame(harness):
    await harness.open_with_jobs("a", "b", "c")
    harness.session.hold_frames(harness.listener.attempts["c"])
    await harness.end_and_send("a")
    await harness.advance(0.1)
    await harness.end_and_send("b")
    assert batches(harness) == [([], ["a"]), ([], ["b"])]


async def test_outcome_that_was_held_when_the_stream_broke_is_sent_on_the_next(harness):
    await harness.open_with_jobs("a", "b")
    harness.session.hold_frames(harness.listener.attempts["b"])
    await harness.end_and_send("a")
    harness.session.reopen()
    await harness.advance(3)
    assert len(harness.transport.streams) == 2
    assert batches(harness) == [([], ["a"])]
