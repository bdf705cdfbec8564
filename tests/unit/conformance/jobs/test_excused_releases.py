"""The releases that the broker does not count toward `max_starts`."""

import pytest

from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.engine.workers import missing_handlers
from tests.support.bundles import QUEUE, new_job, policy, release
from tests.support.rules import rule

pytestmark = rule("1.7")

TWO_STARTS = {"max_attempts": 1, "max_starts": 2}


async def back_off(api, *, group_id="", no_handler=False):
    """Follow the guide's recipe for an overloaded API once."""
    (delivery,) = await api.claim()
    await api.call("RateLimitFor", queue="q", group_id=group_id, duration_ms=1_000)
    await api.settle(delivery, "RELEASE", no_handler=no_handler)
    await api.engine.advance(1_000)


async def release_until_failed(api, job_id):
    """Return the number of ordinary releases that it takes to fail the job."""
    count = 0
    while deliveries := await api.claim():
        await api.settle(*deliveries, "RELEASE")
        count += 1
    assert (await api.job(job_id)).finish_reason == FinishReason.MAX_STARTS
    return count


@pytest.mark.parametrize("group_id", ["", "tenant"])
async def test_job_keeps_all_of_its_starts_through_an_overload(api, group_id):
    (job_id,) = await api.add(policy=TWO_STARTS, group_id=group_id)
    for _ in range(5):
        await back_off(api, group_id=group_id)
    await api.restart()
    # Pods and Celery tasks would take a change of this number for a manual retry.
    assert (await api.job(job_id)).starts_before_retry == 0
    assert await release_until_failed(api, job_id) == 2


async def test_manual_retry_grants_no_extra_starts(api):
    (job_id,) = await api.add(policy=TWO_STARTS)
    await back_off(api)
    await release_until_failed(api, job_id)
    await api.call("RetryJob", job_id=job_id)
    assert await release_until_failed(api, job_id) == 2


async def test_graph_continues_after_an_overload(api):
    steps = [
        {"name": "embed", "job": {"queue": "q", "name": "embed", "policy": TWO_STARTS}},
        {"name": "index", "job": {"queue": "q", "name": "index"}, "depends_on": ["embed"]},
    ]
    flow = await api.call("AddFlow", root={"graph": {"name": "pages", "steps": steps}})
    for _ in range(3):
        await back_off(api)
    for _ in steps:
        await api.settle(*await api.claim())
    assert (await api.job(flow.flow_id)).state == State.COMPLETED


async def test_limit_of_another_group_excuses_nothing(api):
    (job_id,) = await api.add(policy=TWO_STARTS, group_id="tenant")
    for _ in range(2):
        await back_off(api, group_id="other")
    assert (await api.job(job_id)).finish_reason == FinishReason.MAX_STARTS


async def test_overload_does_not_excuse_a_missing_handler(api):
    (job_id,) = await api.add(policy=TWO_STARTS)
    for _ in range(2):
        await back_off(api, no_handler=True)
    assert (await api.job(job_id)).finish_reason == FinishReason.MAX_STARTS


async def hand_back(rig, worker, times=1):
    """Let a worker take jobs one at a time, and return each for lack of a handler."""
    for _ in range(times):
        worker.credit(1)
        await rig.engine.settle()
        await rig.settle(release(worker.deliveries[-1], no_handler=True))


async def test_job_waits_for_a_busy_worker_that_has_yet_to_try_it(rig):
    narrow, busy = await rig.working(0, "narrow"), await rig.working(0, "busy")
    job = await rig.add_one(policy=policy(**TWO_STARTS))
    await hand_back(rig, narrow, 5)
    assert await rig.state(job) == State.WAITING
    busy.credit(1)
    await rig.engine.settle()
    assert [delivery.number for delivery in busy.deliveries] == [job.number]


@pytest.mark.parametrize("ending", ["returns it too", "leaves", "drains"])
async def test_job_that_no_worker_can_handle_fails(rig, ending):
    narrow, other = await rig.working(0, "narrow"), await rig.working(0, "other")
    await rig.working(0, "elsewhere", "another-queue")
    job = await rig.add_one(policy=policy(**TWO_STARTS))
    await hand_back(rig, narrow, 5)
    if ending == "returns it too":
        await hand_back(rig, other)
    else:
        leave = other.close if ending == "leaves" else other.drain
        leave()
        await hand_back(rig, narrow)
    assert await rig.state(job) == State.WAITING
    await hand_back(rig, narrow)
    assert (await rig.job(job)).finish_reason == FinishReason.MAX_STARTS


async def test_worker_that_lacks_one_handler_may_have_another(rig):
    narrow, other = await rig.working(0, "narrow"), await rig.working(0, "other")
    await rig.add_one(name="unknown", policy=policy(max_attempts=1, max_starts=1))
    await hand_back(rig, other)
    await hand_back(rig, narrow)
    job = await rig.add_one(name="audit", policy=policy(**TWO_STARTS))
    await hand_back(rig, narrow, 3)
    assert await rig.state(job) == State.WAITING


async def test_restarted_worker_gets_another_try(rig):
    narrow, other = await rig.working(0, "narrow"), await rig.working(0, "other")
    job = await rig.add_one(policy=policy(**TWO_STARTS))
    await hand_back(rig, other)
    await rig.working(0, "other")
    await hand_back(rig, narrow, 3)
    assert await rig.state(job) == State.WAITING


async def test_workers_that_poll_are_forgotten_after_they_leave(api, monkeypatch):
    monkeypatch.setattr(missing_handlers, "MAX_WORKERS", 2)
    await api.restart()
    await api.add()
    for number in range(10):
        worker = {"worker_id": f"poller-{number}"}
        claimed = await api.call("ClaimJobs", worker=worker, queues=["q"], max_jobs=1)
        await api.settle(*claimed.deliveries, "RELEASE", no_handler=True)
        await api.engine.advance(61_000)
    assert len(api.engine._engine.memory.sessions.missing_handlers._by_worker) <= 3


async def test_job_waits_for_a_worker_that_polls(api):
    await api.call("ClaimJobs", worker={"worker_id": "busy"}, queues=["q"], max_jobs=1)
    (job_id,) = await api.add(policy=TWO_STARTS)
    for _ in range(3):
        await api.settle(*await api.claim(), "RELEASE", no_handler=True)
    assert (await api.job(job_id)).state == State.WAITING


async def start_shared_worker(rig, returned_jobs=1, **options):
    """Return a worker that is busy in another queue, after an idle one has returned some jobs."""
    narrow = await rig.working(returned_jobs, "narrow")
    shared = await rig.working(0, "shared", QUEUE, "bulk")
    await rig.add(*[new_job(name="resize", queue="bulk")] * 10)
    await take_next(rig, shared)
    await rig.add(*[new_job(name="audit", **options)] * returned_jobs)
    await rig.settle(*[release(one, no_handler=True, delay_ms=5_000) for one in narrow.deliveries])
    narrow.credit(10)
    await rig.add_one(name="summary")
    return shared


async def take_next(rig, worker):
    worker.credit(1)
    await rig.engine.settle()
    return worker.deliveries[-1]


@pytest.mark.parametrize("group_id", ["", "tenant"])
async def test_busy_worker_gets_the_job_when_it_frees_a_slot(rig, group_id):
    shared = await start_shared_worker(rig, group_id=group_id)
    assert (await take_next(rig, shared)).name == "audit"


async def test_returned_jobs_take_turns_with_the_busy_queue(rig):
    shared = await start_shared_worker(rig, returned_jobs=3)
    names = [(await take_next(rig, shared)).name for _ in range(7)]
    assert names == ["audit", "resize"] * 3 + ["resize"]


async def test_handover_does_not_end_the_backoff_after_a_later_timeout(rig):
    narrow = await rig.working(1, "narrow")
    busy = await rig.working(0, "busy")
    job = await rig.add_one(policy=policy(attempt_timeout_ms=100, backoff=Backoff(delay_ms=60_000)))
    await rig.working(1, "idle")
    await rig.settle(release(narrow.deliveries[0], no_handler=True))
    await rig.engine.advance(200)
    assert await rig.state(job) == State.DELAYED
    busy.credit(1)
    await rig.engine.settle()
    assert busy.deliveries == []
