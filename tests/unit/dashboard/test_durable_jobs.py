"""The steps of a durable handler on the job page."""

import re
from html import unescape

import pytest

from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest
from anvilmq_proto.v1.queue_service_pb2 import UpdateQueueRequest
from anvilmq_proto.v1.system_service_pb2 import ResumeBrokerRequest
from tests.support import restores
from tests.support.clock import FakeClock
from tests.support.dashboard_site import running_site, text_of
from tests.support.durable import COMPENSATED_STEPS
from tests.support.rng import SeededRandom
from tests.unit.dashboard.forms import confirm, post, settle


async def test_suspended_job_shows_its_steps_and_can_be_signalled_and_restarted(site):
    job_id = await site.add("orders")
    (job,) = await site.claim("orders")
    step = {
        "job_id": job_id,
        "lease_token": job.lease_token,
        "name": "<b>charge",
        "value": b'"<i>ch-1"',
    }
    await site.admin.save_steps(worker_api.SaveStepsRequest(steps=[step]))
    await settle(
        site, job, "SUSPEND", waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "picked-up"}]
    )

    page = await site.http.get(f"/jobs/{job_id}")
    assert all(
        text in text_of(page)
        for text in ("waiting for the signal picked-up", "<b>charge", "<i>ch-1")
    )
    assert "<b>charge" not in page.text
    assert (
        'value="picked-up"'
        in (await site.http.post(f"/edit/signal?id={job_id}&signal=picked-up")).text
    )
    invalid = await site.http.post(
        f"/save/signal?id={job_id}", data={"signal": "picked-up", "value": "{"}
    )
    assert "The value is not valid JSON" in text_of(invalid)
    await site.http.post(
        f"/save/signal?id={job_id}", data={"signal": "picked-up", "value": '"dhl"'}
    )
    (job,) = await site.claim("orders")
    assert [one.value for one in job.checkpoints if one.kind == types.CHECKPOINT_KIND_SIGNAL] == [
        b'"dhl"'
    ]

    await settle(site, job, "COMPLETE")
    await confirm(site, await post(site, f"/actions/restart-job?id={job_id}"))
    assert not (await site.claim("orders"))[0].checkpoints


async def test_timeline_marks_the_failed_step_and_offers_a_message_instead_of_promotion(site):
    job_id = await site.add("orders")
    (job,) = await site.claim("orders")
    failure = worker_api.StepResult(
        job_id=job_id,
        lease_token=job.lease_token,
        kind=types.CHECKPOINT_KIND_STEP_FAILURE,
        status=types.CHECKPOINT_STATUS_FAILED,
        name="charge",
        tries=1,
        duration_ms=250,
        error={"type": "Declined", "message": "<b>no funds"},
    )
    await site.admin.save_steps(worker_api.SaveStepsRequest(steps=[failure]))
    await settle(
        site,
        job,
        "SUSPEND",
        waits=[{"kind": "CHECKPOINT_KIND_MESSAGE_WAIT", "name": "w", "signals": ["card"]}],
    )

    page = await site.http.get(f"/jobs/{job_id}")
    text = text_of(page)
    assert all(
        part in text
        for part in ("charge step, try 1 Failed 250", "Declined: <b>no funds", "Send message")
    )
    assert not any(part in text for part in ("Promote", "Attempt 1", "Send signal"))
    assert "<b>no funds" not in page.text
    assert (
        'name="message_id"' in (await site.http.post(f"/edit/message?id={job_id}&signal=card")).text
    )
    for _ in range(2):
        await site.http.post(
            f"/save/message?id={job_id}", data={"signal": "card", "value": "4", "message_id": "m"}
        )
    (job,) = await site.claim("orders")
    assert [one.value for one in job.checkpoints if one.kind == types.CHECKPOINT_KIND_MESSAGE] == [
        b"4"
    ]


async def test_held_job_shows_its_reason(site):
    job_id = await site.add("orders")
    await settle(
        site, *await site.claim("orders"), "RELEASE", hold=True, reason="the code lacks a patch"
    )
    assert "Held the code lacks a patch" in await site.read(f"/jobs/{job_id}")
    assert "orders has a held job" in await site.read("/")


async def test_held_job_can_be_continued_after_a_warning(site):
    job_id = await site.add("orders")
    (job,) = await site.claim("orders")
    step = {"job_id": job_id, "lease_token": job.lease_token, "name": "charge"}
    await site.admin.save_steps(worker_api.SaveStepsRequest(steps=[step]))
    action = f"/actions/continue-job?id={job_id}"
    assert action not in (await site.http.get(f"/jobs/{job_id}")).text
    await settle(site, job, "RELEASE", hold=True, reason="this run has not reached 'charge'")
    assert action in (await site.http.get(f"/jobs/{job_id}")).text

    prompt = await post(site, action)
    assert "A step that has been renamed will run again" in text_of(prompt)
    await confirm(site, prompt)
    (job,) = await site.claim("orders")
    assert job.checkpoints[0].abandoned


@pytest.mark.parametrize(
    ("verb", "query"),
    [("retry", "queue=orders&state=failed"), ("redrive", "queue=dead&state=waiting")],
)
async def test_bulk_action_skips_and_names_a_compensated_job_and_offers_to_include_it(
    site, verb, query
):
    await site.admin.update_queue(
        UpdateQueueRequest(queue="orders", config={"dead_letter_queue": "dead"})
    )
    await site.add("orders", count=2)
    compensated, plain = await site.claim("orders", 2)
    lease = {"job_id": compensated.job_id, "lease_token": compensated.lease_token}
    await site.admin.save_steps(
        worker_api.SaveStepsRequest(steps=[lease | step for step in COMPENSATED_STEPS])
    )
    await settle(site, compensated, "FAIL", non_retryable=True, discarded_failures=["charge"])
    await settle(site, plain, "FAIL", non_retryable=True)
    prompt = await post(site, f"/bulk/job/{verb}?{query}")
    assert all(
        text in text_of(prompt)
        for text in (f"{verb.title()} 1 job?", "This skips 1 job", compensated.job_id)
    )
    assert compensated.job_id in text_of(await confirm(site, prompt))
    assert (await site.queue("orders")).counts == types.JobCounts(waiting=1, failed=1)
    override = unescape(re.findall(r'action="([^"]+)" data-action', prompt.text)[-1])
    assert f"/{verb}?{query}" in override
    await confirm(site, await post(site, override))
    assert (await site.queue("orders")).counts == types.JobCounts(waiting=2)


async def test_bulk_retry_counts_old_failures_and_offers_to_include_them():
    clock = FakeClock()
    engine = InprocEngine(MemoryStore(rng=SeededRandom()), clock, held=True)
    async with running_site(engine=engine, clock=clock) as site:
        await site.add("orders")
        await settle(site, *await site.claim("orders", 1), "FAIL", non_retryable=True)
        await engine.advance(8 * 86_400_000)
        await site.sign_in()
        prompt = await post(site, "/bulk/job/retry?queue=orders&state=failed")
        assert "The skipped jobs include 1 old failure." in text_of(prompt)
        override = unescape(re.findall(r'action="([^"]+)" data-action', prompt.text)[-1])
        await confirm(site, await post(site, override))
        assert (await site.queue("orders")).counts == types.JobCounts(waiting=1)


async def test_bulk_retry_counts_overtaken_jobs_and_offers_to_include_them():
    async with running_site() as site:
        for outcome in ("FAIL", "COMPLETE"):
            await site.add("orders", group_id="account")
            await settle(site, *await site.claim("orders", 1), outcome, non_retryable=True)
        await site.sign_in()
        prompt = await post(site, "/bulk/job/retry?queue=orders&state=failed")
        assert "1 job in whose group a later job may have run." in text_of(prompt)
        override = unescape(re.findall(r'action="([^"]+)" data-action', prompt.text)[-1])
        await confirm(site, await post(site, override))
        assert (await site.queue("orders")).counts == types.JobCounts(waiting=1, completed=1)


async def test_restores_hold_is_shown_until_the_broker_resumes(monkeypatch):
    restores.start_on_hold(monkeypatch)
    async with running_site() as site:
        await site.sign_in()
        job_id = await site.add("orders")
        assert "anvilmq admin resume" in await site.read("/")
        assert (await site.read(f"/jobs/{job_id}")).count("on hold after a restore") == 2
        await site.admin.resume_broker(ResumeBrokerRequest())
        assert "on hold" not in await site.read(f"/jobs/{job_id}")


@pytest.mark.parametrize("subject", ["job", "step", "flow"])
async def test_each_retry_names_the_steps_that_ran_after_the_failure(site, subject):
    steps = [{"name": "order", "job": {"queue": "orders", "name": "order"}}]
    flow_id = (await site.admin.add_flow(AddFlowRequest(root={"graph": {"steps": steps}}))).flow_id
    (job,) = await site.claim("orders")
    lease = {"job_id": job.job_id, "lease_token": job.lease_token}
    await site.admin.save_steps(
        worker_api.SaveStepsRequest(steps=[lease | step for step in COMPENSATED_STEPS])
    )
    await settle(site, job, "FAIL", non_retryable=True, discarded_failures=["charge"])
    target = flow_id if subject == "flow" else job.job_id
    done = await site.answer(f"/actions/retry-{subject}?id={target}")
    assert "are not undone: release." in text_of(done)
