"""A form keeps its input, and has a way forward after each kind of setback."""

import pytest
from playwright.async_api import expect

from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from tests.e2e.dashboard import layout
from tests.e2e.dashboard.browsing import press, shows, sign_in

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def assert_noticed(page, selector, text):
    message = page.locator(f"dialog {selector}")
    await expect(message).to_contain_text(text)
    await expect(message).to_be_focused()
    await expect(message).to_be_in_viewport(ratio=1)


async def open_new_job(site, page):
    await site.add("mail", delay_ms=3_600_000)
    await sign_in(page, "/queue?name=mail")
    await press(page, "Add job…")
    await page.get_by_label("Name", exact=True).fill("send")
    await page.get_by_label("Data as JSON").fill('{"order": 1}')


async def test_double_click_adds_one_job(site, page):
    await open_new_job(site, page)
    await page.get_by_role("button", name="Add job", exact=True).dblclick()
    await shows(page, "#payload", '"order": 1')
    assert (await site.queue("mail")).counts.waiting == 1


async def test_form_is_submitted_again_after_a_lost_response(site, page):
    async def lose_response(route):
        await route.fetch()
        await route.abort()

    await open_new_job(site, page)
    await page.route("**/save/new-job*", lose_response, times=1)
    await press(page, "Add job")
    await assert_noticed(page, "[data-problem]", "may have been applied")

    await page.get_by_label("Data as JSON").fill('{"order": 2}')
    await press(page, "Add job")
    await assert_noticed(page, "#notice", "has already added a job with other values")
    assert (await site.queue("mail")).counts.waiting == 1
    await press(page, "Add job")
    await shows(page, "#payload", '"order": 2')


async def test_edit_survives_the_end_of_the_session(site, page):
    job_id = await site.add("mail")
    await sign_in(page, f"/jobs/{job_id}")
    await press(page, "Edit payload…")
    await page.get_by_role("textbox", name="Payload").fill('{"order": 2}')
    await page.context.clear_cookies()
    await shows(page, "#outage", "Your session has ended")
    await press(page, "Save")
    await assert_noticed(page, "[data-problem]", "Your session has ended.")

    async with page.expect_popup() as opened:
        await page.get_by_role("link", name="Sign in in a new tab").click()
    await sign_in(await opened.value)
    await press(page, "Save")
    await shows(page, "#toast", "Saved the payload.")
    assert (await site.job(job_id)).data == b'{"order": 2}'


async def test_edit_can_be_saved_after_someone_else_has_edited(site, page):
    job_id = await site.add("mail")
    await sign_in(page, f"/jobs/{job_id}")
    await press(page, "Edit payload…")
    await page.get_by_role("textbox", name="Payload").fill('"mine"')
    await site.admin.update_job(job_api.UpdateJobRequest(job_id=job_id, data=b'"theirs"'))
    await press(page, "Save")
    await assert_noticed(page, "#notice", "has changed since the form was opened")
    assert (await site.job(job_id)).data == b'"theirs"'
    await press(page, "Save")
    await shows(page, "#toast", "Saved the payload.")
    assert (await site.job(job_id)).data == b'"mine"'


async def test_refusal_appears_in_view_in_a_long_dialog(site, page):
    await site.add_rollout()
    await page.set_viewport_size({"width": 1280, "height": 500})
    await sign_in(page, "/approvals")
    await press(page, "Review…")
    await expect(page.get_by_label("Reason, if you reject")).to_be_in_viewport(ratio=1)
    [approval] = (await site.admin.list_approvals(flow_api.ListApprovalsRequest())).approvals
    await site.admin.decide_approval(
        flow_api.DecideApprovalRequest(job_id=approval.job_id, approve_json="true")
    )
    await press(page, "Reject")
    await assert_noticed(page, "[data-problem]", "approved")


@pytest.mark.parametrize("device", layout.SCREENS)
async def test_selection_stays_in_view_while_more_jobs_fail(site, page, device):
    await site.add("mail", count=100)
    await site.work("mail", 50, "Timeout: no response")
    await page.clock.install()
    await page.set_viewport_size(layout.SCREENS[device])
    await sign_in(page, "/jobs?state=failed")
    await page.get_by_role("checkbox").first.check()
    await expect(page.get_by_role("button", name="Retry selected")).to_be_in_viewport(ratio=1)
    await site.work("mail", 50, "Timeout: no response")
    await page.clock.run_for(30_000)
    await shows(page, "#live", "Paused")
    await press(page, "Retry selected")
    await shows(page, "#toast", "Retried 1 job.")
    await shows(page, ".tabs", "Failed 99")


async def test_second_tab_cannot_skip_the_next_failure(site, page):
    await site.halt_group("pay", "account-1")
    await sign_in(page, "/groups")
    second_tab = await page.context.new_page()
    await second_tab.goto("/groups")
    for tab in (page, second_tab):
        await press(tab, "Skip")
    await press(page, "Skip job")
    await shows(page, "#toast", "Resumed account-1.")
    await site.work("pay", error="CardDeclined: expired")
    await press(second_tab, "Skip job")
    await shows(second_tab, "dialog", "This has changed since it was shown")
    assert await site.claim("pay") == []


async def test_stale_retry_button_asks_before_it_repeats_a_completed_job(site, page):
    job_id = await site.add_failed("mail")
    await sign_in(page, f"/jobs/{job_id}")
    await press(page, "Live")
    await site.admin.retry_job(job_api.RetryJobRequest(job_id=job_id))
    await site.work("mail")
    await press(page, "Retry")
    await shows(page, "dialog", "has completed, so a retry repeats its work")
    assert await site.claim("mail") == []


async def test_slash_focuses_the_search_from_any_page(page):
    await sign_in(page)
    await page.keyboard.press("/")
    await expect(page.locator("#search")).to_be_focused()
