"""Starting and comparing the runs of a template, and the accessibility of every page."""

import json

import pytest
from playwright.async_api import expect

from tests.e2e.dashboard.accessibility import serious_violations
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.support import graphs

pytestmark = pytest.mark.asyncio(loop_scope="session")

MARKUP = "\"'></textarea></option><b class=injected>"


async def submit(page):
    async with page.expect_navigation():
        await press(page, "Start")


async def test_template_is_started_with_the_keyboard_and_run_again_after_a_failure(site, page):
    await site.add_report_template()
    await sign_in(page, "/templates")
    await follow(page, "sales-report")
    await page.get_by_role("button", name="Run…").focus()
    await page.keyboard.press("Enter")
    await expect(page.get_by_label("day")).to_be_focused()
    for text in ("2030-01-31", "us", "2.5", "0.75", "t", '{"team": "web"}', '["a", 1]'):
        await page.keyboard.press("Control+a")
        await page.keyboard.type(text)
        await page.keyboard.press("Tab")
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")

    await shows(page, "#param-shards-help [role=alert]", "integer")
    await expect(page.get_by_label("shards")).to_be_focused()
    await expect(page.get_by_label("shards")).to_have_value("2.5")
    await page.keyboard.press("Control+a")
    await page.keyboard.type("3")
    async with page.expect_navigation():
        await page.keyboard.press("Enter")
    await site.work("reports")
    await site.work("reports", error="Error: the totals differ")
    await shows(page, "#causes", "the totals differ")

    await follow(page, "Template")
    await page.locator("#runs tr", has_text="validate").get_by_role("link", name="Failed").click()
    await shows(page, "main", "the totals differ")
    await page.go_back()
    await page.locator("#runs thead a").click()
    await press(page, "Run again…")
    await submit(page)
    [job] = await site.claim("reports")
    assert json.loads(job.data) == ["2030-01-31", "us", 3, 0.75, True, {"team": "web"}, ["a", 1]]


async def test_markup_in_a_template_stays_text(site, page):
    values = {"line": MARKUP, "lines": f"\n{MARKUP}\n", "choice": MARKUP}
    parameters = [
        {"name": name, "description": MARKUP, "default_json": json.dumps(text)}
        for name, text in values.items()
    ]
    parameters[-1]["enum_json"] = [json.dumps(MARKUP)]
    job = graphs.step(
        "echo",
        data={name: f"$(params.{name})" for name in values},
        job={"queue": "q", "name": MARKUP},
    ).job
    await site.store_template("markup", {"job": job}, parameters=parameters, description=MARKUP)
    await sign_in(page, "/template?name=markup")
    await press(page, "Run…")
    await shows(page, "dialog", MARKUP)
    assert await page.locator(".injected").count() == 0
    await submit(page)
    assert json.loads((await site.claim("q"))[0].data) == values
    for path in ("/templates", "/template?name=markup"):
        await page.goto(path)
        await shows(page, "main", MARKUP)
        assert await page.locator(".injected").count() == 0


@pytest.mark.timeout(600)
async def test_no_page_has_a_serious_accessibility_violation(site, page):
    paths, violations = await site.populate(), []

    async def check(name):
        violations.extend((name, *violation) for violation in await serious_violations(page))

    await page.goto("/")
    await check("sign-in")
    await sign_in(page)
    for name, path in (paths | {"not-found": "/queue?name=missing"}).items():
        await page.goto(path)
        await check(name)
    for name, button in {
        "nested-graph": "Review…",
        "failed-job": "Delete",
        "template": "Run…",
    }.items():
        await page.goto(paths[name])
        await press(page, button)
        await page.wait_for_selector("dialog[open]")
        await check(button)
    await press(page, "Start")
    await shows(page, "dialog", "Enter a value")
    await check("invalid form")
    assert not violations, "\n".join(map(str, violations))
