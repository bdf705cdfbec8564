"""A worker's session behind a proxy that silences, limits or misroutes its stream."""

import pytest
import pytest_asyncio

from anvilmq import errors
from anvilmq_proto.v1 import worker_service_pb2 as wire
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from anvilmq_proto.v1.types_pb2 import JOB_VIEW_FULL
from tests.support.faulty_transport import DROP_REQUEST, run_until_idle
from tests.unit.sdk.workers.sessions import SessionHarness


@pytest_asyncio.fixture
async def harness(transport):
    harness = SessionHarness(transport, slots=8)
    yield harness
    await harness.session.close()
    await run_until_idle()


def use_real_ping_interval(response):
    response.opened.ping_every_ms = 10_000


def limit_streams(transport, monkeypatch, max_bytes):
    """Break each stream that exceeds a size, as nginx does. Return a function that removes the
    limit.
    """
    record = transport._record

    def record_or_break(method, request, timeout_s=None):
        fault = record(method, request, timeout_s)
        is_over = sum(frame.ByteSize() for frame in transport.streams[-1].frames) > max_bytes
        if is_over:
            return DROP_REQUEST
        return use_real_ping_interval if request.HasField("open") else fault

    monkeypatch.setattr(transport, "_record", record_or_break)
    return lambda: monkeypatch.setattr(transport, "_record", record)


def causes(caplog):
    return [message for message in caplog.messages if message.startswith("session_broken")]


async def test_silent_stream_is_replaced_before_a_lease_expires(harness):
    await harness.open_with_jobs("a")
    harness.stream.silence()
    await harness.advance(17)
    assert len(harness.transport.streams) == 2
    await harness.advance(60)
    assert harness.listener.interrupts == []


async def test_slow_broker_gets_one_probe_and_keeps_its_stream(harness):
    await harness.open_with_jobs("a")
    harness.transport.hold()
    await harness.advance(26)
    harness.transport.release()
    await harness.advance(60)
    assert len(harness.transport.streams) == 1
    assert len(harness.transport.requests("GetServerInfo")) == 1


async def test_upload_of_a_large_result_is_not_silence(harness):
    await harness.open_with_jobs("a")
    harness.stream.silence()
    harness.end("a", size=1_000_000)
    await harness.advance(21)
    assert len(harness.transport.streams) == 1
    await harness.advance(1)
    assert len(harness.transport.streams) == 2


async def test_error_that_a_proxy_withholds_is_learned_from_the_probe(harness):
    harness.transport.silences_new_streams = True
    harness.transport.inject("GetServerInfo", *[errors.Unauthenticated("bad token")] * 2)
    await harness.open()
    await harness.advance(11)
    assert [str(error) for error in harness.listener.failures] == ["bad token"]


async def test_broker_that_is_slow_to_open_gets_more_time(harness):
    harness.transport.hold()
    await harness.open()
    await harness.advance(29)
    harness.transport.release()
    await run_until_idle()
    assert harness.session.ready
    assert len(harness.transport.streams) == 2


async def test_results_that_exceed_a_streams_limit_together_are_all_stored(harness, monkeypatch):
    limit_streams(harness.transport, monkeypatch, 1 << 20)
    await harness.open_with_jobs(*"abcdefgh")
    for tag in "abcdefgh":
        harness.end(tag, size=300_000)
    await harness.advance(1)
    assert harness.session.unsettled == 0
    assert harness.session.leases_lost == 0
    assert harness.session.ready


async def test_small_outcomes_do_not_wait_for_each_other_after_a_break(harness):
    await harness.open_with_jobs(*"abc")
    harness.transport.hold()
    await harness.end_and_send("a")
    await harness.reconnect()
    harness.transport.hold()
    for tag in "bc":
        await harness.end_and_send(tag, wire.SETTLE_OUTCOME_FAIL)
    assert harness.tags(harness.settled) == ["a", "b", "c"]


async def test_steps_that_exceed_a_streams_limit_together_are_all_saved(harness, monkeypatch):
    limit_streams(harness.transport, monkeypatch, 1 << 20)
    await harness.open_with_jobs(*"abcdefgh")
    for attempt in harness.listener.attempts.values():
        step = wire.StepResult(
            job_id=attempt.job_id, lease_token=attempt.token, name="load", value=b"1" * 200_000
        )
        harness.session.save_step(attempt, step)
    await harness.advance(1)
    for job_id in harness.job_ids.values():
        response = await harness.admin.get_job(GetJobRequest(job_id=job_id, view=JOB_VIEW_FULL))
        assert [checkpoint.name for checkpoint in response.job.checkpoints] == ["load"]


async def test_jammed_worker_is_unready_but_keeps_its_running_jobs(harness, monkeypatch, caplog):
    remove_limit = limit_streams(harness.transport, monkeypatch, 500_000)
    await harness.open_with_jobs("large", "running")
    harness.end("large", size=600_000)
    await harness.advance(1)
    await harness.add("later")
    await harness.advance(95)
    assert not harness.session.ready
    assert "client_max_body_size 0" in caplog.text
    assert harness.listener.interrupts == []
    assert "later" not in harness.listener.attempts
    assert len(harness.transport.streams) < 15

    remove_limit()
    await harness.advance(11)
    assert harness.session.ready
    assert harness.session.unsettled == 0
    assert "later" in harness.listener.attempts


@pytest.mark.parametrize(("reason", "is_ready"), [("", True), ("FEATURE_NOT_BUILT", False)])
async def test_unimplemented_after_a_session_is_fatal_only_from_the_broker(
    harness, reason, is_ready
):
    await harness.open()
    harness.stream.inject(errors.Unimplemented("not found", reason=reason))
    await harness.advance(1)
    assert harness.session.ready == is_ready


async def test_each_cause_of_an_outage_is_logged_once(harness, caplog):
    await harness.open()
    later = ["refused on port 2", "the certificate has expired", "the certificate has expired"]
    harness.transport.inject("Work", *map(errors.Unavailable, later))
    harness.stream.inject(errors.Unavailable("refused on port 1"))
    await harness.advance(5)
    assert causes(caplog) == [
        "session_broken: refused on port 1",
        "session_broken: the certificate has expired",
    ]
