"""Jobs and workers can limit how many finished jobs are kept, or keep them forever (rule 1.18)."""

import asyncio

import pytest

from anvilmq_broker.domain.queues import retention
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.gateway.samples import node, spec


@rule("1.18")
@pytest.mark.parametrize(
    ("outcome", "option"), [("COMPLETE", "keep_completed"), ("FAIL", "keep_failed")]
)
async def test_count_keeps_the_newest_jobs_that_have_a_count(api, outcome, option):
    uncounted = await api.run(outcome)
    counted = [await api.run(outcome, policy={option: 2}) for _ in range(4)]
    assert [job.job_id for job in await api.stored()] == [uncounted, *counted[2:]]
    await api.run(outcome, policy={option: 0})
    assert [job.job_id for job in await api.stored()] == [uncounted, *counted[2:]]


async def test_lowering_a_count_removes_more_jobs_than_one_batch_can(api, monkeypatch):
    monkeypatch.setattr("anvilmq_broker.store.handlers.maintenance.pruning.MAX_TRIMMED", 2)
    for _ in range(7):
        await api.run(policy={"keep_completed": 100})
    last = await api.run(policy={"keep_completed": 1})
    await api.engine.settle()
    assert [job.job_id for job in await api.stored()] == [last]


@rule("1.18")
async def test_indefinite_retention_overrides_the_queue(api):
    await api.call("UpdateQueue", queue="q", config={"max_completed": 1})
    kept = [await api.run(policy={"retain_completed_ms": -1}) for _ in range(2)]
    await api.run()
    api.clock.advance(200 * 365 * 86_400_000)
    await api.engine.advance(60_000)
    assert [job.job_id for job in await api.stored()] == kept
    assert (await api.job(kept[0])).policy.retain_completed_ms == -1


@rule("1.18")
async def test_worker_retention_applies_to_jobs_that_have_none(api):
    own = await api.add(policy={"retain_completed_ms": 1_000})
    plain = await api.add(3)
    failed = await api.add()
    for delivery in await api.claim(5):
        item = {
            "job_id": delivery.job_id,
            "lease_token": delivery.lease_token,
            "non_retryable": True,
        }
        item["outcome"] = (
            "SETTLE_OUTCOME_FAIL" if delivery.job_id in failed else "SETTLE_OUTCOME_COMPLETE"
        )
        policy = {"keep_completed": 1, "retain_completed_ms": -1, "keep_failed": 0}
        await api.call("SettleJobs", settlements=[item], retention=policy)
    assert [job.job_id for job in await api.stored()] == [*own, plain[-1]]
    await api.engine.advance(2 * 86_400_000)
    assert [job.job_id for job in await api.stored()] == [plain[-1]]
    error = await api.rejection("SettleJobs", settlements=[item], retention={"max_attempts": 1})
    assert error.field == "retention.max_attempts"


async def test_child_is_kept_until_its_parent_completes(api):
    child = node(job=spec(policy={"keep_completed": 0}))
    flow = await api.call("AddFlow", root=node(child))
    await api.settle(*await api.claim(), result=b"1")
    assert (await api.call("GetChildrenValues", job_id=flow.flow_id)).children[0].value == b"1"
    await api.settle(*await api.claim())
    await api.engine.advance(60_000)
    assert [job.job_id for job in await api.stored()] == [flow.flow_id]


async def test_waiting_call_gets_the_result_before_the_job_is_removed(api):
    (delivery,) = await api.start_jobs(policy={"keep_completed": 0})
    waiting = asyncio.ensure_future(api.call("WaitJob", job_id=delivery.job_id, wait_ms=10_000))
    await run_until_idle()
    await api.settle(delivery, result=b"42")
    assert (await waiting).job.result == b"42"


@rule("1.13")
async def test_replayed_event_has_the_result_or_says_that_it_is_gone(api):
    large = b"1" * (retention.SMALL_RESULT_BYTES + 1)
    for result in (b"42", b"", large):
        await api.run(result=result, policy={"keep_completed": 0})
    await api.run(result=b"7", policy={"retain_completed_ms": 0})
    assert [event.result for event in await api.events("COMPLETED")][:3] == [b"42", b"", large]
    await api.engine.advance(2 * retention.LARGE_RESULT_MS)
    replayed = [(event.result, event.result_unavailable) for event in await api.events("COMPLETED")]
    assert replayed == [(b"42", False), (b"", False), (b"", True), (b"", True)]


@rule("1.18")
@pytest.mark.parametrize("retain_ms", [-1, 3_600_000])
@pytest.mark.parametrize(("outcome", "state"), [("COMPLETE", "completed"), ("FAIL", "failed")])
@pytest.mark.parametrize("count", [0, 1])
async def test_own_retention_time_overrides_the_count_of_the_queue(
    api, outcome, state, retain_ms, count
):
    await api.call("UpdateQueue", queue="q", config={"defaults": {f"keep_{state}": count}})
    kept = await api.run(outcome, policy={f"retain_{state}_ms": retain_ms})
    others = [await api.run(outcome) for _ in range(3)]
    await api.engine.advance(1_000)
    assert [job.job_id for job in await api.stored()] == [kept, *others[3 - count :]]


@rule("1.18")
async def test_retention_time_of_a_worker_removes_only_the_job_that_has_finished(api):
    settlements = [
        {
            "job_id": job.job_id,
            "lease_token": job.lease_token,
            "outcome": f"SETTLE_OUTCOME_{outcome}",
        }
        for job, outcome in zip(await api.start_jobs(2), ("COMPLETE", "RELEASE"), strict=True)
    ]
    await api.call("SettleJobs", settlements=settlements, retention={"retain_completed_ms": 1_000})
    assert len(await api.stored()) == 2
    await api.engine.advance(60_000)
    assert [job.job_id for job in await api.stored()] == [settlements[1]["job_id"]]
