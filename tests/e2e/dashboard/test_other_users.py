"""The dashboard with a scoped token, under a base path, for dead letters, and by keyboard."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.e2e.dashboard.night import CHANGED, Night, step
from tests.support import graphs
from tests.support.dashboard_site import empty_site

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest_asyncio.fixture(loop_scope="session")
async def site():
    async with empty_site() as site:
        yield site


@pytest.fixture
def night(site, page):
    return Night(site, page)


async def test_scoped_token_retries_its_own_run_and_sees_no_other(night, page):
    secret = graphs.step("pay-salaries", job={"queue": "payroll"})
    hidden_id = await night.add_graph(secret)
    flow_id = await night.add_graph(step("render"), step("send", "render"))
    await night.work(failing=["send"])
    await night.sign_in("mailer")
    await night.open("/flows")
    await shows(page, "tbody", flow_id)
    assert hidden_id not in await page.content()
    await page.goto(f"/flows/{hidden_id}")
    assert "pay-salaries" not in await page.content()
    await night.open(f"/flows/{flow_id}", "Retry", "Retry flow")
    assert await night.work() == ["render", "send"]


async def test_scoped_token_cannot_retry_a_run_that_uses_another_queue(night, page):
    secret = graphs.step("pay-salaries", "render", job={"queue": "payroll"})
    flow_id = await night.add_graph(step("render"), secret)
    await night.work(failing=["render"])
    await night.sign_in("mailer")
    await night.open(f"/flows/{flow_id}")
    await shows(page, "main", "your token cannot read their queues")
    assert "pay-salaries" not in await page.content()
    await night.press("Retry")
    await night.dialog_says("Access denied")
    assert await night.work() == []


async def test_read_only_token_gets_no_action_on_the_pages_of_a_run(night, page):
    await night.schedule(as_flow=True)
    flow_id = await night.next_day(failing=["publish"])
    await night.sign_in("viewer")
    for path in (
        "/flows",
        f"/flows/{flow_id}",
        "/template?name=billing",
        "/scheduler?name=billing",
    ):
        await page.goto(path)
        await shows(page, "main", "publish")
        await expect(page.locator("main [data-action] button")).to_have_count(0)


async def test_second_question_stays_under_the_base_path(site, night, page):
    await night.schedule(as_flow=True)
    flow_id = await night.next_day(failing=["publish"])
    requested = []
    page.on("request", lambda request: requested.append(request.url))
    broker = Settings(site.settings.address)
    async with server.serve(server.listen(port=0), broker, base_path="/tools/anvil") as url:
        await sign_in(page, f"{url}flows/{flow_id}")
        await night.press("Retry")
        await night.backfill_latest()
        await night.press("Retry flow")
        await night.dialog_says(CHANGED)
        await night.press("Retry flow")
        await night.toast_says("Retried")
        await follow(page, "Template")
        await night.press("Run…", "Start")
        await night.dialog_says("The run is for 2030-12-25.")
        async with page.expect_navigation():
            await press(page, "Start")
        assert page.url.startswith(f"{url}flows/")
    assert url.endswith("/tools/anvil/")
    assert [address for address in requested if not address.startswith(url)] == []


async def test_dead_letters_are_sent_back_once(night, page):
    await night.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})
    retried = await night.add_failed("retried")
    await night.add_failed("first")
    await night.add_failed("second")
    await night.call("RetryJob", job_id=retried)
    await night.work()
    await night.sign_in()
    await night.open("/jobs?queue=dead&state=waiting")
    await page.get_by_role("checkbox").first.check()
    await night.press("Redrive selected")
    await night.toast_says("Sent back 1 job.")
    await night.press("Redrive all…")
    await night.dialog_says("This does not repeat 1 job that someone has already retried.")
    await night.press("Redrive 2 jobs")
    await night.dialog_says("Sent back 1 job")
    assert sorted(await night.work()) == ["first", "retried", "second"]
    assert (await night.call("ListJobs", filter={"queue": "dead"})).jobs == []


async def tab_to(page, name):
    for _ in range(60):
        await page.keyboard.press("Tab")
        if await page.evaluate("document.activeElement.textContent.trim()") == name:
            return
    pytest.fail(f"the Tab key does not reach {name!r}")


async def test_question_is_answered_with_the_keyboard_alone(night, page):
    await night.halt("a")
    await page.goto("/")
    await page.keyboard.type("admin-token")
    async with page.expect_navigation():
        await page.keyboard.press("Enter")
    async with page.expect_navigation():
        await page.keyboard.press("6")
    await tab_to(page, "Skip")
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("link", name="Go back")).to_be_focused()
    await tab_to(page, "Skip job")
    await night.call("PauseGroup", queue="mail", group_id="a")
    await page.keyboard.press("Enter")

    # The focus leaves the button, so a second Enter does not answer the new question.
    await expect(page.locator("dialog #notice")).to_be_focused()
    await page.keyboard.press("Enter")
    assert await night.work() == []
    await tab_to(page, "Skip job")
    await page.keyboard.press("Enter")
    await night.toast_says("Resumed a.")
    assert await night.work() == ["withdraw-a"]
