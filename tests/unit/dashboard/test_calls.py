"""The number of calls that a page makes."""

from datetime import UTC, datetime, timedelta

import pytest

from anvilmq import errors
from anvilmq._transport.channel import Channel
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from tests.support.dashboard_site import text_of
from tests.support.sample_shop import spec

HOUR_MS = 3_600_000
# The broker counts ticks for only 400 days, so the failed ones are from the latest New Year's Day.
YEAR = (datetime.now(UTC) - timedelta(days=1)).year
TICK_AT_MS = int(datetime.fromisoformat(f"{YEAR}-01-01T02:00+01:00").timestamp()) * 1000


@pytest.fixture
async def troubled(site):
    """A site with failed jobs, a halted group, 1,000 queues, and schedulers whose runs failed."""
    for name in ("mail", "sms"):
        await site.add_failed(name, error=f"Timeout: no {name}")
    await site.halt_group("ledger", "account-1")
    await site.schedule("healthy", "reports")
    await site.schedule("manual", "manual", "@manual")
    await site.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name="manual"))
    await site.work("manual", error="Refused: try later")
    for name in ("mail-digest", "sync"):
        await site.schedule(name, name, "0 2 1 1 *")
        request = scheduler_api.TriggerSchedulerRequest(name=name, tick_at_ms=TICK_AT_MS)
        await site.admin.trigger_scheduler(request)
        await site.work(name, error="Refused: try later")
    jobs = [spec(f"tenant-{number}", delay_ms=HOUR_MS) for number in range(994)]
    await site.admin.add_job_bulk(job_api.AddJobBulkRequest(jobs=jobs))
    return site


def intercept(monkeypatch, on_request):
    unary = Channel.unary

    async def intercepted(self, rpc, request, **options):
        on_request(request)
        return await unary(self, rpc, request, **options)

    monkeypatch.setattr(Channel, "unary", intercepted)


async def test_overview_makes_five_calls_for_its_problems_and_one_for_its_details(
    troubled, monkeypatch
):
    requests = []
    intercept(monkeypatch, requests.append)
    text = await troubled.read("/")
    assert len(requests) == 6
    assert "mail has 1 failed job Timeout: no mail" in text
    assert "account-1 stopped after CardDeclined" in text
    assert "Scheduler manual is failing" in text
    assert "Scheduler sync has ticks that did not complete" in text
    assert "The charts leave out 180 less active queues" in text


async def test_schedulers_page_makes_two_calls(troubled, monkeypatch):
    requests = []
    intercept(monkeypatch, requests.append)
    page = await troubled.http.get("/schedulers")
    assert len(requests) == 2
    assert text_of(page).count("At 02:00, on day 1 of January") == 3
    assert page.text.count(f'title="{YEAR}-01-01 02:00: failed"') == 2
    assert page.text.count('title="Failed, added') == 1


async def test_pages_show_only_the_queues_of_the_token(troubled):
    await troubled.sign_in("mailer")
    for path in ("/", "/schedulers", "/workers"):
        text = await troubled.read(path)
        assert "mail-digest" in text
        assert "sync" not in text


async def test_details_are_limited_to_twenty_queues(site):
    with pytest.raises(errors.InvalidArgument, match="at most 20 items, got 21"):
        await site.admin.get_queue_details(queue_api.GetQueueDetailsRequest(queues=["mail"] * 21))
