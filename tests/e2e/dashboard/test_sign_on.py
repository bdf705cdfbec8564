"""Single sign-on through oauth2-proxy, with a token for each group."""

import ipaddress

import pytest
from playwright.async_api import expect

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from anvilmq_dashboard.web.proxy import TrustedProxy
from tests.e2e.dashboard.browsing import press, shows
from tests.support import oauth2_proxy

pytestmark = pytest.mark.asyncio(loop_scope="session")


async def sign_on(page):
    await page.locator("#username").fill(oauth2_proxy.USER)
    await page.locator("#password").fill(oauth2_proxy.PASSWORD)
    async with page.expect_navigation():
        await page.keyboard.press("Enter")


async def test_user_signs_on_and_keeps_an_edit_when_the_proxy_ends_the_session(
    site, page, tmp_path
):
    job_id = await site.add("mail")
    (tmp_path / "sre.token").write_text("admin-token\n")
    trusted = TrustedProxy(
        [ipaddress.ip_network("127.0.0.1")], group_tokens=[("sre", tmp_path / "sre.token")]
    )
    broker = Settings(site.settings.address)
    async with (
        server.serve(server.listen(port=0), broker, proxy=trusted) as upstream,
        oauth2_proxy.serve(tmp_path, upstream, "sre") as url,
    ):
        await page.goto(f"{url}/jobs/{job_id}")
        await sign_on(page)
        await press(page, "Edit payload…")
        await page.get_by_role("textbox", name="Payload").fill('{"order": 2}')

        await page.context.clear_cookies()
        await press(page, "Save")
        await shows(page, "dialog", "Your session has ended.")
        async with page.expect_popup() as opened:
            await page.get_by_role("link", name="Sign in in a new tab").click()
        await sign_on(await opened.value)
        await press(page, "Save")
        await shows(page, "#toast", "Saved the payload.")
        assert (await site.job(job_id)).data == b'{"order": 2}'

        await page.context.clear_cookies()
        await expect(page.locator("#username")).to_be_visible()
