"""Run now and Suspend ask first if they affect a tick, after the weekend of `schedule_year`."""

import re
from html import unescape

import pytest

from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest, TriggerSchedulerRequest
from tests.support.dashboard_site import site_with_history, text_of
from tests.unit.dashboard.forms import actions_of, confirm, post

RUN_NOW = "/actions/run-scheduler?id=close-books"


@pytest.fixture
async def site():
    async with site_with_history(25) as site:
        yield site


async def click(site, prompt, label):
    button = rf'action="([^"]+)" data-action><button[^>]*>{label}<'
    response = await post(site, unescape(re.search(button, prompt.text)[1]))
    await site.engine.advance(1)
    return response


async def test_each_choice_has_its_date_and_steps(site):
    text = text_of(await post(site, RUN_NOW))
    assert "Finish the tick of 2030-12-01 06:00 It failed. A repair retries publish" in text
    assert "Start an extra run for 2030-12-24" in text
    assert "these completed steps would run again: 'extract', 'load'" in text
    assert "anvilmq schedule repair" not in text
    assert await site.claim("close-books") == []


@pytest.mark.parametrize(
    ("label", "step"), [("Finish this tick", "publish"), ("Start an extra run", "extract")]
)
async def test_choice_starts_only_its_own_run(site, label, step):
    await click(site, await post(site, RUN_NOW), label)
    assert [job.name for job in await site.claim("close-books", 5)] == [step]


async def test_skipped_tick_can_be_finished(site):
    await site.schedule(
        "sync", "stock", "* * * * *", concurrency_policy="CONCURRENCY_POLICY_FORBID"
    )
    for _ in range(3):
        await site.engine.advance(60_000)
    await site.work("stock")
    prompt = await post(site, "/actions/run-scheduler?id=sync")
    assert "2030-12-24 09:45 It was skipped. A repair starts a new run" in text_of(prompt)
    assert "Repairing 1 tick of sync" in text_of(await click(site, prompt, "Finish this tick"))


async def test_user_who_cannot_repair_gets_only_the_extra_run(site):
    [caller] = [caller for caller in site.callers.values() if caller.name == "admin"]
    caller.grants.pop("admin")
    text = text_of(await post(site, RUN_NOW))
    assert "Finish this tick" not in text
    assert "Start an extra run" in text


async def test_suspension_asks_first_if_it_skips_waiting_ticks(site):
    await site.schedule(
        "sync",
        "stock",
        "* * * * *",
        concurrency_policy="CONCURRENCY_POLICY_FORBID",
        latest_waits=True,
    )
    await site.engine.advance(60_000)
    await site.claim("stock")
    await site.engine.advance(60_000)
    prompt = await post(site, "/actions/suspend-scheduler?id=sync")
    assert "skips 1 waiting tick. To run skipped ticks later, use “Repair”" in text_of(prompt)
    stored = await site.admin.get_scheduler(GetSchedulerRequest(name="sync"))
    assert not stored.scheduler.spec.suspended
    assert "Suspended sync. Suspending sync skips 1" in text_of(await confirm(site, prompt))


async def test_extra_run_is_refused_if_another_tab_has_finished_the_tick(site):
    prompt = await post(site, RUN_NOW)
    await click(site, prompt, "Finish this tick")
    await site.work("close-books")
    [extra_run] = [url for url in actions_of(prompt) if "run-scheduler" in url]
    assert (await site.http.post(extra_run)).status_code == 409
    assert await site.claim("close-books") == []


async def test_question_names_no_button_that_it_lacks(site):
    await click(site, await post(site, RUN_NOW), "Start an extra run")
    text = text_of(await post(site, RUN_NOW))
    assert "may have done its work, so it runs only on request. Repair this day…" in text
    assert "Include manually run" not in text


async def test_warnings_about_the_latest_tick_are_marked_as_such(site):
    request = TriggerSchedulerRequest(name="close-books", dry_run=True)
    response = await site.admin.trigger_scheduler(request)
    not_done, repeats, objection = response.warnings
    assert repeats.startswith("This run may repeat the work")
    assert response.latest_tick_warnings == [not_done, objection]
