"""The lifecycle of a worker session on the Work stream."""

import asyncio

import pytest

from anvilmq_broker.domain.messages.attempts import Renew, Report, Settle, WorkerIdentity
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.domain.messages.workers import (
    AddCredit,
    CloseSession,
    DrainSession,
    OpenSession,
    Pool,
    SessionSeen,
    Undeliver,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.gateway.limits import MIB, Limits
from anvilmq_broker.gateway.streams.session import MAX_BACKLOG_BYTES, MAX_IN_FLIGHT
from anvilmq_broker.ipc.link import Backlog
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.harness import Streaming, run_loop
from tests.unit.gateway.samples import JOB_ID, TOKEN
from tests.unit.gateway.work_stream import Frame, Work, opening

LEASE = LeaseRef(1, START_MS, TOKEN)


async def assert_requeued_and_closed(harness, job_ids):
    assert len(harness.link.one(Undeliver).leases) == len(job_ids)
    assert await harness.states(job_ids) == [State.WAITING] * len(job_ids)
    assert not (await harness.admin.call("ListWorkers")).workers


def settle(seq: int = 1, *outcomes: int) -> pb.WorkRequest:
    items = [
        pb.Settlement(job_id=JOB_ID, lease_token=TOKEN, outcome=item) for item in outcomes or (1,)
    ]
    return Frame(settle=pb.SettleJobsRequest(seq=seq, settlements=items))


def renew(seq: int = 1, token: str = TOKEN) -> pb.RenewLeasesRequest:
    return pb.RenewLeasesRequest(
        seq=seq, leases=[types_pb2.Lease(job_id=JOB_ID, lease_token=token)]
    )


@pytest.fixture
async def work(harness):
    async with Work(harness) as work:
        yield work


async def test_open_forwards_worker_pools_and_resumed_leases(harness) -> None:
    await harness.start_jobs()
    resume = [
        types_pb2.Lease(job_id=JOB_ID, lease_token=TOKEN),
        types_pb2.Lease(job_id="x", lease_token="y"),
    ]
    async with Work(harness, opening(resume=resume)) as work:
        assert harness.link.one(OpenSession) == OpenSession(
            work.number,
            WorkerIdentity("w"),
            [Pool(1, ["a", "b"], 4), Pool(2, ["c"])],
            [LEASE],
        )
        assert (work.opened.ping_every_ms, work.opened.broker_version) == (10_000, "1.2.3")
        assert work.opened.max_frame_bytes == 4 * MIB
        assert [(item.lease_token, item.cause) for item in work.opened.interrupts] == [("y", 2)]


@pytest.mark.parametrize(
    ("frame", "reason", "field"),
    [
        (Frame(), "SESSION_PROTOCOL", None),
        (Frame(ping=Frame.Ping()), "SESSION_PROTOCOL", None),
        (Frame(open=opening().open, ping=Frame.Ping()), "SESSION_PROTOCOL", None),
        (Frame(open=opening().open, credits=[pb.Credit(pool=1)]), "SESSION_PROTOCOL", None),
        (Frame(open=Frame.Open()), "INVALID_FIELD", "open.worker"),
        (opening(worker=pb.WorkerIdentity()), "INVALID_FIELD", "open.worker.worker_id"),
        (opening(pools=[]), "INVALID_FIELD", "open.pools"),
        (
            opening(pools=[pb.Pool(id=i, queues=[f"q{i}"]) for i in range(1, 34)]),
            "BATCH_TOO_LARGE",
            "open.pools",
        ),
        (opening(pools=[pb.Pool(id=0, queues=["a"])]), "INVALID_FIELD", "open.pools[0].id"),
        (opening(pools=[pb.Pool(id=1)]), "INVALID_FIELD", "open.pools[0].queues"),
        (
            opening(pools=[pb.Pool(id=1, queues=[f"q{i}" for i in range(65)])]),
            "BATCH_TOO_LARGE",
            "open.pools[0].queues",
        ),
        (
            opening(pools=[pb.Pool(id=1, queues=["a", "!"])]),
            "INVALID_FIELD",
            "open.pools[0].queues[1]",
        ),
        (
            opening(pools=[pb.Pool(id=1, queues=["a"]), pb.Pool(id=1, queues=["b"])]),
            "INVALID_FIELD",
            "open.pools[1].id",
        ),
        (
            opening(pools=[pb.Pool(id=1, queues=["a"]), pb.Pool(id=2, queues=["b", "a"])]),
            "INVALID_FIELD",
            "open.pools[1].queues[1]",
        ),
        (
            opening(pools=[pb.Pool(id=1, queues=["a"], concurrency=-1)]),
            "INVALID_FIELD",
            "open.pools[0].concurrency",
        ),
        (
            opening(resume=[types_pb2.Lease(job_id=JOB_ID)]),
            "INVALID_FIELD",
            "open.resume[0].lease_token",
        ),
        (opening(max_frame_bytes=1 << 53), "INVALID_FIELD", "open.max_frame_bytes"),
    ],
)
async def test_invalid_first_frame_ends_session(
    harness, frame: pb.WorkRequest, reason: str, field: str | None
) -> None:
    async with Streaming(harness, "WorkerService/Work") as stream:
        stream.wire.send(frame)
        error = await stream.rejection()
    assert (error.code, error.reason) == (3, reason)
    assert error.fields == ([field] if field else [])
    assert harness.link.sent == []


async def test_maximum_pools_and_queues_are_accepted(harness) -> None:
    pools = [pb.Pool(id=i, queues=[f"q{i}-{j}" for j in range(64)]) for i in range(1, 33)]
    async with Work(harness, opening(pools=pools)) as work:
        assert work.opened.ping_every_ms


async def test_stream_closed_before_open_ends_cleanly(harness) -> None:
    async with Streaming(harness, "WorkerService/Work") as stream:
        stream.wire.close()
        await stream.finished()
    assert harness.link.sent == []


async def test_malformed_frame_ends_session(work: Work) -> None:
    work.wire.send(b"\xff\xff")
    assert (await work.rejection()).reason == "MALFORMED_MESSAGE"


async def test_second_open_is_protocol_error(work: Work) -> None:
    work.wire.send(opening())
    assert (await work.rejection()).reason == "SESSION_PROTOCOL"


@rule("1.4")
async def test_settle_response_has_seq_and_per_item_results(harness) -> None:
    await harness.start_jobs()
    async with Work(harness) as work:
        work.wire.send(settle(5, 1, 0, 1))
        (response,) = (await work.wire.receive()).settled
        assert (response.seq, list(response.states), [item.index for item in response.errors]) == (
            5,
            [5, 0, 5],
            [1],
        )
        work.wire.send(settle(6, 0))
        (response,) = (await work.wire.receive()).settled
        assert (response.seq, list(response.states)) == (6, [0])
        assert len(harness.link.of(Settle)) == 1


@pytest.mark.parametrize(
    ("frame", "reason", "field"),
    [
        (settle(1, *[1] * 1_001), "BATCH_TOO_LARGE", "settle.settlements"),
        (Frame(settle=pb.SettleJobsRequest(seq=1)), "INVALID_FIELD", "settle.settlements"),
        (
            Frame(settle=pb.SettleJobsRequest(seq=1 << 53, settlements=[pb.Settlement()])),
            "INVALID_FIELD",
            "settle.seq",
        ),
        (Frame(renew=renew(token="")), "INVALID_FIELD", "renew.leases[0].lease_token"),
        (
            Frame(credits=[pb.Credit(pool=1, jobs=1), pb.Credit(pool=3, jobs=1)]),
            "INVALID_FIELD",
            "credits[1].pool",
        ),
        (Frame(credits=[pb.Credit(pool=1, jobs=1_001)]), "INVALID_FIELD", "credits[0].jobs"),
        (Frame(drain=Frame.Drain(pools=[1, 9])), "INVALID_FIELD", "drain.pools[1]"),
        (Frame(ping=Frame.Ping(at_ms=-1)), "INVALID_FIELD", "ping.at_ms"),
    ],
)
async def test_invalid_frame_field_ends_session(
    work: Work, frame: pb.WorkRequest, reason: str, field: str
) -> None:
    work.wire.send(frame)
    error = await work.rejection()
    assert (error.reason, error.field) == (reason, field)


async def test_frame_parts_reach_engine_in_the_documented_order(harness, work: Work) -> None:
    frame = settle(1)
    frame.credits.add(pool=1, jobs=4)
    frame.renew.CopyFrom(renew())
    frame.progress.add(job_id=JOB_ID, lease_token=TOKEN, progress_json="1")
    frame.logs.add(job_id=JOB_ID, lease_token=TOKEN).lines.add(line="x")
    frame.drain.pools.append(2)
    frame.ping.at_ms = 3
    work.wire.send(frame)
    await run_loop()
    assert [type(message) for message in harness.link.sent] == [
        OpenSession,
        Renew,
        Report,
        Report,
        Settle,
        AddCredit,
        DrainSession,
    ]


async def test_credit_and_drain_are_forwarded_in_order(harness, work: Work) -> None:
    work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=1_000), pb.Credit(pool=2, jobs=0)]))
    work.wire.send(Frame(drain=Frame.Drain(pools=[2])))
    work.wire.send(Frame(drain=Frame.Drain()))
    await run_loop()
    assert harness.link.sent[1:] == [
        AddCredit(work.number, [(1, 1_000), (2, 0)]),
        DrainSession(work.number, [2]),
        DrainSession(work.number, []),
    ]
    assert list((await work.wire.receive()).drained.pools) == [1, 2]


async def test_renew_response_has_seq_and_lost_leases(harness, work: Work) -> None:
    work.wire.send(Frame(renew=renew(seq=8)))
    renewed = (await work.wire.receive()).renewed
    assert (renewed.seq, renewed.interrupts[0].job_id, renewed.interrupts[0].cause) == (
        8,
        JOB_ID,
        2,
    )
    assert harness.link.one(Renew) == Renew([LEASE], "w")


async def test_renewal_without_leases_is_acknowledged(work: Work) -> None:
    work.wire.send(Frame(renew=pb.RenewLeasesRequest(seq=8)))
    assert (await work.wire.receive()).renewed == pb.RenewLeasesResponse(seq=8)


async def test_pong_echoes_ping_timestamp(work: Work) -> None:
    work.wire.send(Frame(ping=Frame.Ping(at_ms=77)))
    assert (await work.wire.receive()).pong.at_ms == 77


@rule("1.8")
async def test_invalid_reports_are_dropped_and_counted(harness) -> None:
    async with Work(harness) as work:
        frame = Frame()
        frame.progress.add(job_id=JOB_ID, lease_token=TOKEN, progress_json="{")
        frame.progress.add(job_id=JOB_ID, lease_token=TOKEN, progress_json="2")
        frame.logs.add(job_id="x", lease_token=TOKEN).lines.add(line="x")
        frame.logs.add(job_id=JOB_ID, lease_token=TOKEN)
        work.wire.send(frame)
        await run_loop()
        assert [item.progress_json for item in harness.link.of(Report)] == ["2"]
    (family,) = [
        item
        for item in harness.telemetry.snapshot()
        if item.name == "anvilmq_reports_dropped_total"
    ]
    assert family.samples[0].value == 3


async def test_report_with_lost_lease_causes_interrupt(work: Work) -> None:
    frame = Frame()
    frame.progress.add(job_id=JOB_ID, lease_token=TOKEN, progress_json="2")
    work.wire.send(frame)
    (interrupt,) = (await work.wire.receive()).interrupts
    assert (interrupt.lease_token, interrupt.cause) == (TOKEN, pb.INTERRUPT_CAUSE_LEASE_LOST)


async def test_in_flight_settlements_are_bounded(harness) -> None:
    gates = harness.link.hold()
    async with Work(harness) as work:
        for seq in range(MAX_IN_FLIGHT + 5):
            work.wire.send(settle(seq))
        await run_loop(300)
        assert len(gates) == MAX_IN_FLIGHT
        gates[7].set()
        assert (await work.wire.receive()).settled[0].seq == 7, "responses may be out of order"
        await run_loop()
        assert len(gates) == MAX_IN_FLIGHT + 1


@rule("1.4")
async def test_deliveries_and_interrupts_are_pushed_to_worker(harness, work: Work) -> None:
    job_ids = await work.dispatch(2)
    assert [job.job_id for job in (await work.wire.receive()).deliveries] == job_ids
    await harness.admin.call("CancelJob", job_id=JOB_ID, reason="stop")
    (interrupt,) = (await work.wire.receive()).interrupts
    assert (interrupt.lease_token, interrupt.reason) == (TOKEN, "stop")


async def test_frame_limit_always_fits_one_job(start) -> None:
    harness = await start(limits=Limits(max_payload_bytes=MIB))
    async with Work(harness, opening(max_frame_bytes=1)) as work:
        await work.dispatch(3, data=b"x" * MIB)
        counts = [len((await work.wire.receive()).deliveries) for _ in range(3)]
        assert counts == [1, 1, 1]
        assert all(size <= 2 * MIB for size in work.wire.sizes)


def fail_the_write(work):
    work.wire.broken = True
    work.wire.slow.set()


def cancel_the_call(work):
    work.task.cancel()


ENDINGS = pytest.mark.parametrize("end", [fail_the_write, cancel_the_call])


async def end_during_a_write(harness, end):
    """End a session while one job is being written and another waits behind it. Return the lease
    of the first, and the IDs of both.
    """
    async with Work(harness) as work:
        work.wire.slow = asyncio.Event()
        job_ids = await work.dispatch() + await work.dispatch()
        (delivery,) = work.wire.being_written.deliveries
        end(work)
        await asyncio.wait({work.task})
    return types_pb2.Lease(job_id=delivery.job_id, lease_token=delivery.lease_token), job_ids


@rule("1.7")
@ENDINGS
async def test_only_jobs_whose_write_never_began_are_requeued(harness, end) -> None:
    _, (written, buffered) = await end_during_a_write(harness, end)
    await assert_requeued_and_closed(harness, [buffered])
    assert await harness.states([written]) == [State.ACTIVE]


@rule("1.7")
@ENDINGS
async def test_worker_finishes_a_job_whose_write_seemed_to_fail(harness, end) -> None:
    lease, (written, _) = await end_during_a_write(harness, end)
    async with Work(harness, opening(resume=[lease])) as work:
        assert not work.opened.interrupts
        completion = pb.Settlement(
            job_id=written, lease_token=lease.lease_token, outcome=pb.SETTLE_OUTCOME_COMPLETE
        )
        work.wire.send(Frame(settle=pb.SettleJobsRequest(seq=1, settlements=[completion])))
        await work.wire.receive()
    assert await harness.states([written]) == [State.COMPLETED]


@rule("1.7")
@ENDINGS
async def test_job_that_was_lost_in_a_failed_write_uses_no_attempt(harness, end) -> None:
    _, job_ids = await end_during_a_write(harness, end)
    async with Work(harness) as work:
        work.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=2)]))
        deliveries = (await work.wire.receive()).deliveries
    assert {one.job_id: one.attempt for one in deliveries} == dict.fromkeys(job_ids, 1)


async def test_half_closed_session_gets_pending_responses_but_no_jobs(harness) -> None:
    gates = harness.link.hold()
    async with Work(harness) as work:
        work.wire.send(Frame(settle=settle(3).settle, credits=[pb.Credit(pool=1, jobs=1)]))
        work.wire.close()
        await harness.engine.settle()
        job_ids = await harness.add(queue="a")
        await harness.engine.settle()
        assert not work.task.done()
        gates[0].set()
        assert (await work.wire.receive()).settled[0].seq == 3
        await work.finished()
        assert work.wire.unread == 0
        await assert_requeued_and_closed(harness, job_ids)


async def test_replaced_session_is_aborted_without_close_message(harness) -> None:
    async with Work(harness) as work, Work(harness):
        error = await work.rejection()
        assert (error.code, error.reason, error.metadata) == (
            10,
            "SESSION_REPLACED",
            {"worker_id": "w"},
        )
        await run_loop()
        assert not harness.link.of(CloseSession)


async def test_lost_engine_ends_session_with_unavailable(start) -> None:
    for settling in (False, True):
        harness = await start()
        async with Work(harness) as work:
            if settling:
                work.wire.send(settle())
            await harness.engine.stop()
            error = await work.rejection()
            assert (error.code, error.reason) == (14, "NOT_READY")


async def test_session_cannot_open_without_engine(harness) -> None:
    harness.context.disconnected()
    async with Streaming(harness, "WorkerService/Work") as stream:
        stream.wire.send(opening())
        assert (await stream.rejection()).reason == "NOT_READY"


async def test_session_times_out_after_three_idle_intervals(harness, work: Work) -> None:
    harness.timers.advance(29_999)
    await run_loop()
    assert not work.task.done()
    harness.timers.advance(1)
    error = await work.rejection()
    assert (error.code, error.reason, error.metadata) == (
        14,
        "SESSION_TIMEOUT",
        {"worker_id": "w"},
    )
    assert error.retry_ms > 0
    await run_loop()
    assert harness.link.one(CloseSession).session == work.number


async def test_unopened_stream_times_out(harness) -> None:
    async with Streaming(harness, "WorkerService/Work") as stream:
        await run_loop()
        harness.timers.advance(30_000)
        assert (await stream.rejection()).reason == "SESSION_TIMEOUT"


@pytest.mark.parametrize("later", range(12))
async def test_cancellation_during_cleanup_still_closes_engine_session(
    work: Work, harness, later: int
) -> None:
    work.wire.broken = True
    work.wire.send(Frame(ping=Frame.Ping()))
    await run_loop(later)
    work.task.cancel()
    await asyncio.gather(work.task, return_exceptions=True)
    assert harness.link.one(CloseSession) == CloseSession(work.number)


async def test_frames_reset_idle_timeout_and_notify_engine_once_per_interval(
    harness, work: Work
) -> None:
    for _ in range(12):
        harness.timers.advance(6_000)
        work.wire.send(Frame(ping=Frame.Ping(at_ms=1)))
        await run_loop()
    assert not work.task.done()
    assert len(harness.link.of(SessionSeen)) == 6


async def test_drain_worker_sends_go_away(harness, work: Work) -> None:
    await harness.admin.call("DrainWorker", worker_id="w", reason="node leaves")
    go_away = (await work.wire.receive()).go_away
    assert (go_away.drain, go_away.reason, go_away.within_ms) == (True, "node leaves", 0)


async def test_shutdown_sends_go_away_and_ends_stream_after_grace_period(
    harness, work: Work
) -> None:
    draining = asyncio.ensure_future(harness.gateway.drain(1_000))
    go_away = (await work.wire.receive()).go_away
    assert (go_away.within_ms, go_away.drain) == (1_000, False)
    work.wire.send(settle(4))
    assert (await work.wire.receive()).settled[0].seq == 4, "running jobs can still be settled"
    harness.timers.advance(1_000)
    assert (await work.rejection()).reason == "DRAINING"
    await draining


async def test_shutdown_finishes_early_when_workers_disconnect(harness, work: Work) -> None:
    draining = asyncio.ensure_future(harness.gateway.drain(1_000))
    await run_loop()
    work.wire.close()
    await work.finished()
    await draining


@rule("1.8")
async def test_throttled_progress_is_flushed_when_stream_ends(harness) -> None:
    async with Work(harness) as work:
        frame = Frame()
        for number in range(12):
            frame.progress.add(job_id=JOB_ID, lease_token=TOKEN, progress_json=str(number))
        work.wire.send(frame)
        work.wire.close()
        await work.finished()
    assert [item.progress_json for item in harness.link.of(Report)][-1] == "11"


async def test_acknowledged_reports_are_not_merged_and_say_whether_they_were_stored(
    harness,
) -> None:
    await harness.start_jobs()
    lease = {"job_id": JOB_ID, "lease_token": TOKEN}
    reports = [{"progress": lease | {"progress_json": str(number)}} for number in range(12)]
    reports += [
        {"logs": lease | {"lines": [{"line": "a"}, {"line": "b"}]}},
        {"progress": lease | {"progress_json": "not JSON"}},
        {"progress": lease | {"lease_token": "other", "progress_json": "99"}},
    ]
    responses = {}
    async with Work(harness, opening(resume=[lease])) as work:
        work.wire.send(Frame(reports=[report | {"seq": seq} for seq, report in enumerate(reports)]))
        while len(responses) < len(reports):
            responses |= {
                item.seq: (item.stored, item.line_count)
                for item in (await work.wire.receive()).reported
            }
    assert [responses[seq] for seq in range(15)] == [
        *[(True, 0)] * 12,
        (True, 2),
        (False, 0),
        (False, 0),
    ]
    assert (await harness.admin.call("GetJob", job_id=JOB_ID)).job.progress_json == "11"


async def test_dispatch_pauses_while_worker_is_not_reading(harness) -> None:
    async with Work(harness, opening(max_frame_bytes=MIB)) as work:
        work.wire.slow = asyncio.Event()
        data = b"x" * (MIB - 1_024)
        # The first job is being written, so it does not count towards the backlog.
        capacity = MAX_BACKLOG_BYTES // MIB + 1
        for _ in range(capacity):
            await work.dispatch(data=data)
        assert harness.link.of(Backlog) == []

        await work.dispatch(data=data)
        assert await harness.states(await work.dispatch()) == [State.WAITING]

        work.wire.slow.set()
        received = 0
        while received < capacity + 2:
            received += len((await work.wire.receive()).deliveries)
        assert harness.link.of(Backlog) == [Backlog(work.number, True), Backlog(work.number, False)]
