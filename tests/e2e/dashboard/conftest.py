"""One browser for all tests, and a new broker and browser profile for each."""

import pytest_asyncio
from playwright.async_api import expect

from tests.support import chromium
from tests.support.dashboard_site import running_site

TIMEOUT_MS = 60_000
expect.set_options(timeout=TIMEOUT_MS)


@pytest_asyncio.fixture(scope="session", loop_scope="session")
async def browser():
    async with chromium.launch() as browser:
        yield browser


@pytest_asyncio.fixture(loop_scope="session")
async def site():
    async with running_site() as site:
        yield site


@pytest_asyncio.fixture(loop_scope="session")
async def page(browser, site):
    """Open a page, and fail the test if a script crashes or the page violates its content security
    policy.
    """
    crashes, console = [], []
    async with await browser.new_context(base_url=site.url) as context:
        context.set_default_timeout(TIMEOUT_MS)
        page = await context.new_page()
        page.on("pageerror", lambda error: crashes.append(error))
        page.on("console", lambda message: console.append(message.text))
        yield page
    assert crashes == []
    assert [message for message in console if "Content Security Policy" in message] == []
