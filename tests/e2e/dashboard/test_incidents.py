"""An outage is found and repaired through a real reverse proxy."""

import ipaddress

import pytest
from playwright.async_api import expect

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from anvilmq_dashboard.web.proxy import TrustedProxy
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.support import nginx

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def test_only_the_jobs_that_an_outage_broke_are_retried(site, page, tmp_path):
    failures = []
    page.on("response", lambda response: response.status >= 400 and failures.append(response.url))
    trusted = TrustedProxy([ipaddress.ip_network("127.0.0.1")])
    async with (
        server.serve(
            server.listen(port=0), Settings(site.settings.address), proxy=trusted
        ) as upstream,
        nginx.proxy(tmp_path, upstream, "/tools/anvil", "admin-token") as url,
    ):
        await site.add("mail", count=125)
        await page.goto(url)
        await shows(page, "#account", "admin")
        await site.work(
            "mail", 5, "ConnectionError: mx1 refused the connection", retry_after_ms=3_600_000
        )
        await expect(page.locator("#problems")).to_contain_text(
            "mx1 refused the connection", timeout=10_000
        )

        for host in range(8):
            await site.work("mail", 10, f"ConnectionError: mx{host} refused the connection")
        await site.work("mail", 25, "ValueError: 'nobody' is not an address")
        await site.work("mail", 15, "SMTPError: mailbox is full")
        await follow(page, "mail is failing")
        await expect(page.locator("tbody tr")).to_have_count(3)
        await (
            page.locator("tbody tr", has_text="ConnectionError")
            .get_by_role("button", name="Retry…")
            .click()
        )
        await press(page, "Retry 80 jobs")
        await shows(page, "dialog", "Retried 80 jobs")
        counts = (await site.queue("mail")).counts
        assert (counts.waiting, counts.failed, failures) == (80, 40, [])
        assert page.url == f"{url}errors?queue=mail"


async def test_selection_and_payload_editing(site, page):
    first, second, third = [await site.add_failed("mail") for _ in range(3)]
    await sign_in(page, "/jobs?state=failed")
    for job_id in (first, second):
        await page.get_by_label(f"Select job {job_id}").check()
    await press(page, "Delete selected")
    await press(page, "Delete 2 jobs")
    await expect(page.locator("tbody tr")).to_have_count(1)

    await follow(page, "task")
    await press(page, "Edit payload…")
    await page.get_by_role("textbox", name="Payload").fill("{")
    await press(page, "Save and retry")
    await shows(page, "dialog", "not valid JSON")
    await page.get_by_role("textbox", name="Payload").fill('{"order": 2}')
    await press(page, "Save and retry")
    await shows(page, "#toast", "Saved the payload. Retried 1 job.")
    assert (await site.job(third)).data == b'{"order": 2}'


@pytest.mark.parametrize("status", [401, 403])
async def test_page_reloads_when_a_proxy_asks_the_user_to_sign_in_again(site, page, status):
    await sign_in(page, "/queues")
    await page.route(
        "**/queues",
        lambda route: route.fulfill(status=status, content_type="text/html", body="<h1>SSO</h1>"),
    )
    await expect(page.locator("h1")).to_have_text("SSO", timeout=30_000)
