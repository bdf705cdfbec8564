"""The overview and the calendar show how much of a scheduler's work is missing."""

import re
from datetime import date

import pytest

from anvilmq_dashboard.presentation.tick_calendar import Calendar, Share
from anvilmq_proto.v1.queue_service_pb2 import UpdateQueueRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TickDay
from tests.support.dashboard_site import site_with_history

TODAY = date(2030, 12, 24)


@pytest.fixture
async def site():
    async with site_with_history(0) as site:
        yield site


async def todays_cell(site):
    html = (await site.http.get("/scheduler?name=sync")).text
    return re.search(r'<a class="\w+" href="[^"]*" data-day="2030-12-24".*?</a>', html)[0]


async def test_ticks_that_were_skipped_for_lack_of_a_worker_need_attention(site):
    await site.schedule(
        "sync", "stock", "0 * * * *", concurrency_policy="CONCURRENCY_POLICY_FORBID"
    )
    for _ in range(3):
        await site.engine.advance(3_600_000)
    await site.work("stock")
    assert "Scheduler sync has ticks that did not complete 2 skipped" in await site.read("/")
    assert "data-attention" in await todays_cell(site)


async def test_rare_failure_of_a_frequent_schedule_is_only_mentioned(site):
    await site.schedule("sync", "stock", "* * * * *")
    for error in ("Timeout: no response", *[""] * 10):
        await site.engine.advance(60_000)
        await site.work("stock", error=error)
    text = await site.read("/")
    assert "has ticks that did not complete" not in text
    assert "A few ticks did not complete in sync" in text
    cell = await todays_cell(site)
    assert cell.startswith('<a class="completed"')
    assert re.findall(r'<rect class="(\w+)"', cell) == ["failed", "completed"]


async def test_overview_lists_a_failing_scheduler_once(site):
    await site.schedule("sync", "stock", "0 * * * *")
    await site.engine.advance(3_600_000)
    await site.work("stock", error="Timeout: no response")
    text = await site.read("/")
    assert text.count("Scheduler sync") == 1
    assert "Not completed: 1 failed since 2030-12-24" in text


@pytest.mark.parametrize("path", ["/", "/queue?name=dead"])
async def test_dead_letters_call_for_a_redrive(site, path):
    request = UpdateQueueRequest(queue="mail", config={"dead_letter_queue": "dead"})
    await site.admin.update_queue(request)
    await site.add_failed("mail")
    text = await site.read(path)
    assert "dead has 1 dead letter" in text
    assert "start a worker" not in text


def test_shares_are_proportional():
    day = Calendar([TickDay(date="2030-12-24", skipped=18, completed=6)], TODAY).day(TODAY)
    assert day.shares == [Share("skipped", 0, 75), Share("completed", 75, 25)]


def test_day_has_its_worst_outcome_if_the_broker_does_not_judge_it():
    day = Calendar([TickDay(date="2030-12-24", failed=1, completed=999)], TODAY).day(TODAY)
    assert day.outcome == "failed"
