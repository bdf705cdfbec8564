"""No control or message is cut off, on a laptop or on a phone."""

import pytest
from playwright.async_api import expect

from tests.e2e.dashboard import layout
from tests.e2e.dashboard.browsing import follow, press, sign_in

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest.mark.timeout(600)
async def test_pages_and_dialogs_fit_each_screen(site, page):
    paths = await site.populate()
    await sign_in(page)
    cut_off = {}

    async def check(name):
        for device, size in layout.SCREENS.items():
            await page.set_viewport_size(size)
            if controls := await layout.cut_off_controls(page):
                cut_off[name, device] = controls

    for name, path in paths.items():
        await page.goto(path)
        await check(name)
        for buttons in layout.DIALOGS.get(name, ()):
            await layout.open_dialog(page, path, buttons)
            await check(f"{name} {buttons}")
    assert cut_off == {}


async def test_first_screen_of_a_phone_shows_jobs_and_opens_the_rest(site, page):
    await site.add("mail", count=3)
    await page.set_viewport_size(layout.SCREENS["phone"])
    await sign_in(page, "/jobs?queue=mail")
    await expect(page.locator("tbody tr").first).to_be_in_viewport(ratio=1)
    assert (await page.locator(".sidebar").bounding_box())["height"] < 64
    await press(page, "More filters (1 set)")
    await expect(page.get_by_label("Queue")).to_have_value("mail")
    await press(page, "Menu")
    for control in await page.locator("button:visible, select, nav a:visible").all():
        assert (await control.bounding_box())["height"] >= 44
    await follow(page, "Workers")


async def test_graph_starts_readable_on_a_phone(site, page):
    flow_id = await site.add_graph()
    await page.set_viewport_size(layout.SCREENS["phone"])
    await sign_in(page, f"/flows/{flow_id}")
    await expect(page.locator("html")).to_have_attribute("data-zoomed", "")
    assert (await page.locator("text.name").first.bounding_box())["height"] >= 11
