"""Reading a scheduler's calendar, and repairing it, in the browser."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from tests.e2e.dashboard.accessibility import serious_violations
from tests.e2e.dashboard.browsing import press, shows, sign_in
from tests.support import schedule_year
from tests.support.dashboard_site import running_site

pytestmark = pytest.mark.asyncio(loop_scope="session")

PAGE = "/scheduler?name=billing"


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
    await press(page, "Repair 3 ticks")
    await shows(page, "#repair", "Repair running")
    assert await serious_violations(page) == []
    await page.goto("/schedulers")
    assert await serious_violations(page) == []
