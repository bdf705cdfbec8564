"""The options that "job_controls" adds to retries, drains, obliteration, logs and schedulers."""

import asyncio

import pytest

from anvilmq_broker.domain.state import FinishReason, State
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.gateway.samples import OWNER_MESSAGE, node, spec, upsert


@rule("1.5")
async def test_retry_checks_the_state_and_can_keep_counting_attempts(api):
    completed, failed = await api.run(), await api.run("FAIL", policy={"max_attempts": 1})
    assert (
        await api.rejection("RetryJob", job_id=completed, if_state=State.FAILED)
    ).reason == "JOB_STATE"
    await api.add()
    await api.call("RetryJob", job_id=failed, if_state=State.FAILED, keep_attempts=True, lifo=True)
    (delivery,) = await api.claim()
    assert (delivery.job_id, delivery.attempt) == (failed, 2)
    await api.settle(delivery, "FAIL")
    await api.call("RetryJobs", filter={"queue": "q"}, keep_attempts=True)
    assert (await api.job(failed)).attempt == 2
    assert (
        await api.rejection("RetryJob", job_id=failed, keep_attempts=True, reset_attempts=True)
    ).field == "keep_attempts"


@rule("1.7")
async def test_uncounted_release_does_not_reach_max_starts(api):
    (job_id,) = await api.add(policy={"max_attempts": 1, "max_starts": 1})
    for _ in range(3):
        await api.settle(*await api.claim(), "RELEASE", uncounted=True)
    await api.settle(*await api.claim(), "RELEASE")
    assert (await api.job(job_id)).finish_reason == FinishReason.MAX_STARTS


@rule("1.11")
async def test_drain_can_remove_started_jobs_and_the_parents_in_its_queue(api):
    await api.call("RetryJob", job_id=await api.run("FAIL"))
    assert (await api.call("DrainQueue", queue="q")).removed_count == 0
    await api.call("AddFlow", root=node(node(node(node(), node())), job=spec(queue="other")))
    await api.call("AddFlow", root=node(node(), node(job=spec(queue="other"))))
    drained = await api.call("DrainQueue", queue="q", include_started=True, remove_parents=True)
    assert drained.removed_count == 6
    assert [(job.queue, job.state) for job in await api.stored()] == [
        ("other", State.WAITING),
        ("q", State.WAITING_CHILDREN),
        ("other", State.WAITING),
    ]


async def test_clean_can_list_the_removed_jobs(api):
    _, job_id = await api.run(custom_id="a"), await api.run()
    cleaned = await api.call("CleanQueue", queue="q", states=[State.COMPLETED], include_ids=True)
    assert cleaned.removed_ids == ["a", job_id]


@rule("1.11")
@pytest.mark.parametrize("jobs", [0, 1])
async def test_obliterate_can_remove_schedulers(api, monkeypatch, jobs):
    monkeypatch.setattr("anvilmq_broker.store.handlers.schedulers.queue_removal.MAX_SCHEDULERS", 2)
    for name in "abcde":
        await api.call("UpsertScheduler", upsert({"every_ms": 1_000}, name=name))
    await api.call(
        "UpsertScheduler", upsert({"cron": "@manual"}, name="kept", job=spec(queue="other"))
    )
    if jobs:
        await api.add()
    assert not (
        await api.call("ObliterateQueue", queue="q", confirm="q", remove_schedulers=True)
    ).more
    await api.engine.advance(5_000)
    assert [scheduler.name for scheduler in (await api.call("ListSchedulers")).schedulers] == [
        "kept"
    ]
    assert await api.stored() == []


async def test_rejected_obliterate_keeps_jobs_and_schedulers(api):
    request = {"queue": "q", "confirm": "q", "remove_schedulers": True}
    await api.call("UpsertScheduler", upsert({"cron": "@manual"}, name="plain"))
    await api.start_jobs()
    assert (await api.rejection("ObliterateQueue", **request)).reason == "JOB_ACTIVE"
    await api.call("UpsertScheduler", upsert({"cron": "@manual"}, owner=OWNER_MESSAGE))
    assert (await api.rejection("ObliterateQueue", **request, force=True)).reason == "OWNED_BY_CRD"
    assert (len(await api.stored()), len((await api.call("ListSchedulers")).schedulers)) == (1, 2)


@rule("6.6")
async def test_coalesce_keeps_at_most_one_unstarted_run(api):
    await api.call(
        "UpsertScheduler",
        upsert({"every_ms": 1_000}, concurrency_policy="CONCURRENCY_POLICY_COALESCE"),
    )
    await api.engine.advance(5_000)
    assert len(await api.claim(9)) == 1
    await api.engine.advance(5_000)
    assert [job.state for job in await api.stored()] == [State.ACTIVE, State.WAITING]
    assert (await api.call("GetScheduler", name="nightly")).scheduler.skipped_count == 8


@rule("1.8")
async def test_logs_and_progress_can_be_written_without_a_lease(api):
    target = {"job_id": await api.run("FAIL"), "without_lease": True}
    await api.call("ReportProgress", progress_json="5", **target)
    assert (await api.job(target["job_id"])).progress_json == "5"
    lines = [{"line": text} for text in "abc"]
    assert (await api.call("AppendJobLogs", lines=lines, **target)).line_count == 3
    assert (await api.call("AppendJobLogs", lines=lines, keep_lines=4, **target)).line_count == 4
    assert [
        line.line for line in (await api.call("ListJobLogs", job_id=target["job_id"])).lines
    ] == list("cabc")
    assert (await api.call("AppendJobLogs", keep_lines=0, **target)).line_count == 0
    await api.call("DeleteJob", job_id=target["job_id"])
    assert (await api.rejection("AppendJobLogs", lines=lines, **target)).reason == "JOB_NOT_FOUND"


@rule("1.21")
@pytest.mark.parametrize(
    "options", [{}, {"group_id": "g"}, {"idempotency_key": "k", "policy": {"retain_failed_ms": -1}}]
)
async def test_copied_failure_never_runs_and_has_no_consequences(api, options):
    await api.call(
        "UpdateQueue", queue="q", config={"dead_letter_queue": "dead", "on_group_failure": 2}
    )
    claim = {"worker": {"worker_id": "w"}, "queues": ["q"], "max_jobs": 9, "wait_ms": 1_000}
    waiting = asyncio.ensure_future(api.call("ClaimJobs", **claim))
    await run_until_idle()
    history = {"attempts": 3, "failure": {"message": "timeout", "stack": "at send"}}
    added = await api.call("AddJob", job=spec(history=history, **options))
    following = await api.add(group_id="g")
    assert [delivery.job_id for delivery in (await waiting).deliveries] == following
    job = await api.job(added.job_id)
    assert (added.state, job.state, job.attempt, job.finish_message) == (
        State.FAILED,
        State.FAILED,
        3,
        "timeout",
    )
    assert job.attempts[0].error.stack == "at send"
    assert await api.stored(queue="dead") == []
    # In a group, the job that followed it has started.
    retried = await api.call("RetryJob", job_id=added.job_id, force="group_id" in options)
    assert retried.state == State.WAITING


@rule("1.21")
async def test_copied_failure_without_attempts_counts_as_one(api):
    added = await api.call("AddJob", job=spec(history={"failure": {"message": "timeout"}}))
    assert (added.state, (await api.job(added.job_id)).attempt) == (State.FAILED, 1)
