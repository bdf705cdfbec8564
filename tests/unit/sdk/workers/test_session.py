"""The worker's stream to the broker."""

import itertools
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from anvilmq import errors
from anvilmq._jobs.attempts import Cause
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from tests.support.faulty_transport import DROP_REQUEST, run_until_idle
from tests.support.rules import rule
from tests.unit.sdk.workers.sessions import SessionHarness


@pytest_asyncio.fixture
async def harness(transport) -> AsyncIterator[SessionHarness]:
    harness = SessionHarness(transport)
    yield harness
    await harness.session.close()
    await run_until_idle()


@pytest.fixture
async def busy(harness):
    """Provide the harness once its session has received job a."""
    await harness.open_with_jobs("a")
    return harness


async def test_credit_is_sent_only_after_the_session_opens(harness: SessionHarness) -> None:
    harness.transport.hold()
    await harness.open()
    assert len(harness.frames) == 1
    opening = harness.frames[0].open
    assert opening.worker.worker_id == "w1"
    assert [(pool.id, list(pool.queues), pool.concurrency) for pool in opening.pools] == [
        (1, ["images"], 4)
    ]
    harness.transport.release()
    await run_until_idle()
    assert [(item.pool, item.jobs) for item in harness.frames[1].credits] == [(1, 4)]


@rule("1.4")
async def test_settlements_and_credit_share_a_frame(
    harness: SessionHarness,
) -> None:
    await harness.open_with_jobs("a", "b", "c")
    before = len(harness.frames)
    for token in "abc":
        harness.end(token)
    await run_until_idle()
    assert len(harness.frames) == before + 1
    frame = harness.frames[-1]
    assert harness.tags(frame.settle.settlements) == ["a", "b", "c"]
    assert [item.jobs for item in frame.credits] == [3]


@pytest.mark.parametrize(
    ("slots", "outcome", "batches"),
    [
        pytest.param(16, wire.SETTLE_OUTCOME_COMPLETE, ["a", "bc"], id="completions-are-batched"),
        pytest.param(16, wire.SETTLE_OUTCOME_FAIL, ["a", "b", "c"], id="failures-do-not-wait"),
        pytest.param(
            4, wire.SETTLE_OUTCOME_COMPLETE, ["a", "b", "c"], id="a-busy-worker-does-not-wait"
        ),
    ],
)
async def test_outcomes_while_an_acknowledgement_is_due(transport, slots, outcome, batches):
    harness = SessionHarness(transport, slots)
    await harness.open_with_jobs(*"abcd")
    transport.hold()
    for tag in "abc":
        await harness.end_and_send(tag, outcome)
    transport.release()
    await run_until_idle()
    sent = [
        "".join(harness.tags(frame.settle.settlements))
        for frame in harness.frames
        if frame.HasField("settle")
    ]
    await harness.session.close()
    assert sent == batches


async def test_credit_never_exceeds_the_free_slots(harness: SessionHarness) -> None:
    await harness.open_with_jobs("a", "b")
    await harness.end_and_send("a")
    given = sum(item.jobs for frame in harness.frames for item in frame.credits)
    assert given == 5
    assert harness.slots.open_credit == 3


async def test_due_renewals_share_a_message(busy) -> None:
    await busy.advance(1)
    await busy.add("b")
    await busy.advance(9)
    renewals = [frame.renew for frame in busy.frames if frame.HasField("renew")]
    assert [busy.tags(renewal.leases) for renewal in renewals] == [["a", "b"]]


async def test_settling_lease_is_not_renewed(busy) -> None:
    busy.transport.hold()
    busy.end("a")
    await busy.advance(25)
    assert not any(frame.HasField("renew") for frame in busy.frames)


@rule("1.4")
async def test_expired_lease_interrupts_without_settling(busy) -> None:
    busy.transport.hold()
    await busy.advance(27)
    assert busy.listener.interrupts == [("a", Cause.LEASE_LOST)]
    await busy.end_and_send("a")
    assert busy.settled == []


async def test_acknowledged_renewals_keep_the_lease(busy) -> None:
    await busy.advance(90)
    assert busy.listener.interrupts == []
    assert len(busy.session.leases) == 1


async def test_attempt_timeout_is_enforced_locally(harness: SessionHarness) -> None:
    await harness.open_with_jobs("a", attempt_timeout_ms=5_000)
    harness.transport.hold()
    await harness.advance(5)
    assert harness.listener.interrupts == [("a", Cause.ATTEMPT_TIMEOUT)]
    assert len(harness.session.leases) == 0


@rule("1.9")
async def test_cancelled_job_is_interrupted_and_settled(busy) -> None:
    await busy.cancel("a")
    assert busy.listener.interrupts == [("a", Cause.CANCEL_REQUESTED)]
    await busy.end_and_send("a", wire.SETTLE_OUTCOME_RELEASE)
    assert busy.tags(busy.settled) == ["a"]


@pytest.mark.parametrize(
    ("cause", "expected"),
    [
        (wire.INTERRUPT_CAUSE_LEASE_LOST, Cause.LEASE_LOST),
        (wire.INTERRUPT_CAUSE_ATTEMPT_TIMEOUT, Cause.ATTEMPT_TIMEOUT),
        (wire.INTERRUPT_CAUSE_CHILD_FAILED, Cause.CHILD_FAILED),
        (wire.INTERRUPT_CAUSE_REMOVED, Cause.REMOVED),
        (wire.INTERRUPT_CAUSE_UNSPECIFIED, Cause.LEASE_LOST),
    ],
)
async def test_other_interrupts_prevent_settlement(
    busy, cause: wire.InterruptCause, expected: Cause
) -> None:
    busy.stream.inject(
        wire.WorkResponse(
            interrupts=[{"lease_token": busy.listener.attempts["a"].token, "cause": cause}]
        )
    )
    await run_until_idle()
    assert busy.listener.interrupts == [("a", expected)]
    await busy.end_and_send("a")
    assert busy.settled == []


@rule("8")
async def test_unacknowledged_settlements_are_resent_after_reconnect(
    harness: SessionHarness,
) -> None:
    await harness.open_with_jobs("a", "b")
    harness.transport.hold()
    await harness.end_and_send("a")
    await harness.reconnect()
    assert len(harness.transport.streams) == 2
    assert harness.tags(harness.frames[0].open.resume) == ["a", "b"]
    assert harness.tags(harness.settled) == ["a"]
    assert harness.tags(harness.frames[1].renew.leases) == ["b"]
    assert [item.jobs for item in harness.frames[1].credits] == [3]


async def test_acknowledged_settlement_is_not_resent(busy) -> None:
    await busy.end_and_send("a")
    await busy.reconnect()
    assert list(busy.frames[0].open.resume) == []
    assert busy.settled == []


async def test_settlement_applied_before_disconnect_is_not_a_lost_lease(busy) -> None:
    busy.transport.hold()
    busy.end("a")
    await busy.advance(0.1)
    assert [job.state for job in await busy.jobs()] == [types.JOB_STATE_COMPLETED]
    await busy.reconnect()
    assert busy.listener.interrupts == []
    assert busy.tags(busy.settled) == ["a"]
    assert busy.session.leases_lost == 0


async def test_lost_leases_are_reported_on_reconnect(busy) -> None:
    busy.transport.hold()
    await busy.delete("a")
    await busy.reconnect()
    assert busy.listener.interrupts == [("a", Cause.LEASE_LOST)]
    assert busy.session.leases_lost == 1


async def test_backoff_grows_to_a_limit_and_retries_continue(harness: SessionHarness) -> None:
    harness.transport.inject("Work", *[errors.Unavailable("away") for _ in range(40)])
    await harness.open()
    at = [harness.clock.monotonic()]
    while len(harness.transport.streams) < 40:
        count = len(harness.transport.streams)
        due_at = harness.clock.next_due_at()
        assert due_at is not None
        await harness.advance(max(0.001, due_at - harness.clock.monotonic()))
        if len(harness.transport.streams) > count:
            at.append(harness.clock.monotonic())
    waits = [round(later - sooner, 3) for sooner, later in itertools.pairwise(at)]
    assert (waits[0], waits[-1]) == (0.1, 10.0)
    assert all(sooner <= later for sooner, later in itertools.pairwise(waits))
    assert harness.listener.failures == []


async def test_reconnect_ends_the_backoff_early(
    harness: SessionHarness,
) -> None:
    harness.transport.down = DROP_REQUEST
    await harness.open()
    await harness.advance(60)
    assert not harness.session.ready
    harness.transport.down = None
    harness.transport.reconnected.set()
    await run_until_idle()
    assert harness.session.ready


async def test_successful_session_resets_the_backoff(harness: SessionHarness) -> None:
    harness.transport.inject("Work", *[errors.Unavailable("away") for _ in range(6)])
    await harness.open()
    await harness.advance(60)
    assert harness.session.ready
    harness.stream.inject(None)
    await harness.advance(0.1)
    assert harness.session.ready


@pytest.mark.parametrize(
    "error",
    [
        errors.Unimplemented("this address does not speak gRPC"),
        errors.InvalidArgument("bad", reason="SESSION_PROTOCOL"),
    ],
)
async def test_fatal_error_stops_the_session(harness: SessionHarness, error: Exception) -> None:
    harness.transport.inject("Work", error)
    await harness.open()
    assert [repr(failure) for failure in harness.listener.failures] == [repr(error)]


async def test_invalid_token_is_fatal_after_one_retry(harness: SessionHarness) -> None:
    harness.transport.inject("Work", *[errors.Unauthenticated("bad token") for _ in range(5)])
    await harness.open()
    assert harness.listener.failures == []
    await harness.advance(1)
    assert [str(error) for error in harness.listener.failures] == ["bad token"]
    assert len(harness.transport.streams) == 2


async def test_previously_valid_token_keeps_being_retried(harness: SessionHarness) -> None:
    await harness.open()
    harness.transport.inject("Work", *[errors.Unauthenticated("rotated") for _ in range(5)])
    harness.stream.inject(errors.Unauthenticated("rotated"))
    await harness.advance(60)
    assert harness.listener.failures == []
    assert harness.session.ready


@pytest.mark.parametrize("error_type", [errors.Unauthenticated, errors.PermissionDenied])
async def test_auth_error_after_a_lost_connection_is_logged_once_per_outage(
    harness, caplog, error_type
):
    await harness.open()
    for _ in range(2):
        caplog.clear()
        harness.transport.inject(
            "Work", error_type("refused"), errors.Unavailable("down"), error_type("refused")
        )
        harness.stream.inject(errors.Unavailable("down"))
        await harness.advance(60)
        warnings = [message for message in caplog.messages if message.startswith("session_broken")]
        assert warnings == ["session_broken: down", "session_broken: refused"]


async def test_three_missed_pings_cause_a_reconnect(harness: SessionHarness) -> None:
    await harness.open(ping_every_ms=10_000)
    harness.transport.hold()
    await harness.advance(30)
    assert sum(frame.HasField("ping") for frame in harness.frames) == 3
    assert len(harness.transport.streams) == 1
    await harness.advance(11)
    assert len(harness.transport.streams) == 2
    assert harness.transport.streams[0].closed


async def test_pongs_keep_an_idle_session_open(harness: SessionHarness) -> None:
    await harness.open(ping_every_ms=10_000)
    await harness.advance(100)
    assert sum(frame.HasField("ping") for frame in harness.frames) == 10
    assert len(harness.transport.streams) == 1


async def test_open_timeout_causes_a_reconnect(harness: SessionHarness) -> None:
    harness.transport.hold()
    await harness.open()
    await harness.advance(11)
    assert len(harness.transport.streams) == 2


async def test_go_away_opens_a_new_session_at_once(busy) -> None:
    busy.stream.inject(wire.WorkResponse(go_away=wire.WorkResponse.GoAway(within_ms=5_000)))
    await busy.advance(0.1)
    assert len(busy.transport.streams) == 2
    assert busy.tags(busy.frames[0].open.resume) == ["a"]
    assert busy.session.reconnect.reconnects == 0


async def test_drain_request_keeps_the_stream_open(harness: SessionHarness) -> None:
    await harness.open()
    await harness.admin.drain_worker(wire.DrainWorkerRequest(worker_id="w1", reason="upgrade"))
    await run_until_idle()
    assert harness.listener.drains == ["upgrade"]
    assert len(harness.transport.streams) == 1


async def test_rejected_result_is_replaced_by_a_failure(busy) -> None:
    await busy.end_and_send("a", size=1_100_000)
    assert busy.listener.rejections == ["PAYLOAD_TOO_LARGE"]
    assert [item.outcome for item in busy.settled] == [
        wire.SETTLE_OUTCOME_COMPLETE,
        wire.SETTLE_OUTCOME_FAIL,
    ]
    assert len(busy.session.leases) == 0


async def test_settlement_is_retried_after_the_requested_delay(busy) -> None:
    error = types.ItemError(code=8, reason="OVERLOADED", retry_after_ms=2_000)
    busy.transport.inject("Work", wire.WorkResponse(settled=[{"seq": 1, "errors": [error]}]))
    busy.end("a")
    await busy.advance(1.9)
    assert (len(busy.settled), busy.session.unsettled) == (1, 1)
    await busy.advance(0.2)
    assert (len(busy.settled), busy.session.unsettled) == (2, 0)


async def test_late_settlement_is_dropped(busy) -> None:
    busy.transport.hold()
    await busy.delete("a")
    await busy.end_and_send("a")
    busy.transport.release()
    await run_until_idle()
    assert (busy.session.unsettled, busy.session.leases_lost) == (0, 1)
    assert busy.listener.rejections == []
    assert len(busy.session.leases) == 0


@rule("1.7")
async def test_drain_stops_new_credit(busy) -> None:
    busy.session.drain()
    await run_until_idle()
    assert busy.frames[-1].HasField("drain")
    await busy.end_and_send("a")
    assert len(busy.frames[-1].credits) == 0
    assert not busy.session.ready


async def test_drain_is_resent_after_reconnect(harness: SessionHarness) -> None:
    await harness.open()
    harness.session.drain()
    await run_until_idle()
    await harness.reconnect()
    assert harness.frames[1].HasField("drain")
    assert len(harness.frames[1].credits) == 0


@rule("1.8")
async def test_final_reports_precede_the_settlement(busy) -> None:
    attempt = busy.listener.attempts["a"]
    busy.session.report_progress(attempt, "1")
    busy.session.append_log(attempt, "info", "done")
    await busy.end_and_send("a")
    reported, settled = busy.frames[-2:]
    assert [item.progress_json for item in reported.progress] == ["1"]
    assert [item.line for item in reported.logs[0].lines] == ["done"]
    assert not reported.HasField("settle")
    assert busy.tags(settled.settle.settlements) == ["a"]


async def test_progress_is_throttled_and_keeps_the_latest_value(busy) -> None:
    before = len(busy.frames)
    for step in range(1, 101):
        busy.session.report_progress(busy.listener.attempts["a"], str(step))
        await busy.advance(0.01)
    await busy.advance(0.2)
    reported = [item.progress_json for frame in busy.frames[before:] for item in frame.progress]
    assert len(reported) <= 10
    assert reported[0] == "1"
    assert reported[-1] == "100"


async def test_log_lines_are_batched_without_loss(busy) -> None:
    for step in range(250):
        busy.session.append_log(busy.listener.attempts["a"], "info", str(step))
    await run_until_idle()
    batches = [
        [item.line for item in request.lines] for frame in busy.frames for request in frame.logs
    ]
    assert [len(batch) for batch in batches] == [100, 100, 50]
    assert [line for batch in batches for line in batch] == [str(step) for step in range(250)]


async def test_nothing_is_reported_for_a_lost_lease(busy) -> None:
    await busy.delete("a")
    busy.session.report_progress(busy.listener.attempts["a"], "1")
    await run_until_idle()
    assert not any(frame.progress for frame in busy.frames)


async def test_frames_respect_the_broker_size_limit(harness: SessionHarness) -> None:
    await harness.open(max_frame_bytes=1_000)
    await harness.add("a", "b", "c")
    for token in "abc":
        harness.end(token, size=300)
    await run_until_idle()
    assert [len(frame.settle.settlements) for frame in harness.frames[-3:]] == [1, 1, 1]


async def test_frames_hold_at_most_1000_settlements(transport) -> None:
    harness = SessionHarness(transport, slots=2_500)
    await harness.open()
    tokens = [f"t{n}" for n in range(2_500)]
    for start in range(0, len(tokens), 500):
        harness.session.wake()
        await harness.add(*tokens[start : start + 500])
    for token in tokens:
        harness.end(token)
    await run_until_idle()
    counts = [len(frame.settle.settlements) for frame in harness.frames if frame.HasField("settle")]
    assert counts == [1_000, 1_000, 500]
    await harness.session.close()


@pytest.mark.parametrize(("outage_s", "interrupts"), [(15, []), (20, [("a", Cause.LEASE_LOST)])])
async def test_job_survives_an_outage_of_half_its_lease_that_starts_before_a_renewal(
    busy, outage_s, interrupts
):
    await busy.advance(9.9)  # The lease lasts 30 seconds, and is renewed after 10.
    busy.transport.hold()
    await busy.advance(outage_s)
    busy.transport.release()
    await run_until_idle()
    await busy.advance(30)
    assert busy.listener.interrupts == interrupts
