"""Selecting several runs in a list, and retrying them."""

import re

import pytest

from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest, RetryFlowRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest, UpsertSchedulerRequest
from tests.support import graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import confirm, post, submit

JOB = {"queue": "etl"}
NEW_YEAR_2020_MS = 1_577_836_800_000
DAY_MS = 86_400_000


@pytest.fixture
async def runs(site):
    """Provide three daily runs, of which the first failed in `copy`, the second in `load`, and the
    third completed.
    """
    await site.store_template(
        "daily", graphs.root(graphs.step("copy", job=JOB), graphs.step("load", "copy", job=JOB))
    )
    scheduler = {
        "name": "daily",
        "spec": {"schedule": {"cron": "0 0 1 1 *"}, "flow": {"template": "daily"}},
    }
    await site.admin.upsert_scheduler(UpsertSchedulerRequest(scheduler=scheduler))
    flow_ids = []
    for day, errors in enumerate((["Error: down"], ["", "Error: down"], ["", ""])):
        request = TriggerSchedulerRequest(
            name="daily", run_key=str(day), tick_at_ms=NEW_YEAR_2020_MS + day * DAY_MS
        )
        flow_ids.append((await site.admin.trigger_scheduler(request)).flow_id)
        for error in errors:
            await site.work("etl", error=error)
    return flow_ids


def job_inputs(response):
    return sorted(re.findall(r'name="job" value="(\w+)"', response.text))


@pytest.mark.parametrize("path", ["/flows", "/scheduler?name=daily"])
async def test_only_an_administrator_can_select_and_only_failed_runs(site, runs, path):
    assert job_inputs(await site.http.get(path)) == runs[:2]
    await site.sign_in("viewer")
    assert job_inputs(await site.http.get(path)) == []


async def test_plans_are_shown_before_anything_is_retried(site, runs):
    text = text_of(await site.http.post("/retry-runs", data={"job": runs[:2]}))
    assert "Retry 2 runs?" in text
    assert f"{runs[0]} For 2020-01-01 00:00:00 UTC These steps will run: copy, load." in text
    assert f"{runs[1]} For 2020-01-02 00:00:00 UTC These steps will run: load." in text
    assert await site.claim("etl", 5) == []


async def test_bulk_retry_lists_the_plans_and_retries_as_many_jobs_as_it_announced(site, runs):
    prompt = await post(site, "/bulk/job/retry?state=failed")
    text = text_of(prompt)
    assert "Retry 5 jobs?" in text
    assert f"daily {runs[0]} For 2020-01-01 00:00:00 UTC These steps will run: copy, load." in text
    assert f"daily {runs[1]} For 2020-01-02 00:00:00 UTC These steps will run: load." in text
    assert "Retried 5 jobs" in text_of(await confirm(site, prompt))


async def test_bulk_retry_explains_a_run_that_it_will_skip(site):
    root = graphs.root(
        graphs.step("copy", job=JOB),
        graphs.step("mail", "copy", run_if="failed", job={"queue": "mail"}),
    )
    flow_id = (await site.admin.add_flow(AddFlowRequest(root=root))).flow_id
    await site.work("etl", error="Error: down")
    await site.claim("mail")
    prompt = await post(site, "/bulk/job/retry?state=failed")
    assert "No job can be retried" in text_of(prompt)
    assert re.search(rf"{flow_id} (For \S+ \S+ UTC )?Will not be retried:", text_of(prompt))
    assert "confirmed=1" not in prompt.text


async def test_confirmed_runs_are_retried_oldest_first(site, runs):
    response = await site.answer("/retry-runs", {"job": [runs[1], runs[0]]})
    assert "Retried 2 runs" in text_of(response)
    assert [(job.flow_id, job.name) for job in await site.claim("etl", 5)] == [
        (runs[0], "copy"),
        (runs[1], "load"),
    ]


async def test_runs_that_cannot_be_retried_are_explained_and_left_out(site, runs):
    await site.admin.retry_flow(RetryFlowRequest(flow_id=runs[0]))
    response = await site.http.post("/retry-runs", data={"job": [*runs, "0" * 26]})
    assert text_of(response).count("Will not be retried") == 3
    assert job_inputs(response) == [runs[1]]


async def test_second_confirmation_does_not_repeat_a_job_that_has_completed(site):
    job_id = await site.add_failed("mail")
    prompt = await site.http.post("/retry-runs", data={"job": job_id})
    assert "The job will run again." in text_of(prompt)
    await submit(site, prompt)
    await site.work("mail")
    response = await submit(site, prompt)
    assert "Not retried: it is no longer failed or cancelled." in text_of(response)
    assert (await site.job(job_id)).state == types.JOB_STATE_COMPLETED


async def test_viewer_cannot_retry(site, runs):
    await site.sign_in("viewer")
    response = await site.http.post("/retry-runs", data={"job": runs[0]})
    assert "needs the admin scope" in text_of(response)
    assert (await site.job(runs[0])).state == types.JOB_STATE_FAILED


@pytest.mark.parametrize("count", [0, 101])
async def test_selection_must_have_from_1_to_100_runs(site, count):
    response = await site.http.post(
        "/retry-runs", data={"job": [str(number) for number in range(count)]}
    )
    assert response.status_code == 400
