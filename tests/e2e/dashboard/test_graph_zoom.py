"""Zooming and panning a graph with a mouse, a keyboard and fingers."""

import pytest
import pytest_asyncio
from playwright.async_api import expect

from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest
from tests.e2e.dashboard.browsing import press, shows, sign_in
from tests.support import graphs

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest_asyncio.fixture(loop_scope="session")
async def graph(site, page):
    """Open a run with a chain of 12 steps, and provide the element that scrolls its graph."""
    job = {"queue": "etl"}
    steps = [
        graphs.step(f"s{index}", *([f"s{index - 1}"] if index else []), job=job)
        for index in range(12)
    ]
    flow = await site.admin.add_flow(AddFlowRequest(root=graphs.root(*steps)))
    await page.set_viewport_size({"width": 1_440, "height": 900})
    await sign_in(page, f"/flows/{flow.flow_id}")
    return page.locator(".graph")


async def scale_of(graph):
    return await graph.locator("svg").evaluate("svg => svg.getScreenCTM().a")


async def scroll_of(graph):
    return await graph.evaluate("graph => graph.scrollLeft")


async def centre_of(graph, step):
    box = await graph.locator("a").nth(step).bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


async def test_mouse_zooms_at_the_pointer_and_drags_without_opening_a_step(site, page, graph):
    url = page.url
    fitted = await scale_of(graph)
    x, y = await centre_of(graph, 6)
    await page.mouse.move(x, y)
    await page.keyboard.down("Control")
    await page.mouse.wheel(0, -250)
    await page.keyboard.up("Control")
    await expect(page.locator("html[data-zoomed]")).to_be_attached()
    assert await scale_of(graph) == pytest.approx(2 * fitted, rel=0.01)
    zoomed_x, y = await centre_of(graph, 6)
    assert zoomed_x == pytest.approx(x, abs=3)

    before = await scroll_of(graph)
    await page.mouse.move(x, y)
    await page.mouse.down()
    await page.mouse.move(x - 100, y, steps=5)
    await page.mouse.up()
    await site.work("etl")
    await shows(page, "#steps", "Completed")
    assert page.url == url
    assert await scroll_of(graph) == pytest.approx(before + 100, abs=2)
    assert await scale_of(graph) == pytest.approx(2 * fitted, rel=0.01)
    async with page.expect_navigation(url="**/jobs/*"):
        await page.mouse.click(x - 100, y)


async def test_buttons_and_keys_zoom_and_pan(page, graph):
    fitted = await scale_of(graph)
    assert not await graph.evaluate("graph => graph.scrollWidth > graph.clientWidth")
    await press(page, "Full size")
    assert await scale_of(graph) == pytest.approx(1, rel=0.01)
    await press(page, "Fit to window")
    assert await scale_of(graph) == fitted

    await graph.press("+")
    assert await scale_of(graph) == pytest.approx(1.5 * fitted, rel=0.01)
    last_step = graph.locator("a").last
    await expect(last_step).not_to_be_in_viewport()
    for _ in range(10):
        await graph.press("ArrowRight")
    await expect(last_step).to_be_in_viewport()
    await graph.press("0")
    assert await scale_of(graph) == fitted


async def test_first_zoom_shows_the_failed_step(site, page, graph):
    await site.work("etl", error="Error: no space")
    await expect(graph.locator("a.failed")).to_be_attached()
    await press(page, "Full size")
    await expect(graph.locator("a.failed")).to_be_in_viewport(ratio=0.9)


async def test_fingers_pinch_and_swipe(page, graph):
    devtools = await page.context.new_cdp_session(page)
    await devtools.send(
        "Emulation.setTouchEmulationEnabled", {"enabled": True, "maxTouchPoints": 2}
    )
    fitted = await scale_of(graph)
    x, y = await centre_of(graph, 6)

    async def touch(kind, *offsets):
        points = [{"id": index, "x": x + offset, "y": y} for index, offset in enumerate(offsets)]
        await devtools.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})

    await touch("touchStart", -40, 40)
    await touch("touchMove", -80, 80)
    await touch("touchEnd")
    await expect(page.locator("html[data-zoomed]")).to_be_attached()
    assert await scale_of(graph) == pytest.approx(2 * fitted, rel=0.01)

    last_step = graph.locator("a").last
    await expect(last_step).not_to_be_in_viewport()
    await touch("touchStart", 400)
    for offset in range(300, -500, -100):
        await touch("touchMove", offset)
    await touch("touchEnd")
    await expect(last_step).to_be_in_viewport()
