"""The built manual fits in a desktop window and on a phone, and its search finds the guides."""

import contextlib
import functools
import http.server
import json
import re
import threading

import pytest
from playwright.async_api import TimeoutError as PlaywrightTimeoutError
from playwright.async_api import expect

from tests.unit.repository.tree import ROOT
from tools import manual

pytestmark = pytest.mark.asyncio(loop_scope="session")

# The theme puts each table in a box that scrolls.
MEASURE = """() => {
    const boxes = [...document.querySelectorAll(".md-typeset__scrollwrap")];
    return {
        page: document.documentElement.scrollWidth > innerWidth,
        unboxed: document.querySelectorAll("article table").length - boxes.length,
        wide: boxes.filter((box) => box.scrollWidth > box.clientWidth + 1).length,
        outside: boxes.some((box) => box.getBoundingClientRect().right > innerWidth + 1),
    };
}"""


class QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual")
    manual.build(ROOT, directory)
    return directory


@pytest.fixture(scope="module")
def url(built):
    handler = functools.partial(QuietHandler, directory=built)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("query", "guide"),
    [
        ("retry", "retries"),
        ("timeout", "retries"),
        ("rate limit", "queues"),
        ("priority", "job-options"),
    ],
)
async def test_search_finds_the_main_guide_first(browser, url, query, guide):
    async with await browser.new_context() as context:
        page = await context.new_page()
        await page.goto(f"{url}/index.html")
        await page.locator(".md-search__button").click()
        results = page.locator("ol li a[href^='http']")

        while not await results.count():
            # The search ignores a query until its index has loaded.
            await page.get_by_placeholder("Search").clear()
            await page.get_by_placeholder("Search").fill(query)
            with contextlib.suppress(PlaywrightTimeoutError):
                await results.first.wait_for(timeout=5_000)
        await expect(results.first).to_have_attribute("href", re.compile(f"/howto/{guide}.html"))


@pytest.mark.thorough
@pytest.mark.timeout(900)
async def test_no_page_overflows_and_tables_scroll_only_on_a_phone(browser, built, url):
    problems = []
    index = json.loads((built / "search.json").read_text())
    async with await browser.new_context() as context:
        page = await context.new_page()
        # Indexing the site again for each page would take most of the time.
        await page.route("**/search.json", lambda route: route.fulfill(json=index | {"items": []}))
        for path in sorted(built.rglob("*.html")):
            await page.goto(f"{url}/{path.relative_to(built)}")
            for width in (1_300, 390):
                await page.set_viewport_size({"width": width, "height": 800})
                size = await page.evaluate(MEASURE)
                is_wide = size["wide"] and (width > 390 or path.name == "resources.html")
                if size["page"] or size["unboxed"] or size["outside"] or is_wide:
                    problems.append((path.name, width, size))
    assert problems == []
