"""The steps of a durable handler on the job page."""

from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.test_actions import confirm, post


async def settle(site, job, outcome, **fields):
    item = {"job_id": job.job_id, "lease_token": job.lease_token, "outcome": f"SETTLE_OUTCOME_{outcome}", **fields}
    assert not (await site.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=[item]))).errors


async def test_suspended_job_shows_its_steps_and_can_be_signalled_and_restarted(site):
    job_id = await site.add("orders")
    (job,) = await site.claim("orders")
    step = {"job_id": job_id, "lease_token": job.lease_token, "name": "<b>charge", "value": b'"<i>ch-1"'}
    await site.admin.save_steps(worker_api.SaveStepsRequest(steps=[step]))
    await settle(site, job, "SUSPEND", waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "picked-up"}])

    page = await site.http.get(f"/jobs/{job_id}")
    assert all(text in text_of(page) for text in ("waiting for the signal picked-up", "<b>charge", "<i>ch-1"))
    assert "<b>charge" not in page.text
    assert 'value="picked-up"' in (await site.http.post(f"/edit/signal?id={job_id}&signal=picked-up")).text
    invalid = await site.http.post(f"/save/signal?id={job_id}", data={"signal": "picked-up", "value": "{"})
    assert "The value is not valid JSON" in text_of(invalid)
    await site.http.post(f"/save/signal?id={job_id}", data={"signal": "picked-up", "value": '"dhl"'})
    (job,) = await site.claim("orders")
    assert [one.value for one in job.checkpoints if one.kind == types.CHECKPOINT_KIND_SIGNAL] == [b'"dhl"']

    await settle(site, job, "COMPLETE")
    await confirm(site, await post(site, f"/actions/restart-job?id={job_id}"))
    assert not (await site.claim("orders"))[0].checkpoints
