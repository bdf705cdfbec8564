"""Each page and dialog says only what is so, and each task can be finished."""

import re
from html import unescape

import pytest

from anvilmq import errors
from anvilmq_operations.consent import confirmations
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from anvilmq_proto.v1.queue_service_pb2 import ResumeGroupRequest
from tests.support import graphs
from tests.support.dashboard_site import empty_site, site_with_history, text_of
from tests.support.rules import rule
from tests.support.sample_shop import spec
from tests.unit.dashboard.forms import actions_of, confirm, fields_of, post, submit

DAY_MS = 86_400_000
ETL = {"queue": "etl"}


@pytest.fixture
async def site():
    async with empty_site() as site:
        yield site


async def add_graph(site, *steps):
    return (await site.admin.add_flow(flow_api.AddFlowRequest(root=graphs.root(*steps)))).flow_id


async def retry_from(site, job_id):
    return text_of(await post(site, f"/actions/retry-step?id={job_id}"))


async def test_run_now_names_its_date_and_the_tick_that_is_still_to_come(site):
    await site.schedule("digest", "mail", "0 22 * * *")
    text = text_of(await post(site, "/actions/run-scheduler?id=digest"))
    assert "This starts a run for 2030-12-24 in Europe/Berlin." in text
    assert "at 2030-12-24T22:00:00+01:00, because the schedule will still run it" in text


async def test_second_run_now_names_the_first(site):
    await site.schedule("digest", "mail")
    await site.answer("/actions/run-scheduler?id=digest")
    [job] = await site.claim("mail")
    text = text_of(await post(site, "/actions/run-scheduler?id=digest"))
    assert f"Manual run {job.job_id} of digest already has the date 2030-12-24." in text


@rule("6.18")
async def test_new_ticks_of_a_frequent_schedule_cause_no_second_question(site):
    await site.schedule("sync", "stock", "* * * * *")
    await site.engine.advance(60_000)
    prompt = await post(site, "/actions/run-scheduler?id=sync")
    await site.engine.advance(120_000)
    assert "Started a run of sync" in text_of(await confirm(site, prompt))


async def test_run_again_asks_about_another_day_that_is_done():
    async with site_with_history(25) as site:
        request = scheduler_api.ListTicksRequest(name="billing", page_size=1)
        [tick] = (await site.admin.list_ticks(request)).ticks
        form = await post(site, f"/edit/run?name=billing&flow={tick.run_id}")
        text = text_of(await submit(site, form, at="2030-12-18"))
        assert "The run is for 2030-12-18." in text
        assert "at 2030-12-18T02:00:00+01:00, because it is done." in text
        assert await site.claim("billing") == []


async def test_run_for_now_asks_if_the_date_has_changed_since_the_form_was_opened(site):
    await site.store_template("report", graphs.root(graphs.step("extract", job=ETL)))
    form = await post(site, "/edit/run?name=report")
    assert "Today is 2030-12-24 in UTC." in text_of(form)
    await site.engine.advance(DAY_MS)
    question = await submit(site, form)
    assert "The run is for 2030-12-25." in text_of(question)
    assert await site.claim("etl") == []
    assert (await submit(site, question)).status_code == 303


async def test_repeated_backfill_offers_no_run_that_would_not_start(site):
    await site.schedule("digest", "mail", "0 2 * * *")
    period = {"start": "2030-12-23T00:00", "end": "2030-12-24T00:00"}
    preview = await site.http.post("/save/backfill?name=digest", data=period)
    key = "2030-12-23T01:00:00.000Z/backfill/"
    at_ms = 1_924_218_000_000
    request = scheduler_api.TriggerSchedulerRequest(name="digest", run_key=key, tick_at_ms=at_ms)
    await site.admin.trigger_scheduler(request)
    await site.work("mail", error="Error: down")
    result = text_of(await confirm(site, preview))
    assert "Started 0 of 0 runs. An earlier backfill had started 1 other run." in result
    again = text_of(await site.http.post("/save/backfill?name=digest", data=period))
    assert "There is no run to start." in again
    assert "may repeat" not in again


async def test_scheduled_job_has_the_date_of_its_time_zone(site):
    schedule = {"cron": "0 2 * * *", "time_zone": "Pacific/Auckland"}
    scheduler = {"name": "digest", "spec": {"schedule": schedule, "job": spec("mail")}}
    await site.admin.upsert_scheduler(scheduler_api.UpsertSchedulerRequest(scheduler=scheduler))
    await site.engine.advance(DAY_MS)
    [job] = await site.claim("mail")
    assert "Scheduled for 2030-12-25 02:00" in await site.read(f"/jobs/{job.job_id}")


async def test_retry_from_here_does_not_promise_a_step_that_stays_blocked(site):
    steps = [graphs.step(name, job=ETL) for name in ("left", "right")]
    await add_graph(site, *steps, graphs.step("join", "left", "right", job=ETL))
    await site.work("etl", 2, "Error: down")
    [left] = (await site.admin.list_jobs(job_api.ListJobsRequest(filter={"name": "left"}))).jobs
    text = await retry_from(site, left.job_id)
    assert "These steps will run: left." in text
    assert "are not retried: right. They still block these: join." in text


async def test_cancelled_loop_names_its_started_items_and_the_effect_of_retrying_one(site):
    flow_id = await add_graph(site, graphs.step("resize", for_each=[1, 2, 3], job=ETL))
    started = await site.claim("etl", 2)
    await site.admin.cancel_flow(flow_api.CancelFlowRequest(flow_id=flow_id))
    await site.engine.advance(3_600_000)
    page = await site.read(f"/flows/{flow_id}")
    assert "The cancellation stopped 2 jobs that had started" in page
    text = await retry_from(site, started[0].job_id)
    assert "are not retried: resize.1, resize.2. The run can therefore end as failed." in text


async def test_bulk_retry_names_only_the_halted_groups_whose_jobs_it_retried(site):
    await site.halt_group("pay", "account-1")
    await site.add_failed("mail", "send")
    result = await confirm(site, await post(site, "/bulk/job/retry?state=failed&name=send"))
    assert "Retried 1 job" in text_of(result)
    assert "halted" not in text_of(result)


async def test_retried_job_does_not_blame_its_own_failure_for_its_wait(site):
    job_id = await site.halt_group("pay", "account-1")
    await confirm(site, await post(site, "/bulk/job/retry?state=failed"))
    assert "The job has been retried, but its group is still halted." in await site.read(
        f"/jobs/{job_id}"
    )


async def test_attempts_include_those_before_a_manual_retry(site):
    job_id = await site.add_failed("mail", policy={"max_attempts": 1})
    await post(site, f"/actions/retry-job?id={job_id}")
    await site.work("mail")
    assert "Attempts 2 starts in all, including 1 before" in await site.read(f"/jobs/{job_id}")


async def test_workers_page_speaks_only_of_the_chosen_and_visible_queues(site):
    request = worker_api.ClaimJobsRequest(
        worker={"worker_id": "w1"}, queues=["mail", "payroll"], max_jobs=1
    )
    await site.add("mail")
    await site.admin.claim_jobs(request)
    assert "No worker serves orders" in await site.read("/workers?queue=orders")
    assert "payroll" in await site.read("/workers")
    await site.sign_in("mailer")
    for path in ("/workers", "/workers?queue=mail"):
        text = await site.read(path)
        assert "w1" in text
        assert "payroll" not in text


async def test_first_job_can_be_added_from_any_list(site):
    for path in ("/", "/queues", "/jobs"):
        assert "/edit/new-job" in actions_of(await site.http.get(path))
    form = await post(site, "/edit/new-job")
    assert (await submit(site, form, queue="mail", name="send")).status_code == 303
    assert [job.name for job in await site.claim("mail")] == ["send"]


async def test_each_message_of_an_error_has_its_count_list_and_retry(site):
    for field in ("email", "email", "email address"):
        await site.add_failed(
            "mail", field.replace(" ", "-"), f'Invalid: field "{field}"\nis empty'
        )
    errors_page = await site.http.get("/errors")
    link = re.search(r'href="([^"]+)">Count and retry each message', errors_page.text)[1]
    page = await site.http.get(unescape(link))
    assert 'field "email" is empty email in mail 2' in text_of(page)
    listing = unescape(re.search(r'href="(/jobs\?[^"]*message=[^"]+)"', page.text)[1])
    assert "email-address" not in await site.read(listing)
    await confirm(site, await post(site, actions_of(page)[0]))
    assert [job.name for job in await site.claim("mail", 5)] == ["email", "email"]


async def test_search_for_a_custom_id_shows_every_match_of_the_filter(site):
    await site.add("mail", "confirm", custom_id="1042")
    await site.work("mail")
    failed = await site.add_failed("mail", "refund", data=b'{"order": 1042}')
    text = await site.read("/jobs?search=1042&state=failed")
    assert f"refund {failed}" in text
    assert "confirm in mail has exactly this custom ID, and is completed." in text


async def test_repair_form_selects_the_missed_days():
    async with site_with_history(25) as site:
        for query, count in (("", "4 ticks"), ("&day=2030-12-22", "1 tick")):
            form = await post(site, f"/edit/repair?name=billing{query}")
            assert fields_of(form)["missed"] == ["1"]
            assert f"Repair {count} of billing?" in text_of(await submit(site, form))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ('{\n  "a": 1\n  "b": 2}', "at line 3, column 3."),
        (" ", "it is empty, so enter a value such as {} or null."),
        ("OPS-1", 'text needs double quotes, as in "OPS-1".'),
    ],
)
async def test_invalid_json_is_explained(site, data, message):
    form = await post(site, "/edit/new-job?queue=mail")
    assert message in text_of(await submit(site, form, name="send", data=data))


async def test_finish_time_does_not_carry_over_to_an_unfinished_state(site):
    page = unescape((await site.http.get("/jobs?state=failed&after=2030-01-01T00:00")).text)
    assert 'href="/jobs?state=waiting"' in page
    assert 'href="/jobs?state=completed&after=2030' in page


async def test_long_search_keeps_the_filters(site):
    response = await site.http.get(f"/jobs?search={'x' * 300}")
    assert response.status_code == 400
    assert f'name="search" value="{"x" * 300}"' in response.text
    assert "255" in text_of(response)


async def test_error_page_has_a_button_to_sign_out(site):
    assert 'action="/logout"' in (await site.http.get("/jobs/missing")).text


async def test_bulk_action_says_if_its_jobs_are_too_many_to_list(site, monkeypatch):
    monkeypatch.setattr(confirmations, "MAX_LISTED_JOBS", 2)
    await site.add("mail", count=3)
    await site.add("mail", "due-later", delay_ms=1_000)
    prompt = await post(site, "/bulk/job/delete?state=waiting")
    assert "These jobs could not be listed" in text_of(prompt)
    await site.engine.advance(2_000)
    await site.add("mail", "added-later")
    await confirm(site, prompt)
    assert {job.name for job in await site.claim("mail", 9)} == {"due-later", "added-later"}


@rule("6.18")
async def test_broker_refuses_requests_that_have_changed_since_their_confirmation(site):
    await site.schedule("digest", "mail", "0 2 * * *")
    await site.engine.advance(DAY_MS)
    [tick] = (await site.admin.list_ticks(scheduler_api.ListTicksRequest(name="digest"))).ticks
    await site.work("mail", error="Error: down")
    await site.halt_group("pay", "account-1")
    nothing = types.Confirmation()
    backfill = scheduler_api.TriggerSchedulerRequest(
        name="digest", tick_at_ms=tick.at_ms, confirmed=nothing
    )
    await site.admin.trigger_scheduler(backfill)
    with pytest.raises(errors.RevisionMismatch, match="it is still in progress"):
        await site.admin.trigger_scheduler(backfill)
    with pytest.raises(errors.RevisionMismatch, match="it is still in progress"):
        await site.admin.retry_job(job_api.RetryJobRequest(job_id=tick.run_id, confirmed=nothing))
    with pytest.raises(errors.RevisionMismatch, match="another job has halted"):
        await site.admin.resume_group(
            ResumeGroupRequest(queue="pay", group_id="account-1", confirmed={"paused": True})
        )
    assert len(await site.claim("mail", 5)) == 1
    assert await site.claim("pay") == []


@pytest.mark.parametrize("is_bulk", [False, True])
async def test_resuming_does_not_skip_a_retried_job_that_has_failed_again(site, is_bulk):
    job_id = await site.halt_group("pay", "account-1")
    await site.admin.retry_job(job_api.RetryJobRequest(job_id=job_id))
    page = (
        await post(site, "/bulk/group/resume?queue=pay")
        if is_bulk
        else await site.http.get("/groups")
    )
    await site.admin.resume_group(ResumeGroupRequest(queue="pay", group_id="account-1"))
    await site.work("pay", error="Error: down")
    text = text_of(await post(site, actions_of(page)[-1]))
    assert ("has halted again" if is_bulk else f"without job {job_id}") in text
    assert await site.claim("pay") == []


async def test_retry_of_a_scheduled_run_names_its_date():
    async with site_with_history(25) as site:
        request = scheduler_api.ListTicksRequest(name="close-books", page_size=1)
        [tick] = (await site.admin.list_ticks(request)).ticks
        text = text_of(await post(site, f"/actions/retry-flow?id={tick.run_id}"))
        assert "The run is for 2030-12-01 06:00:00 Europe/Berlin." in text


async def test_error_that_a_flow_inherits_is_not_another_message(site):
    await add_graph(site, graphs.step("load", job=ETL))
    await site.work("etl", error="Error: down")
    assert "different messages" not in await site.read("/errors")
