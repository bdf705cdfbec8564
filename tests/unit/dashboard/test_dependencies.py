"""The pages of schedulers that wait for each other, after a failed import."""

import asyncio
from functools import partial

import pytest

from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest
from tests.support.dashboard_site import site_with_history, text_of
from tests.support.rules import rule
from tests.support.waiting import until
from tests.unit.dashboard.forms import actions_of, confirm, post, settle

pytestmark = rule("6.23")


@pytest.fixture
async def site():
    async with site_with_history(1) as site:
        await site.schedule("fetch", "new-imports", "0 2 * * *")
        await site.schedule("sales", "new-reports", "0 2 * * *", after=[{"scheduler": "fetch"}])
        await site.engine.advance(86_400_000)
        await site.work("new-imports", error="ValueError: no file")
        response = await site.admin.get_scheduler(GetSchedulerRequest(name="sales"))
        site.date = response.scheduler.health.awaited_tick.local[:10]
        yield site


async def test_page_links_to_the_awaited_tick(site):
    page = await site.http.get("/scheduler?name=sales")
    awaited = f"the tick of fetch at {site.date}T02:00:00"
    assert f"A tick is waiting for {awaited}" in text_of(page)
    assert page.text.count(f'href="/scheduler?name=fetch&amp;day={site.date}#ticks"') == 2
    assert f"1 unfinished; it is waiting for {awaited}" in page.text
    assert "Mark as done…" in text_of(page)


async def test_tick_that_waits_for_a_missing_scheduler_can_be_marked_as_done(site):
    await site.schedule("sales", "new-reports", "0 2 * * *", after=[{"scheduler": "absent"}])
    assert "Mark as done…" in await site.read("/scheduler?name=sales")


async def test_pages_show_both_directions(site):
    assert "Runs after fetch" in await site.read("/scheduler?name=sales")
    assert "Needed by sales" in await site.read("/scheduler?name=fetch")


async def test_plan_of_a_repair_names_the_released_tick(site):
    plan = await site.http.post("/plan/repair?name=fetch", data={"start": f"{site.date}T00:00"})
    assert f"This releases the waiting ticks of sales at {site.date} 02:00" in text_of(plan)


async def test_backfill_starts_without_its_input_only_after_a_warning(site):
    prompt = await site.http.post("/save/backfill?name=sales", data={"start": f"{site.date}T00:00"})
    assert "This starts 1 run without waiting for other schedulers" in text_of(prompt)
    assert await site.claim("new-reports") == []
    progress = asyncio.create_task(site.http.post(actions_of(prompt)[0]))
    [job] = await until(partial(site.claim, "new-reports"))
    await settle(site, job, "COMPLETE")
    assert "Started 1 of 1 run" in text_of(await progress)


async def test_run_now_names_the_missing_input(site):
    prompt = await post(site, "/actions/run-scheduler?id=sales")
    assert "This run needs the tick of fetch" in text_of(prompt)
    assert await site.claim("new-reports") == []
    await confirm(site, prompt)
    assert len(await site.claim("new-reports")) == 1
