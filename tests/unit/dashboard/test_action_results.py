"""Each action reports what the broker did, and applies only to the target that the user saw."""

from html import unescape

import pytest

from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import types_pb2 as types
from tests.support import graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import actions_of, confirm, post, settle, submit


async def add_chain(site):
    job = {"queue": "etl"}
    steps = graphs.root(
        graphs.step("prepare", job=job),
        graphs.step("crunch", "prepare", job=job),
        graphs.step("finish", "crunch", job=job),
        name="chain",
    )
    await site.store_template("chain", steps)
    return await site.run_template("chain")


async def test_cancelling_jobs_that_finished_meanwhile_says_so(site):
    await site.add("mail", count=2)
    jobs = await site.claim("mail", 2)
    dialog = await site.http.post("/selection/cancel", data={"job": [job.job_id for job in jobs]})
    for job in jobs:
        await settle(site, job, "COMPLETE")
    answer = text_of(await submit(site, dialog))
    assert "No job was cancelled. Skipped 2 jobs." in answer
    assert "had already finished, and is completed." in answer


@pytest.mark.parametrize("route", ["single", "selection", "filter"])
async def test_running_job_is_reported_as_asked_to_stop(site, route):
    job_id = await site.add("mail")
    await site.claim("mail")
    paths = {
        "single": f"/actions/cancel-job?id={job_id}",
        "selection": "/selection/cancel",
        "filter": "/bulk/job/cancel?state=active",
    }
    dialog = await site.http.post(paths[route], data={"job": job_id})
    answer = text_of(await submit(site, dialog))
    assert "Asked 1 job to stop" in answer
    assert "Cancelled" not in answer
    assert (await site.job(job_id)).state == types.JOB_STATE_ACTIVE


async def test_deletion_is_refused_if_someone_has_retried_the_job(site):
    job_id = await site.add_failed("mail")
    single = await post(site, f"/actions/delete-job?id={job_id}")
    selected = await site.http.post("/selection/delete", data={"job": job_id})
    await site.admin.retry_job(job_api.RetryJobRequest(job_id=job_id))
    assert (await submit(site, single)).status_code == 409
    assert "No job was deleted." in text_of(await submit(site, selected))
    assert (await site.job(job_id)).state == types.JOB_STATE_WAITING


async def test_stale_resume_button_does_not_skip_a_later_failure(site):
    first = await site.halt_group("pay", "account-1")
    await site.admin.retry_job(job_api.RetryJobRequest(job_id=first))
    page = await site.http.get("/groups?queue=pay")
    [resume] = [url for url in actions_of(page) if "resume-group" in url]
    await post(site, resume)
    await site.work("pay")
    await site.work("pay", error="CardDeclined: expired")
    assert (await site.http.post(resume)).status_code == 409
    assert await site.claim("pay") == []


@pytest.mark.parametrize("path", ["/actions/retry-job?id={}", "/selection/retry"])
async def test_retry_of_the_job_that_halted_a_group_runs_it(site, path):
    job_id = await site.halt_group("pay", "account-1")
    await site.http.post(path.format(job_id), data={"job": job_id})
    assert [job.job_id for job in await site.claim("pay", 3)] == [job_id]


async def test_retry_leaves_a_paused_group_paused_and_says_so(site):
    job_id = await site.halt_group("pay", "account-1")
    await site.admin.pause_group(queue_api.PauseGroupRequest(queue="pay", group_id="account-1"))
    answer = await post(site, f"/actions/retry-job?id={job_id}")
    assert "the job waits until you resume its group, account-1." in text_of(answer)
    assert await site.claim("pay") == []


async def test_retry_by_filter_names_the_groups_that_are_still_halted(site):
    await site.halt_group("pay", "account-1")
    answer = await confirm(site, await post(site, "/bulk/job/retry?state=failed"))
    assert "wait until you resume these halted groups of pay : account-1." in text_of(answer)


async def test_cancelled_run_offers_a_retry_only_where_it_would_run(site):
    flow_id = await add_chain(site)
    await site.work("etl")
    [crunch] = await site.claim("etl")
    dialog = await post(site, f"/actions/cancel-flow?id={flow_id}")
    assert f"2 unfinished steps of chain ({flow_id}) will be cancelled." in text_of(dialog)
    assert "Asked the flow to stop." in text_of(await confirm(site, dialog))
    await settle(site, crunch, "COMPLETE")

    page = await site.http.get(f"/flows/{flow_id}")
    assert text_of(page).count("its work may be partly or wholly done") == 1
    steps = [url.partition("id=")[2] for url in actions_of(page) if "retry-step" in url]
    assert [(await site.job(job_id)).name for job_id in steps] == ["prepare", "crunch"]
    assert "The flow had already finished." in text_of(await confirm(site, dialog))


async def test_run_page_says_why_the_run_waits(site):
    page = await site.read(f"/flows/{await add_chain(site)}")
    assert "prepare is waiting. No worker is connected to etl" in page


async def test_run_now_names_the_local_date_and_links_to_the_run(site):
    await site.schedule("digest", "mail")
    answer = await site.answer("/actions/run-scheduler?id=digest")
    [job] = await site.claim("mail")
    assert f'<a href="/jobs/{job.job_id}">Open the run</a>' in unescape(answer.text)
    assert "in Europe/Berlin." in text_of(answer)


async def test_nothing_is_offered_that_a_running_step_would_prevent(site):
    flow_id = await add_chain(site)
    await site.work("etl")
    [retry] = [url for url in actions_of(await site.http.get(f"/flows/{flow_id}")) if "step" in url]
    await site.claim("etl")
    urls = actions_of(await site.http.get(f"/flows/{flow_id}"))
    assert urls == [f"/actions/cancel-flow?id={flow_id}"]
    stale = await site.http.post(retry)
    assert stale.status_code == 409
    assert actions_of(stale) == []


async def test_no_retry_is_offered_after_a_step_that_is_still_stopping(site):
    flow_id = await add_chain(site)
    await site.work("etl")
    await site.claim("etl")
    await confirm(site, await post(site, f"/actions/cancel-flow?id={flow_id}"))
    page = await site.http.get(f"/flows/{flow_id}")
    assert [url for url in actions_of(page) if "retry" in url] == []


async def test_cancellation_says_that_running_steps_may_outlast_the_flow(site):
    flow_id = await add_chain(site)
    await site.claim("etl")
    response = await confirm(site, await post(site, f"/actions/cancel-flow?id={flow_id}"))
    assert (await site.job(flow_id)).state == types.JOB_STATE_CANCELLED
    assert "Its running steps continue until their handlers have ended." in text_of(response)


async def test_progress_of_a_graph_does_not_count_its_root(site):
    await add_chain(site)
    await site.work("etl")
    assert "1 of 3 finished" in await site.read("/flows")
    await site.work("etl", error="Refused: the bank is down")
    assert "3 of 3 finished, 1 failed" in await site.read("/flows")
