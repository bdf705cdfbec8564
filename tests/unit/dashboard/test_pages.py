"""The content of the pages."""

import asyncio
import re
from html import unescape

import pytest

from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support.dashboard_site import text_of
from tests.support.sample_shop import spec


async def test_empty_broker_has_an_explanation_on_every_page(site):
    assert "No queues yet" in await site.read("/")
    for subject in ("queues", "jobs", "flows", "schedulers", "groups", "workers"):
        assert f"No {subject}" in await site.read(f"/{subject}")


async def test_overview_explains_each_problem(site):
    await site.add("healthy", count=2)
    await site.work("healthy", 2)
    assert "No queue or scheduler needs attention" in await site.read("/")
    await site.add("thumbnails", count=3)
    await site.halt_group("billing", "customer")
    await site.schedule("digest", "mail")
    await site.answer("/actions/run-scheduler?id=digest")
    await site.work("mail", error="Timeout: no response")
    await site.answer("/actions/pause-queue?id=mail")
    text = await site.read("/")
    assert "thumbnails has no worker 3 jobs waiting" in text
    assert "billing has 1 halted group customer stopped after CardDeclined" in text
    assert "Scheduler digest is failing The last run failed. Timeout" in text
    assert "mail has 1 failed job Timeout: no response" in text
    assert "Paused in the dashboard by admin" in text
    assert "Throughput 2 completed" in text
    assert "Failed attempts 2 and 2 failed jobs" in text


async def test_job_page_explains_the_wait(site):
    blocker = await site.halt_group("billing", "customer")
    for job_id, reason in {
        await site.add("mail"): "No worker is connected",
        await site.add("mail", delay_ms=7_300_000): "not due yet. The wait ends in 2h",
        await site.add(
            "billing", group_id="customer"
        ): f"job {blocker} failed. charge : CardDeclined",
    }.items():
        assert reason in await site.read(f"/jobs/{job_id}")


@pytest.mark.parametrize("order", ["newest", "oldest"])
async def test_paging_lists_each_match_once_in_order(site, order):
    jobs = [spec("abacada"[n % 7], labels={"even": str(n % 2 == 0)}) for n in range(230)]
    expected = (await site.admin.add_job_bulk(job_api.AddJobBulkRequest(jobs=jobs))).job_ids[::2]
    listed, links = [], [f"/jobs?state=waiting&label=even=True&order={order}"]
    while links:
        html = (await site.http.get(unescape(links[0]))).text
        listed += re.findall(r'<tr id="job-(\w+)"', html)
        links = re.findall(r'rel="next" href="([^"]+)"', html)
    assert listed == sorted(expected, reverse=order == "newest")


async def test_backlog_does_not_hide_an_old_job(site):
    job_id = await site.add_failed("mail")
    await site.add("mail", count=1_100)
    assert job_id in await site.read("/jobs?state=failed")
    assert (await site.http.get(f"/jobs?search={job_id}")).headers["location"] == f"/jobs/{job_id}"
    assert "Searched up to 1,000 jobs" in await site.read("/jobs?search=missing")


async def test_halted_filter_omits_other_blocked_groups(site):
    await site.halt_group("billing", "customer-1")
    await site.add("billing", group_id="customer-2", delay_ms=3_600_000)
    for status, groups in {
        "halted": ["customer-1"],
        "blocked": ["customer-1", "customer-2"],
    }.items():
        assert re.findall(r"customer-\d", await site.read(f"/groups?status={status}")) == groups


async def test_scheduler_lists_scheduled_and_manual_runs(site):
    definition = {"schedule": {"every_ms": 100, "limit": 2}, "job": spec("mail")}
    await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "digest", "spec": definition})
    )
    for _ in range(2):
        await site.admin.claim_jobs(
            worker_api.ClaimJobsRequest(
                worker={"worker_id": "w"}, queues=["mail"], max_jobs=1, wait_ms=30_000
            )
        )
    for _ in range(2):
        await site.answer("/actions/run-scheduler?id=digest")
    text = await site.read("/scheduler?name=digest")
    assert re.findall("Waiting|Active", text) == ["Waiting", "Waiting", "Active", "Active"]
    assert "No runs are scheduled" in text


async def test_scheduler_pages_show_a_calendar(site):
    schedule = {
        "cron": "0 18 L * *",
        "extra_crons": ["0 9 15 * *"],
        "business_day": -1,
        "exclude_dates": ["12-24", "2040-03-26"],
    }
    definition = {"schedule": schedule, "job": spec("mail")}
    await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "payroll", "spec": definition})
    )
    for path in ("/schedulers", "/scheduler?name=payroll"):
        text = await site.read(path)
        assert "0 18 L * *; 0 9 15 * *" in text
        assert "the listed dates up to 26 March 2040" in text
    assert "12-24, 2040-03-26" in text


@pytest.mark.parametrize(("branches", "leaves"), [(2, 2), (1, 200), (100, 2)])
async def test_graph_draws_each_job_once_and_marks_the_failed_path(site, branches, leaves):
    html = (await site.http.get(f"/flows/{await site.add_failed_flow(branches, leaves)}")).text
    drawn = re.findall(
        r'href="/jobs/(\w+)"', html.partition('class="graph"')[2].partition('id="timeline"')[0]
    )
    assert len(drawn) == len(set(drawn)) == 1 + branches * (1 + leaves)
    path = re.findall(r'id="node-(\w+)" class="failed-path"', html)
    assert [(await site.job(job_id)).state for job_id in path] == [types.JOB_STATE_FAILED] * 3


async def test_payloads_are_previewed_and_downloaded_unchanged(site):
    for data, preview in {
        b'{"id":123456789012345678901234567890}': '"id": 123456789012345678901234567890',
        b"\xff\x00\x01": "ff 00 01",
        b"[" * 5_000 + b"]" * 5_000: "[[]]",
        b"<b>" * 100_000: "Only the beginning is shown",
    }.items():
        job_id = await site.add("mail", data=data, content_type="text/html")
        assert preview in await site.read(f"/jobs/{job_id}")
        download = await site.http.get(f"/jobs/{job_id}/payload")
        assert (download.content, download.headers["content-type"]) == (
            data,
            "application/octet-stream",
        )


async def test_invalid_urls_get_a_clear_error(site):
    for path, status, message in (
        ("/jobs?state=broken", 400, "state must be one of waiting"),
        ("/jobs?label=region", 400, "key=value"),
        ("/jobs?page=stale", 400, "Go to the first page"),
        ("/jobs?queue=%00%ff", 400, "Invalid request"),
        ("/?range=1y", 400, "range must be one of 15m"),
        ("/jobs/unknown", 404, "Not found"),
        ("/scheduler?name=missing", 404, "missing"),
        ("/unknown", 404, "Not found"),
    ):
        response = await site.http.get(path)
        assert response.status_code == status, path
        assert message in text_of(response)


async def test_due_jobs_are_counted_as_waiting(site):
    await site.add("mail", delay_ms=3_600_000)
    await site.add("mail", delay_ms=1)
    await site.add("mail", count=2, delay_ms=1, group_id="customer")
    await asyncio.sleep(0.01)
    for path, counts in {
        "/": "mail has no worker 3 jobs waiting",
        "/jobs": "Waiting 3 Delayed 1",
        "/queues": "No worker 3 0 1",
        "/queue?name=mail": "Waiting 3 Active 0 Delayed 1",
    }.items():
        assert counts in await site.read(path)
    assert "3 waiting jobs" in text_of(await site.http.post("/actions/pause-queue?id=mail"))
    assert (await site.queue("mail")).counts.delayed == 4


async def test_group_that_waits_for_a_retry_offers_to_promote_the_job(site):
    policy = {"backoff": {"kind": types.BACKOFF_KIND_FIXED, "delay_ms": 300_000}}
    job_id = await site.add("billing", "charge", group_id="customer", policy=policy)
    (job,) = await site.claim("billing")
    failure = {"outcome": worker_api.SETTLE_OUTCOME_FAIL, "error": {"message": "declined"}}
    settlement = worker_api.Settlement(job_id=job_id, lease_token=job.lease_token, **failure)
    await site.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=[settlement]))
    response = await site.http.get("/groups")
    assert f"charge {job_id} Attempt 1 did not complete. Due in" in text_of(response)
    await site.http.post(re.search(r"/actions/promote-job\?id=\w+", response.text)[0])
    assert (await site.job(job_id)).state == types.JOB_STATE_WAITING
    assert "Promote" not in await site.read("/groups")


async def test_job_list_explains_an_outcome_that_has_no_message(site):
    await site.admin.cancel_job(job_api.CancelJobRequest(job_id=await site.add("mail")))
    assert "Cancel requested" in await site.read("/jobs")


async def test_colour_codes_are_hidden_on_pages_and_kept_in_downloads(site):
    job_id = await site.add_failed("mail", error="Error: \x1b[1;31m<b>declined\x1b[0m")
    for path in ("/", "/jobs", f"/jobs/{job_id}"):
        text = await site.read(path)
        assert "Error: <b>declined" in text
        assert "\x1b" not in text
    assert "\x1b[1;31m" in (await site.http.get(f"/jobs/{job_id}/log")).text


async def test_flow_list_shows_the_original_error(site):
    await site.add_failed_flow(1, 2)
    assert "A child job failed: ValueError: row 17 has no price" in await site.read("/flows")


async def test_group_reports_a_problem_with_its_queue(site):
    await site.add("billing", group_id="customer")
    assert "No worker is connected to billing" in await site.read("/groups")
    await site.answer("/actions/pause-queue?id=billing")
    assert "The queue billing is paused" in await site.read("/groups")


async def test_busy_polling_worker_is_shown_as_active(site):
    await site.add("mail")
    await site.claim("mail")
    assert "Active polling mail 1" in await site.read("/workers")
