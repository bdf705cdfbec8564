"""The ticks that version 0.7.0 stored have a history after an upgrade."""

from datetime import date, timedelta

import pytest

from anvilmq import Anvil
from anvilmq_proto.v1.job_service_pb2 import DeleteJobRequest, DeleteJobResponse
from anvilmq_proto.v1.scheduler_service_pb2 import ListTicksRequest, ListTicksResponse
from tests.compatibility import released_brokers
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import until

RELEASE = "3b696691"
SINCE = date(2020, 1, 1)


def reporting_app(url, fails):
    """Return an app whose job `report` takes its next outcome from `fails`."""
    app = Anvil(url)

    @app.job(queue="reports", max_attempts=1)
    async def report(job):
        if fails.pop(0):
            raise ValueError("no data")

    return app, report


async def outcomes(app):
    return [tick.outcome for tick in reversed(await app.ticks("often"))]


@pytest.mark.thorough
@rule("6.15")
async def test_earlier_ticks_take_the_outcome_of_their_stored_run_and_can_be_repaired(tmp_path):
    with released_brokers.data_writer(RELEASE, tmp_path) as broker:
        fails = [False, True, True]
        app, report = reporting_app(broker.url, fails)
        async with app:
            await app.schedule("often", report.spec(), every="100ms", limit=3)
            async with app.worker(concurrency=1):
                await until(lambda: not fails)
            [scheduler] = await app.schedules()
            await app.client.call(DeleteJobResponse, DeleteJobRequest(job_id=scheduler.last_job_id))
    with BrokerProcess(tmp_path) as broker:
        app, _ = reporting_app(broker.url, [False])
        async with app, app.worker():
            assert await outcomes(app) == ["completed", "failed", "unknown"]
            assert (await app.repair("often", SINCE)).selected_count == 1
            await until(lambda: outcomes(app), ["completed", "completed", "unknown"])


@pytest.mark.thorough
@rule("6.15")
async def test_earlier_backfills_count_for_their_ticks(tmp_path):
    with released_brokers.data_writer(RELEASE, tmp_path) as broker:
        fails = [True, True, False, True]
        app, report = reporting_app(broker.url, fails)
        async with app:
            await app.schedule("often", report.spec(), every="100ms", limit=2)
            async with app.worker(concurrency=1):
                await until(lambda: len(fails), 2)
                [scheduler] = await app.schedules()
                first_at = scheduler.last_tick_at - timedelta(milliseconds=100)
                for tick_at in (first_at, first_at - timedelta(seconds=1)):
                    await app.backfill("often", tick_at, tick_at + timedelta(milliseconds=1))
    with BrokerProcess(tmp_path) as broker:
        app, _ = reporting_app(broker.url, [False, False])
        async with app, app.worker():
            assert await outcomes(app) == ["failed", "completed", "failed"]
            page = await app.client.call(
                ListTicksResponse, ListTicksRequest(name="often", day_count=9)
            )
            assert sum(day.failed for day in page.days) == 2
            assert sum(day.completed for day in page.days) == 1
            plan = await app.repair("often", SINCE)
            assert [planned.action for planned in plan.ticks] == ["retry", "none", "retry"]
            await until(lambda: outcomes(app), ["completed"] * 3)
