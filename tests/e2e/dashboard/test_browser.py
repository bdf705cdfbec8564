"""The tasks that people perform in the dashboard."""

import asyncio
import json
import re
from urllib.parse import quote

import pytest
from playwright.async_api import expect

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.support.broker_process import BrokerProcess
from tests.support.sample_shop import spec

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_failed_job_is_found_retried_and_completes_without_a_reload(site, page):
    await site.add_failed("mail", "send", "SMTPError: mailbox is full")
    await sign_in(page)
    await follow(page, "mail has 1 failed job")
    await follow(page, "send")
    await shows(page, "#explanation", "SMTPError: mailbox is full")
    await shows(page, "#attempts", "Traceback")
    await shows(page, "#log", "Loaded order 48213")
    await shows(page, "#progress", "60")
    await page.evaluate("window.sameDocument = true")
    await press(page, "Retry")
    await shows(page, "#page-header", "Waiting")
    await site.work("mail", result=b'"delivered"')
    await shows(page, "#page-header", "Completed")
    await shows(page, "#result", "delivered")
    assert await page.evaluate("window.sameDocument")


async def test_step_is_approved_and_the_drawing_follows_without_a_reload(site, page):
    await sign_in(page, f"/flows/{await site.add_graph()}")
    await shows(page, "#graph", "Awaiting approval")
    await press(page, "Review…")
    await press(page, "Approve")
    await expect(page.locator("#graph a.queued rect")).to_be_visible()
    await site.work("sales")
    await shows(page, "#page-header", "Completed")
    await expect(page.locator("#steps rect")).to_have_count(5)


async def test_halted_group_is_unblocked_in_order(site, page):
    failed = await site.halt_group("billing", "customer-7")
    await sign_in(page)
    await follow(page, "billing has 1 halted group")
    await shows(page, "tbody", failed)
    await shows(page, "tbody", "insufficient funds")
    await press(page, "Retry and resume")
    await shows(page, "main", "No groups found")
    assert [job.job_id for job in await site.claim("billing", 3)] == [failed]


async def test_scheduler_runs_once_on_a_double_click(site, page):
    await site.schedule("report", "mail", owned=True)
    await sign_in(page, "/schedulers")
    await shows(page, "tbody", "JobScheduler shop/report")
    await shows(page, "tbody", "January")
    await page.get_by_role("button", name="Run now").dblclick()
    await page.get_by_role("button", name="Run scheduler").dblclick()
    await shows(page, "#toast", "Started a run of report")
    await site.work("mail")
    await follow(page, "report")
    await shows(page, "#runs", "Completed")
    await expect(page.locator("#upcoming dd")).to_have_count(5)
    assert (await site.queue("mail")).counts == types.JobCounts(completed=1)


async def test_bulk_action_can_be_declined_stopped_and_finished(site, page):
    await site.add("mail", count=2_500)
    await sign_in(page, "/jobs?state=waiting")
    await press(page, "Delete all…")
    await shows(page, "dialog", "Delete 2,500 jobs?")
    await page.keyboard.press("Escape")

    held = asyncio.Queue()
    await page.route(re.compile("confirmed"), held.put, times=1)
    await press(page, "Delete all…")
    await press(page, "Delete 2,500 jobs")
    first_step = await held.get()
    await page.keyboard.press("Escape")
    await first_step.continue_()
    await shows(page, ".tabs", "Waiting 1,500")

    await press(page, "Delete all…")
    await press(page, "Delete 1,500 jobs")
    await shows(page, "dialog", "Deleted 1,500 jobs")
    await page.keyboard.press("Enter")
    await shows(page, "main", "No jobs match")


async def test_keyboard_search_continues_until_it_finds_an_old_job(site, page):
    job_id = await site.add("mail", "needle")
    await site.add("mail", count=1_100)
    await sign_in(page)
    async with page.expect_navigation():
        await page.keyboard.press("3")
    await page.keyboard.type("/need")
    await site.add("mail", "newest")
    # A live update must keep both the focus and the typed text.
    await shows(page, "tbody", "newest")
    await page.keyboard.type("le\n")
    await page.wait_for_url("/jobs?search=needle")
    await shows(page, "tbody", job_id)
    await page.keyboard.type("j\n")
    await page.wait_for_url(f"/jobs/{job_id}")
    await press(page, "Delete")
    await press(page, "Delete job")
    await page.wait_for_url("/jobs?queue=mail")
    await shows(page, "#toast", "Deleted 1 job")


async def test_markup_in_user_fields_stays_text(site, page):
    markup = "\"'></title></pre><u class=injected>{{7*7}}</u>"
    fields = {"data": markup.encode(), "labels": {"note": markup}, "headers": {"note": markup}}
    error = f"{markup}: {markup}"
    failed = await site.add_failed("mail", markup, error, idempotency_key=markup, **fields)
    completed = await site.add("mail")
    await site.work("mail", result=markup.encode())
    await site.halt_group("billing", markup, error)
    root = types.FlowNode(job=spec("flow", markup), children=[{"job": spec("flow", markup)}] * 40)
    flow_id = (await site.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
    (active,) = await site.claim(
        "flow", worker_id=markup, name=markup, pod=markup, node=markup, sdk=markup
    )
    await site.admin.report_progress(
        worker_api.ReportProgressRequest(
            job_id=active.job_id, lease_token=active.lease_token, progress_json=json.dumps(markup)
        )
    )
    await site.schedule("report", "mail", description=markup)
    await site.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name="report"))
    await site.work("mail", error=error)
    await site.admin.pause_queue(queue_api.PauseQueueRequest(queue="mail", reason=markup))
    await sign_in(page)
    for path in (
        *(f"/jobs/{job_id}" for job_id in (failed, completed, active.job_id)),
        *(f"/jobs?{name}={quote(markup)}" for name in ("search", "group", "state")),
        *f"/ /queue?name=mail /flows /flows/{flow_id} /workers /schedulers /scheduler?name=report /groups".split(),
    ):
        await page.goto(path)
        await shows(page, "main", markup[2:])
        assert await page.locator(".injected").count() == 0, path
    for button, selector in (("Skip", "dialog"), ("Skip job", "#toast")):
        await press(page, button)
        await shows(page, selector, markup)
        assert await page.locator(".injected").count() == 0


async def test_pages_fit_a_phone_and_offer_no_actions_to_a_read_only_token(site, page):
    paths = await site.populate()
    await site.add_failed("q" * 110, "n" * 120, "Error: " + "e" * 500)
    await page.set_viewport_size({"width": 360, "height": 740})
    await sign_in(page, user="viewer")
    for path in paths.values():
        assert (await page.goto(path)).ok, path
        assert await page.evaluate("document.documentElement.scrollWidth") <= 360, path
        assert await page.locator("main form[method=post]").count() == 0, path
    site.callers.clear()
    await shows(page, "h1", "Sign in")


async def test_theme_follows_the_system_until_it_is_switched(page):
    await page.emulate_media(color_scheme="dark")
    await sign_in(page)
    await expect(page.locator(".sidebar")).not_to_have_css("background-color", "rgb(255, 255, 255)")
    await press(page, "Switch theme")
    await page.reload()
    await expect(page.locator(".sidebar")).to_have_css("background-color", "rgb(255, 255, 255)")


async def test_page_reports_an_outage_and_recovers(page, tmp_path):
    with BrokerProcess(tmp_path) as broker:
        async with server.serve(server.listen(port=0), Settings(broker.url)) as url:
            await page.goto(url)
            broker.kill_all()
            await shows(page, "#outage", "The broker is unavailable")
            await shows(page, "main", "No queues yet")
            await page.reload()
            await shows(page, "h1", "The broker is unavailable")
            await asyncio.to_thread(broker.start)
            await shows(page, "main", "No queues yet")
            await shows(page, "#live", "Live")
        await shows(page, "#outage", "The dashboard is not responding")
