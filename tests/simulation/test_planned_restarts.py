"""Each promise of the restart grace period, with a real broker and workers on a manual clock."""

import asyncio

import pytest

from anvilmq._worker import embedding
from anvilmq.context import Job
from anvilmq.management import job_reasons
from anvilmq_broker.domain.errors import StorageFull
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest
from tests.simulation.restart_site import QUEUE, Site
from tests.support.rules import rule


@pytest.fixture
async def site():
    async with Site() as site:
        yield site


async def seconds_until_redelivery(site):
    """Start another worker, and return how long the job takes to reach it."""
    began_at, starts = site.now, len(site.starts)
    await site.start_worker()
    while len(site.starts) == starts and site.now < began_at + 300:
        await site.advance(1)
    return round(site.starts[starts].at - began_at)


def jobs_in_grace(site):
    (family,) = [
        family
        for family in site.engine.snapshot()
        if family.name == "anvilmq_jobs_in_restart_grace"
    ]
    return family.samples[0].value


@pytest.fixture
async def node(site):
    return await site.start_worker()


@rule("1.24")
@pytest.mark.parametrize("runs_s", [40, 150])
async def test_job_starts_once_whether_it_ends_during_the_outage_or_after_it(site, runs_s):
    await site.start_worker()
    job_id = await site.add(runs_s)
    await site.restart(90)
    await site.advance(70)
    job = await site.job(job_id)
    assert job.state == types.JOB_STATE_COMPLETED
    assert job.starts == 1


async def test_worker_gives_up_its_job_when_the_period_ends(site):
    await site.start_worker()
    await site.add()
    await site.stop_broker()
    await site.advance(118)
    assert site.starts[0].job.cause is None
    await site.advance(2)
    assert site.starts[0].job.cause == "lease_lost"


async def test_period_does_not_shorten_a_longer_lease(site):
    await site.start_worker()
    await site.add(lease_ms=600_000)
    await site.stop_broker()
    await site.advance(500)
    assert site.starts[0].job.cause is None


async def test_job_of_a_dead_worker_waits_for_the_whole_period_and_says_why(site, node):
    job_id = await site.add()
    await site.stop_broker()
    await node.kill()
    await site.advance(500)
    await site.start_broker()
    await site.advance(0.1)
    why = job_reasons.explain_state(await site.job(job_id), site.clock.now_ms())
    assert "has not renewed its lease since the broker's planned restart" in why
    assert jobs_in_grace(site) == 1
    assert await seconds_until_redelivery(site) == 120
    assert jobs_in_grace(site) == 0


@pytest.mark.parametrize(
    "event", ["restart", "crash", "clock forward", "clock back", "unary renewal"]
)
async def test_period_of_a_cut_off_worker_is_granted_in_full(node, site, event):
    job_id = await site.add()
    await site.stop_broker()
    node.link.cut()
    site.broker_clock.offset_ms = {"clock forward": 86_400_000, "clock back": -86_400_000}.get(
        event, 0
    )
    await site.start_broker()
    if event == "restart":
        await site.restart(1)
    elif event == "crash":
        await site.crash_broker()
        await site.start_broker()
    elif event == "unary renewal":
        lease = types.Lease(job_id=job_id, lease_token=site.active_tokens()[0])
        await site.admin.renew_leases(wire.RenewLeasesRequest(leases=[lease]))
    assert await seconds_until_redelivery(site) == 120


async def test_renewal_in_a_new_session_ends_the_period_on_both_sides(site, node):
    job_id = await site.add()
    await site.restart(1)
    await site.advance(3)
    assert not (await site.job(job_id)).in_restart_grace
    node.link.cut()
    await site.crash_broker()
    await site.start_broker()
    assert await seconds_until_redelivery(site) == 30
    assert site.overlaps == []


async def test_worker_that_reconnects_without_the_lease_frees_it_at_once(site):
    await site.start_worker()
    await site.add()
    await site.restart(130)
    await site.advance(21)
    assert len(site.starts) == 2
    attempt = (await site.job(site.starts[0].job.id)).attempts[0]
    assert attempt.outcome == types.ATTEMPT_OUTCOME_RELEASED
    assert "was lost when its worker restarted or reconnected" in attempt.error.message


@rule("1.24")
@pytest.mark.parametrize("worker_first", [True, False])
@pytest.mark.parametrize("knows_stop_time", [True, False])
@pytest.mark.parametrize("runs_s", [40, 150])
async def test_worker_that_is_drained_with_the_broker_finishes_its_job(
    site, worker_first, knows_stop_time, runs_s
):
    node = await site.start_worker(shutdown_s=3_600)
    node.link.knows_stop_time = knows_stop_time
    job_id = await site.add(runs_s)
    if worker_first:
        await node.drain()
    await site.stop_broker(meanwhile=node.drain)
    await site.start_worker()
    await site.advance(90)
    await site.start_broker()
    await site.advance(70)
    job = await site.job(job_id)
    assert job.state == types.JOB_STATE_COMPLETED
    assert job.starts == 1
    assert node.has_exited


@rule("1.24")
@pytest.mark.parametrize(("shutdown_s", "wait_s"), [(10, 30), (60, 64), (3_600, 120)])
async def test_remaining_time_limits_the_period_of_a_stopping_worker(site, shutdown_s, wait_s):
    """The worker allows four more seconds for its last outcomes, and a lease is never shortened."""
    node = await site.start_worker(shutdown_s=shutdown_s)
    await site.add()
    await site.stop_broker(meanwhile=node.drain)
    await node.kill()
    await site.advance(90)
    await site.start_broker()
    assert await seconds_until_redelivery(site) == wait_s


async def test_workers_return_within_two_seconds_of_a_long_restart(site):
    nodes = [await site.start_worker() for _ in range(8)]
    await site.restart(180)
    await site.advance(2)
    assert [node.worker.ready for node in nodes] == [True] * 8


async def test_cancellation_that_a_worker_missed_reaches_it_after_a_restart(site, node):
    job_id = await site.add(lease_ms=600_000)
    node.link.cut()
    await site.admin.cancel_job(CancelJobRequest(job_id=job_id))
    await site.restart(1)
    assert site.starts[0].job.cause is None
    node.link.is_cut = False
    node.worker.runtime.session.reopen()
    await site.advance(3)
    assert site.starts[0].job.cause == "cancel_requested"
    assert (await site.job(job_id)).state == types.JOB_STATE_CANCELLED


async def test_worker_that_stops_with_the_broker_leaves_other_workers_their_period(site):
    await site.start_worker()
    await site.add()
    idle = await site.start_worker()
    await site.stop_broker(meanwhile=idle.drain)
    await site.advance(90)
    assert site.starts[0].is_held


async def test_broker_does_not_wait_for_workers_that_hold_no_jobs(site):
    await site.start_worker()
    assert await site.engine.prepare_restart(120_000) == {}


@rule("1.24")
async def test_worker_that_stops_during_the_outage_frees_its_jobs_if_the_broker_returns_in_time(
    site,
):
    """Like a proxy, the site's network does not tell workers when the broker is back."""
    nodes = [await site.start_worker() for _ in range(4)]
    job_ids = [await site.add() for _ in range(8)]
    await site.stop_broker()
    await site.advance(60)
    for node in nodes:
        await node.drain()
    await site.advance(24)
    await site.start_broker()
    await site.advance(1)
    assert [(await site.job(job_id)).state for job_id in job_ids] == [types.JOB_STATE_WAITING] * 8


@rule("1.24")
async def test_job_of_a_worker_that_stops_and_exits_during_the_outage_waits_for_the_period(
    site, node
):
    await site.add()
    await site.stop_broker()
    await node.drain()
    await site.advance(60)
    await site.start_broker()
    assert await seconds_until_redelivery(site) == 120


async def test_stopping_worker_waits_for_the_broker_to_take_its_result(site):
    node = await site.start_worker(shutdown_s=60)
    job_id = await site.add(5)
    await site.stop_broker()
    await node.drain()
    await site.advance(30)
    await site.start_broker()
    await site.advance(21)
    assert (await site.job(job_id)).state == types.JOB_STATE_COMPLETED
    assert node.has_exited


async def test_worker_that_exits_before_the_broker_returns_logs_its_unreported_jobs(
    node, site, caplog
):
    await site.add(5)
    await site.stop_broker()
    await node.drain()
    await site.advance(40)
    assert node.has_exited
    assert (
        "outcomes_not_reported: the broker will treat 1 jobs as if this worker had died"
        in caplog.messages
    )


@pytest.mark.parametrize(
    ("outage", "period_s", "waits_s"),
    [("crash_broker", 120, 300), ("stop_broker", 120, 300), ("stop_broker", 900, 900)],
)
async def test_stopping_worker_does_not_wait_an_hour_for_a_deleted_broker(
    outage, period_s, waits_s
):
    """A pool's grace period is an hour, and its pods delay the deletion of their namespace."""
    site = Site()
    site.period_s = period_s
    async with site:
        node = await site.start_worker(shutdown_s=3_600)
        await site.add(5)
        await getattr(site, outage)()
        await node.drain()
        await site.advance(waits_s - 5)
        assert not node.has_exited
        await site.advance(20)
        assert node.has_exited


async def test_stopping_worker_reports_its_result_after_a_crash_that_outlasts_the_lease(site):
    node = await site.start_worker(shutdown_s=3_600)
    job_id = await site.add(5)
    await site.crash_broker()
    await node.drain()
    await site.advance(270)
    await site.start_broker()
    await site.advance(25)
    job = await site.job(job_id)
    assert (job.state, job.starts) == (types.JOB_STATE_COMPLETED, 1)
    assert node.has_exited


async def test_worker_that_reports_every_outcome_logs_no_unreported_jobs(node, site, caplog):
    await site.add(5)
    await site.add()
    await node.drain()
    await site.advance(40)
    assert node.has_exited
    assert "outcomes_not_reported" not in caplog.text


async def test_jobs_survive_an_outage_that_ends_just_before_the_period(site):
    """Like a proxy, the site's network does not tell workers when the broker is back."""
    for _ in range(4):
        await site.start_worker()
        await site.add()
        await site.add()
    await site.restart(117)
    await site.advance(25)
    assert [start.is_held for start in site.starts] == [True] * 8


async def test_cancelled_job_of_a_dead_worker_says_what_its_cancellation_waits_for(site, node):
    job_id = await site.add()
    await site.stop_broker()
    await node.kill()
    await site.start_broker()
    await site.admin.cancel_job(CancelJobRequest(job_id=job_id))
    why = job_reasons.explain_state(await site.job(job_id), site.clock.now_ms())
    assert why.startswith("active and being cancelled on worker")


async def test_older_worker_gets_no_period(site):
    await site.start_worker(is_released=True)
    await site.add()
    await site.stop_broker()
    await site.nodes[0].kill()
    await site.start_broker()
    assert await seconds_until_redelivery(site) == 30


@pytest.mark.parametrize("reconnects", [False, True])
async def test_handler_can_waive_the_period_of_its_own_job(node, site, reconnects):
    waiving_id, other_id = await site.add(), await site.add()
    embedding.waive_restart_grace(site.starts[0].job)
    if reconnects:
        await site.crash_broker()
        await site.start_broker()
    await site.advance(2)
    await site.stop_broker()
    await site.advance(40)
    assert [start.job.cause for start in site.starts] == ["lease_lost", None]
    await node.kill()
    await site.start_broker()
    assert not (await site.job(waiving_id)).in_restart_grace
    assert (await site.job(other_id)).in_restart_grace


async def test_attempt_times_out_during_the_period(site):
    await site.start_worker()
    job_id = await site.add(attempt_timeout_ms=50_000, max_attempts=1)
    await site.restart(60)
    assert site.starts[0].job.cause == "attempt_timeout"
    await site.advance(21)
    assert (await site.job(job_id)).state == types.JOB_STATE_FAILED
    assert len(site.starts) == 1


@rule("1.4")
async def test_job_of_a_handler_that_hangs_after_its_timeout_is_freed_before_the_period_ends(site):
    may_return = asyncio.Event()

    async def hang(job: Job, seconds: int) -> None:
        try:
            await may_return.wait()
        except asyncio.CancelledError:
            await may_return.wait()
            raise

    site.period_s = 600
    await site.start_worker(define=lambda app: app.job(queue=QUEUE)(hang))
    job_id = await site.add(name="hang", attempt_timeout_ms=50_000, max_attempts=1)
    try:
        await site.restart(60)
        assert (await site.job(job_id)).state == types.JOB_STATE_ACTIVE
        await site.advance(120)
        assert (await site.job(job_id)).state == types.JOB_STATE_FAILED
    finally:
        may_return.set()


async def test_restore_clears_the_periods(site, node):
    await site.add()
    await site.stop_broker()
    await node.kill()
    site.store.finish_restore(site.store.start(), site.clock.now_ms())
    assert site.store.export()["restart_graces"] == []
    site.store.stop()
    await site.start_broker()
    assert await seconds_until_redelivery(site) == 0


async def test_no_period_is_announced_if_it_cannot_be_stored(site, monkeypatch):
    def fail(**_):
        raise StorageFull("the disk is full")

    await site.start_worker()
    await site.add()
    monkeypatch.setattr(site.store.database, "commit", fail)
    await site.stop_broker()
    await site.advance(30)
    assert site.starts[0].job.cause == "lease_lost"


async def test_stopping_engine_neither_delivers_nor_expires_nor_opens_sessions(site, node):
    running_id = await site.add(lease_ms=1_000)
    await site.engine.prepare_restart(120_000)
    waiting_id = await site.add()
    node.link.cut()
    late = await site.start_worker()
    await site.advance(10)
    assert not late.worker.ready
    assert (await site.job(running_id)).state == types.JOB_STATE_ACTIVE
    assert (await site.job(waiting_id)).starts == 0


@pytest.mark.parametrize("action", ["step", "call", "progress", "update_payload", "children"])
async def test_handler_that_needs_the_broker_waits_for_it(site, action):
    runs = []

    def define(app):
        @app.job(queue=QUEUE)
        async def child(job: Job, payload: None) -> None: ...

        @app.job(queue=QUEUE)
        async def needy(job: Job, payload: int) -> None:
            runs.append(job.starts)
            if job.starts == 1:
                await site.clock.sleep(5)
            match action:
                case "step":
                    await job.step("count", lambda: 1)
                case "call":
                    await job.call("child", child.spec(None))
                case "progress":
                    job.progress(50)
                case "update_payload":
                    await job.update_payload(1)
                case "children":
                    await job.children()

    await site.start_worker(define=define)
    job_id = await site.add(name="needy", max_attempts=1)
    await site.restart(90)
    await site.advance(25)
    job = await site.job(job_id)
    assert job.state == types.JOB_STATE_COMPLETED
    # A call always suspends its handler once.
    assert runs == ([1, 2] if action == "call" else [1])
    assert job.progress_json == ("50" if action == "progress" else "")
