"""Reading a scheduler's calendar, and repairing it, in the browser."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from anvilmq_proto.v1.flow_template_service_pb2 import UpsertFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest, ListJobsRequest
from anvilmq_proto.v1.scheduler_service_pb2 import UpsertSchedulerRequest
from anvilmq_proto.v1.worker_service_pb2 import SettleJobsRequest
from tests.e2e.dashboard.accessibility import serious_violations
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.support import graphs, schedule_year
from tests.support.dashboard_site import running_site
from tests.support.sample_shop import spec

pytestmark = pytest.mark.asyncio(loop_scope="session")

PAGE = "/scheduler?name=billing"
HOURLY = "/scheduler?name=hourly"
HOUR_MS = 3_600_000


@pytest_asyncio.fixture(loop_scope="session")
async def site():
    engine, clock = schedule_year.engine_after(25)
    async with running_site(engine=engine, clock=clock) as site:
        site.engine = engine
        yield site


async def test_day_is_opened_with_the_keyboard(page):
    await sign_in(page, PAGE)
    await page.locator("#calendar a[tabindex='0']").focus()
    for key in ("ArrowUp", "ArrowRight", "ArrowRight", "ArrowRight"):
        await page.keyboard.press(key)
    await expect(
        page.get_by_role("link", name="Friday, 20 December 2030: 1 failed")
    ).to_be_focused()
    await page.keyboard.press("Enter")
    await shows(page, "#ticks h2", "Friday, 20 December 2030")
    await shows(page, "#ticks", "refused the connection")


async def test_schedule_is_repaired_on_a_phone(site, page):
    await page.set_viewport_size({"width": 360, "height": 740})
    await sign_in(page, PAGE)
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
    await press(page, "Repair…")
    await page.get_by_label("Were missed").uncheck()
    await press(page, "Show plan")
    await shows(page, "dialog h1", "Repair 3 ticks of billing?")
    await press(page, "Change…")
    await page.get_by_label("Continue after a tick fails").check()
    await press(page, "Show plan")
    await press(page, "Include missed")
    await shows(page, "dialog", "Start a new run")
    await shows(page, "dialog", "It continues after a failure.")
    await press(page, "Repair 4 ticks")
    await shows(page, "#repair", "0 of 4 ticks completed")
    for _ in range(8):
        await site.engine.advance(3_000)
        await site.work("billing")
    await site.engine.advance(3_000)
    await shows(page, "#repair", "Repair completed")
    await expect(page.locator("#calendar a:not(.completed)")).to_have_count(0)


@pytest.mark.timeout(300)
async def test_history_and_repair_have_no_serious_accessibility_violation(page):
    await sign_in(page, f"{PAGE}&day=2030-12-21")
    await press(page, "Repair…")
    await shows(page, "dialog", "Also run")
    assert await serious_violations(page) == []
    await press(page, "Show plan")
    await shows(page, "dialog", "Retry load")
    assert await serious_violations(page) == []
    await press(page, "Repair 4 ticks")
    await shows(page, "#repair", "Repair running")
    assert await serious_violations(page) == []
    await page.goto("/schedulers")
    assert await serious_violations(page) == []


async def define_hourly(site, **fields):
    scheduler = {"name": "hourly", "spec": {"schedule": {"every_ms": HOUR_MS}, **fields}}
    await site.admin.upsert_scheduler(UpsertSchedulerRequest(scheduler=scheduler))


async def show_plan(page, button="Repair…"):
    await press(page, button)
    await press(page, "Show plan")


@pytest.mark.timeout(300)
async def test_day_with_an_edited_rerun_is_left_out_and_then_marked_as_done(site, page):
    day = f"{PAGE}&day=2030-12-23"
    await sign_in(page, day)
    await follow(page, "Open run")
    await press(page, "Run again…")
    await shows(page, "#history-notice", "lists this as a manual run")
    await page.get_by_label("Run for").fill("2030-12-23T09:00")
    await press(page, "Start")
    await shows(page, "#notice", "these completed steps would run again")
    async with page.expect_navigation():
        await press(page, "Start")
    for _ in range(3):
        await site.work("billing")
    await page.goto(day)
    await shows(page, "#manual-runs", "Run again, edited")
    await shows(page, "#ticks", "A manual run may have done this work.")
    await show_plan(page)
    await shows(page, "dialog h1", "not done, but none selected")
    await expect(page.locator("dialog")).not_to_contain_text("--")
    await press(page, "Include manually run")
    await shows(page, "dialog h1", "Repair 4 ticks of billing?")

    await page.goto(day)
    assert await serious_violations(page) == []
    await press(page, "Mark as done…")
    await page.get_by_label("Note for the history").fill("<b>sent by hand</b>")
    assert await serious_violations(page) == []
    await press(page, "Show ticks")
    await press(page, "Mark 1 tick as done")
    await shows(page, "#ticks", "Marked as done")
    await shows(page, "#ticks", "<b>sent by hand</b>")
    await page.goto("/")
    await shows(page, "#problems", "2 failed, 1 missed since 2030-12-20.")


async def test_plan_of_a_missed_day_selects_it(page):
    await sign_in(page, f"{PAGE}&day=2030-12-22")
    await show_plan(page, "Repair this day…")
    await shows(page, "dialog h1", "Repair 1 tick of billing?")


async def test_history_has_a_first_manual_run_and_counts_a_waiting_tick(site, page):
    await define_hourly(
        site, job=spec("mail"), concurrency_policy="CONCURRENCY_POLICY_FORBID", latest_waits=True
    )
    await sign_in(page, HOURLY)
    await press(page, "Run now")
    await press(page, "Run scheduler")
    await shows(page, "#manual-runs", "Run now")
    await site.claim("mail")
    await site.engine.advance(18 * 60_000 + 1_000)
    await page.reload()
    await shows(page, "#ticks", "It is waiting for an earlier run to finish")
    await shows(page, "#tally", "1 unfinished")


async def test_run_and_its_plan_warn_about_files_clean_up_and_unknown_times(site, page):
    job = {"queue": "etl"}
    graph = {
        "steps": [graphs.step("stage", job=job), graphs.step("publish", "stage", job=job)],
        "finally_steps": [graphs.step("truncate", job=job)],
    }
    template = {"name": "etl", "root": {"graph": graph}}
    await site.admin.upsert_flow_template(UpsertFlowTemplateRequest(template=template))
    await define_hourly(site, flow={"template": "etl"})
    await site.engine.advance(HOUR_MS)
    nodes = (await site.admin.list_jobs(ListJobsRequest(filter={"scheduler": "hourly"}))).jobs
    for node in nodes:
        await site.record_workspace(node.job_id, keep_failed_s=600)
    for error in ("", "Error: refused", ""):
        await site.work("etl", error=error)
    await sign_in(page, HOURLY)
    await show_plan(page)
    await shows(page, "dialog", "Nothing is known about 2030-12-24 00:00 to 2030-12-24 08:00")
    await shows(page, "dialog", "if the clean-up removed that work")
    await shows(page, "dialog", "Its files expire")
    await press(page, "Start new runs")
    await shows(page, "dialog", "Completed steps run again.")
    await page.goto(f"/flows/{nodes[0].flow_id}")
    await expect(page.locator("#files time")).to_have_attribute(
        "datetime", "2030-12-24T09:52:00.000Z"
    )
    await shows(page, "#files", "must start before then")
    await site.engine.advance(600_000)
    await page.reload()
    await shows(page, "#files", "workspace expired")


async def test_retry_of_a_cancelled_job_whose_handler_returned_asks_first(site, page):
    job_id = await site.add("mail")
    [delivery] = await site.claim("mail")
    await site.admin.cancel_job(CancelJobRequest(job_id=job_id))
    lease = {"job_id": job_id, "lease_token": delivery.lease_token}
    settlement = lease | {"outcome": "SETTLE_OUTCOME_COMPLETE"}
    await site.admin.settle_jobs(SettleJobsRequest(settlements=[settlement]))
    await sign_in(page, f"/jobs/{job_id}")
    await shows(page, "#attempts", "The handler returned anyway")
    await press(page, "Retry")
    await shows(page, "dialog", "returned")
    assert await site.claim("mail") == []


async def test_run_for_a_completed_day_starts_after_its_warning(site, page):
    await sign_in(page, "/template?name=billing")
    await press(page, "Run…")
    await page.get_by_label("Run for").fill("2030-12-18")
    await press(page, "Start")
    await shows(page, "dialog #notice", "Click Start again to run it anyway.")
    await expect(page.locator("dialog #notice")).to_be_focused()
    await press(page, "Start")
    await shows(page, ".run-for", "For 2030-12-18")


async def test_repair_again_keeps_the_range_and_the_choices(site, page):
    await sign_in(page, PAGE)
    await press(page, "Repair…")
    await page.get_by_label("From", exact=True).fill("2030-12-15T01:00")
    await page.get_by_label("Until").fill("2030-12-24T00:00")
    await page.get_by_label("Were missed").check()
    await press(page, "Show plan")
    await page.locator("dialog button.primary", has_text="Repair").click()
    await shows(page, "#repair", "Repair running")
    await site.engine.advance(3_000)
    await site.work("billing", error="OSError: the disk is full")
    await site.engine.advance(3_000)
    await press(page, "Repair again…")
    await expect(page.get_by_label("From", exact=True)).to_have_value("2030-12-15T01:00")
    await expect(page.get_by_label("Until")).to_have_value("2030-12-24T00:00")
    await expect(page.get_by_label("Were missed")).to_be_checked()
