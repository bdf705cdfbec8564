"""A scheduler's calendar, ticks and repair, after the weekend that `schedule_year` describes."""

import re
from datetime import date
from html import unescape

import pytest

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.queues import retention
from anvilmq_dashboard.presentation import remedies, ticks
from anvilmq_dashboard.presentation.tick_calendar import Calendar
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest, ListJobsRequest
from anvilmq_proto.v1.queue_service_pb2 import UpdateQueueRequest
from tests.support import schedule_year
from tests.support.dashboard_site import running_site, site_with_history, text_of
from tests.support.sample_shop import spec
from tests.unit.dashboard.forms import confirm, post, settle

PAGE = "/scheduler?name=billing"


@pytest.fixture
async def site():
    async with site_with_history(25) as site:
        yield site


async def cells(site, path):
    html = (await site.http.get(path)).text
    return {
        day: outcome
        for outcome, day in re.findall(r'<a class="(\w+)" href="[^"]*" data-day="([^"]+)"', html)
    }


async def plan(site, **fields):
    return await site.http.post(
        "/plan/repair?name=billing", data={"start": "2030-12-20T00:00", **fields}
    )


def start_url(plan):
    return unescape(re.search(r'action="(/save/repair[^"]+)"', plan.text)[1])


async def repair(site, **fields):
    response = await post(site, start_url(await plan(site, **fields)))
    await site.engine.advance(1)
    return response


async def work(site, steps, error=""):
    for _ in range(steps):
        await site.work("billing", error=error)
        await site.engine.advance(3_000)


async def test_calendar_has_each_days_outcome(site):
    days = await cells(site, PAGE)
    assert len(days) == 25
    assert {day: outcome for day, outcome in days.items() if outcome != "completed"} == {
        "2030-12-20": "failed",
        "2030-12-21": "failed",
        "2030-12-22": "missed",
        "2030-12-23": "failed",
    }


async def test_heading_shows_failures_that_a_success_has_followed(site):
    assert "Since 23 November: 3 failed 1 missed 21 completed" in await site.read(PAGE)


async def test_day_shows_its_step_and_error_as_text_and_links_to_its_run(site):
    response = await site.http.get(f"{PAGE}&day=2030-12-23")
    [row] = re.findall(r'<tr id="tick-.*?</tr>', response.text, re.DOTALL)
    assert "Step <b>publish</b>: HTTPError: 503 from &lt;ledger&gt;" in row
    assert "503 from <ledger>" in await site.read(re.search(r'href="(/flows/\w+)"', row)[1])


async def test_day_outlives_its_run(site):
    text = await site.read(f"{PAGE}&day=2030-12-05")
    assert re.search(r"2030-12-05 02:00 Completed By a backfill \d+m \d+s Not available", text)


async def test_ticks_can_be_narrowed_to_those_that_are_not_done(site):
    assert (await site.http.get(f"{PAGE}&ticks=not_done")).text.count('<tr id="tick-') == 4


@pytest.mark.parametrize(
    "query", ["day=monday", "day=9999-12-31", "day=0001-01-01", "ticks=some", "page=x"]
)
async def test_invalid_query_is_rejected(site, query):
    assert (await site.http.get(f"{PAGE}&{query}")).status_code == 400


async def test_list_shows_the_latest_outcomes(site):
    html = (await site.http.get("/schedulers?prefix=billing")).text
    strip = re.findall(r'<a class="(\w+)" href="/scheduler\?name=billing&amp;day', html)
    assert strip[-6:] == ["completed", "failed", "failed", "missed", "failed", "completed"]


async def test_form_starts_at_the_first_recent_problem(site):
    assert (
        'name="start" value="2030-12-20T00:00"'
        in (await site.http.post("/edit/repair?name=billing")).text
    )


async def test_plan_lists_each_action_and_starts_nothing(site):
    text = text_of(await plan(site))
    assert "Repair 3 ticks of billing?" in text
    assert (
        "2030-12-21 02:00 Failed Retry load, publish 2030-12-23 02:00 Failed Retry publish" in text
    )
    assert "2030-12-22 02:00 Missed Click “Include missed” to run it." in text
    assert "cannot include" not in text
    assert await site.claim("billing") == []


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"start": "soon"}, "From: enter a time such as"),
        ({"start": "2031-01-01T00:00"}, "From: must be in the past"),
        ({"end": "2030-12-19T00:00"}, "Until: is exclusive and must be later than 2030-12-20"),
    ],
)
async def test_invalid_range_names_its_field(site, fields, problem):
    assert problem in text_of(await plan(site, **fields))


async def test_repair_shows_its_progress_and_completes_every_day(site):
    assert "Repairing 4 ticks of billing." in text_of(await repair(site, missed="1"))
    await work(site, 2)
    assert "Repair running 1 of 4 ticks completed. Now running 2030-12-21 02:00" in await site.read(
        PAGE
    )
    await work(site, 6)
    assert set((await cells(site, PAGE)).values()) == {"completed"}


async def test_confirming_twice_starts_one_repair(site):
    url = start_url(await plan(site))
    await post(site, url)
    await site.engine.advance(1_000)
    assert "already running" in text_of(await post(site, url))


async def test_repair_says_what_it_waits_for(site):
    await site.answer("/actions/run-scheduler?id=billing")
    await repair(site)
    assert "It is waiting for an unfinished run" in await site.read(PAGE)


async def test_stopped_repair_is_reported_until_it_is_dismissed(site):
    await repair(site)
    await work(site, 1, "Error: still down")
    assert "2030-12-20 02:00 did not complete: its run failed." in await site.read(PAGE)
    assert "Scheduler billing has a repair that stopped" in await site.read("/")
    await post(site, "/actions/dismiss-repair?id=billing")
    assert "has stopped" not in await site.read("/")


async def test_dismissing_does_not_cancel_a_running_repair(site):
    await repair(site)
    assert (await site.http.post("/actions/dismiss-repair?id=billing")).status_code == 409


async def test_cancelled_repair_lets_its_run_finish(site):
    await repair(site)
    await confirm(site, await post(site, "/actions/cancel-repair?id=billing"))
    await work(site, 2)
    days = await cells(site, PAGE)
    assert days["2030-12-20"] == "completed"
    assert days["2030-12-21"] == "failed"


async def test_reader_sees_the_history_but_cannot_repair(site):
    url = start_url(await plan(site))
    await site.sign_in("viewer")
    assert "Repair" not in await site.read(f"{PAGE}&day=2030-12-21")
    assert (await site.http.post(url)).status_code == 403


async def test_other_site_cannot_start_a_repair(site):
    response = await site.http.post(
        start_url(await plan(site)), headers={"origin": "http://other.test"}
    )
    assert response.status_code == 403


async def test_backfill_preview_shows_outcomes(site):
    form = {"start": "2030-12-19T00:00", "end": "2030-12-21T00:00"}
    text = text_of(await site.http.post("/save/backfill?name=billing", data=form))
    assert "This repeats 1 completed tick." in text
    assert "2030-12-19 02:00 Completed 2030-12-20 02:00 Failed" in text


async def test_bulk_retry_warns_about_the_policy_and_skips_a_backfilled_day(site):
    failed = (await site.admin.list_ticks(scheduler_api.ListTicksRequest(name="billing"))).ticks[1]
    await site.admin.trigger_scheduler(
        scheduler_api.TriggerSchedulerRequest(name="billing", tick_at_ms=failed.at_ms)
    )
    await work(site, 3)
    text = text_of(await post(site, "/bulk/job/retry?state=failed&scheduler=billing"))
    assert "“Repair” on the scheduler's page runs them one at a time. " in text
    assert "has since completed the same tick" in text


async def test_run_again_completes_its_day(site):
    response = await site.admin.list_ticks(scheduler_api.ListTicksRequest(name="billing"))
    form = {"at": "2030-12-23T02:00:00+01:00", "time_zone": "Europe/Berlin", "run_key": "k"}
    await site.http.post(f"/save/run?name=billing&flow={response.ticks[1].run_id}", data=form)
    await work(site, 3)
    assert (await cells(site, PAGE))["2030-12-23"] == "completed"


async def test_run_now_asks_first_if_the_day_is_done(site):
    prompt = await post(site, "/actions/run-scheduler?id=billing")
    assert "because it is done" in text_of(prompt)
    assert await site.claim("billing") == []
    assert "Started a run" in text_of(await confirm(site, prompt))


async def test_run_for_a_day_of_a_schedule_names_backfill_and_needs_a_second_click(site):
    form = {"at": "2030-12-19", "time_zone": "Europe/Berlin", "run_key": "k"}
    response = await site.http.post("/save/run?name=billing", data=form)
    assert "use “Backfill” on the scheduler's page instead. Click Start again" in text_of(response)
    assert await site.claim("billing") == []
    assert "because it is done." in text_of(response)
    assert (await site.answer("/save/run?name=billing", form)).status_code == 303


async def test_redrive_of_a_backfilled_tick_asks_first(site):
    await site.admin.update_queue(
        UpdateQueueRequest(queue="mail", config={"dead_letter_queue": "dead"})
    )
    definition = {"schedule": {"every_ms": 1_000, "limit": 1}, "job": spec("mail")}
    created = await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "once", "spec": definition})
    )
    await site.engine.advance(1_000)
    await site.work("mail", error="Error: refused")
    await site.admin.trigger_scheduler(
        scheduler_api.TriggerSchedulerRequest(
            name="once", tick_at_ms=created.scheduler.next_tick_at_ms
        )
    )
    await site.work("mail")
    [letter] = (await site.admin.list_jobs(ListJobsRequest(filter={"queue": "dead"}))).jobs
    prompt = await post(site, f"/actions/redrive-job?id={letter.job_id}")
    assert "already completed this tick" in text_of(prompt)
    assert await site.claim("mail") == []
    assert "Sent back 1 job." in text_of(await confirm(site, prompt))


async def test_backfill_preview_warns_about_unfinished_and_manual_runs(site):
    form = {"at": "2030-12-23T09:00", "time_zone": "Europe/Berlin", "run_key": "k"}
    await site.answer("/save/run?name=billing", form)
    await repair(site, manual="1")
    period = {"start": "2030-12-20T00:00", "end": "2030-12-24T00:00"}
    text = text_of(await site.http.post("/save/backfill?name=billing", data=period))
    assert "This may run 1 unfinished tick twice." in text
    assert "This may repeat the work of 1 manual run" in text


async def test_history_and_backfill_warn_about_a_cancelled_step_that_returned(site):
    await repair(site)
    [step] = await site.claim("billing")
    await site.admin.cancel_job(CancelJobRequest(job_id=step.flow_id))
    await settle(site, step, "COMPLETE")
    period = {"start": "2030-12-20T00:00", "end": "2030-12-24T00:00"}
    text = text_of(await site.http.post("/save/backfill?name=billing", data=period))
    assert "a cancelled job's handler returned" in text
    assert "may have done its work" in text_of(await site.http.get(PAGE))
    assert "may have done its work" in text_of(await preview_marks(site, **period))


async def preview_marks(site, **fields):
    form = {"start": "2030-12-20T00:00", **fields}
    return await site.http.post("/plan/done-ticks?name=billing", data=form)


def mark_url(preview):
    return unescape(re.search(r'action="(/save/done-ticks[^"]+)"', preview.text)[1])


@pytest.mark.parametrize(
    "fields",
    [
        {"start": ""},
        {"start": "2030-10-27T02:30"},
        {"end": "2030-12-19T00:00"},
        {"note": "x" * 201},
    ],
)
async def test_invalid_form_marks_no_tick_as_done(site, fields):
    assert (await preview_marks(site, **fields)).status_code == 400
    assert (await cells(site, PAGE))["2030-12-20"] == "failed"


async def test_tick_that_fails_after_the_preview_is_not_marked_as_done(site):
    await repair(site)
    preview = await preview_marks(site)
    assert "This leaves out 1 unfinished tick." in text_of(preview)
    await work(site, 1, "Error: still down")
    assert "changed since it was shown" in text_of(await site.http.post(mark_url(preview)))
    assert (await cells(site, PAGE))["2030-12-20"] == "failed"


async def test_reader_cannot_mark_ticks_as_done(site):
    url = mark_url(await preview_marks(site))
    await site.sign_in("viewer")
    assert "Mark as done…" not in await site.read(f"{PAGE}&day=2030-12-21")
    assert (await site.http.post(url)).status_code == 403


async def test_second_repair_is_refused_with_the_name_of_a_button(site):
    await repair(site)
    assert "cancel it with “Cancel repair”" in text_of(await plan(site, missed="1"))


def test_advice_to_retry_from_a_step_names_a_button():
    advice = remedies.with_buttons(rejections.advise_retry_from("load"))
    assert advice == "retry from step 'load' with “Retry from here”"


async def test_scheduler_that_has_reached_its_limit_has_ended(site):
    definition = {"schedule": {"every_ms": 1_000, "limit": 1}, "job": spec("mail")}
    await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "once", "spec": definition})
    )
    await site.engine.advance(1_000)
    await site.work("mail")
    assert "once Ended" in await site.read("/scheduler?name=once")


async def test_day_whose_records_have_expired_is_named_in_the_plan(monkeypatch):
    monkeypatch.setattr(retention, "OLD_TICKS_KEPT", 1)
    engine, clock = schedule_year.engine_after(110)
    async with running_site(engine=engine, clock=clock) as site:
        await site.sign_in()
        assert "Only the counts of this day are still kept" in await site.read(
            f"{PAGE}&day=2030-09-17"
        )
        text = text_of(await plan(site, start="2030-09-17T00:00"))
        assert "The plan cannot include the ticks of 2030-09-17, because" in text


def test_day_shows_its_worst_outcome():
    counts = scheduler_api.TickDay(date="2030-02-28", completed=280, skipped=7, failed=1)
    day = Calendar([counts], date(2030, 3, 1)).day(date(2030, 2, 28))
    assert day.outcome == "failed"
    assert day.summary == "1 failed, 7 skipped, 280 completed"


def test_repeated_hour_names_its_offset():
    assert ticks.tick_time(1_919_291_400_000, "Europe/Berlin") == "2030-10-27 02:30 CEST"
    assert ticks.tick_time(1_919_295_000_000, "Europe/Berlin") == "2030-10-27 02:30 CET"
