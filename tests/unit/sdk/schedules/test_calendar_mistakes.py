"""Calendars that would silently run on other days than their authors meant."""

from datetime import UTC, date, datetime

import pytest

from anvilmq import Anvil, Job, errors, graphs, testing
from anvilmq_broker.domain.schedules import first_weeks, tick_records
from anvilmq_handlers import details
from tests.support.rules import rule

pytestmark = rule("6.21")

app = Anvil()
START = datetime(2029, 12, 15, tzinfo=UTC)
FRIDAY_NOON = datetime(2030, 1, 4, 12, tzinfo=UTC)
ROTA = {"cron": "0 9 * * MON-FRI", "every_weeks": 2, "start": FRIDAY_NOON}


@app.job(queue="reports")
async def report(job: Job) -> dict[str, str]:
    variables = details.variables(job)
    return {name: value for name, value in variables.items() if "TICK" in name}


async def first_days(count, **options):
    return [tick.day for tick in (await app.preview(count=count, **options)).ticks]


@pytest.mark.parametrize(
    ("options", "days"),
    [
        ({}, [7, 8, 9, 10, 11, 21]),
        ({"exclude_dates": ["2030-01-07"]}, [8, 9, 10, 11, 21, 22]),
        ({"cron": ["0 9 * * MON", "0 9 * * FRI"]}, [7, 11, 21, 25]),
        ({"cron": "0 9 * * FRI"}, [18, 1, 15]),
    ],
    ids=["weekdays", "holiday", "expressions", "one weekday"],
)
async def test_alternate_weeks_are_not_split(options, days):
    async with testing.env(app, start=START):
        assert await first_days(len(days), **ROTA | options) == days


async def test_stored_schedule_keeps_its_weeks_until_its_start_changes(monkeypatch):
    async with testing.env(app, start=START) as env:
        with monkeypatch.context() as earlier_release:
            day = tick_records.day_of(int(FRIDAY_NOON.timestamp()) * 1_000, "")
            earlier_release.setattr(first_weeks, "first_day", lambda _spec: day)
            await app.schedule("rota", report.spec(), **ROTA)
        assert (await app.schedule("rota", report.spec(), **ROTA)).outcome == "unchanged"
        await app.schedule("rota", report.spec(), **ROTA | {"cron": "0 10 * * MON-FRI"})
        await env.advance("35d")
        days = [tick.tick_at.day for tick in reversed(await app.ticks("rota"))]
        assert days == [7, 8, 9, 10, 18]
        planned = await app.backfill("rota", date(2030, 1, 1), dry_run=True)
        assert [run.tick_at.day for run in planned] == days
        moved = await app.schedule(
            "rota", report.spec(), **ROTA | {"start": FRIDAY_NOON.replace(hour=13)}
        )
        assert moved.next_tick_at == datetime(2030, 1, 21, 9, tzinfo=UTC)


@pytest.mark.parametrize("cron", ["0 2 * * *", "0 2 * * MON-FRI"])
@pytest.mark.parametrize("business_day", [3, -1])
async def test_business_day_without_an_effect_is_rejected(cron, business_day):
    async with testing.env(app, start=START):
        with pytest.raises(errors.ScheduleInvalid, match="has no effect"):
            await app.schedule("close", report.spec(), cron=cron, business_day=business_day)
        assert await first_days(6, cron=cron, business_day=1) == [17, 18, 19, 20, 21, 24]


@pytest.mark.parametrize(
    ("options", "has_warning"),
    [
        ({"cron": "0 2 1 * *"}, True),
        ({"cron": "0 2 1 * *", "business_day": 1}, False),
        ({"cron": "0 2 1,15 * *"}, False),
        ({"cron": "0 2 * * *"}, False),
    ],
)
async def test_holiday_that_removes_the_only_run_of_a_month_gets_a_warning(options, has_warning):
    async with testing.env(app, start=START):
        preview = await app.preview(exclude_dates=["01-01"], **options)
    assert any("that month has no run" in warning for warning in preview.warnings) is has_warning


async def test_scheduled_flow_keeps_holidays_from_a_generator():
    async with testing.env(app, start=START):
        flow = graphs.chain(report.spec())
        holidays = (day for day in [date(2029, 12, 15)])
        scheduler = await app.schedule("close", flow, cron="0 2 * * *", exclude_dates=holidays)
        assert scheduler.next_tick_at == datetime(2029, 12, 16, 2, tzinfo=UTC)


async def test_empty_mapping_of_holidays_is_refused():
    async with testing.env(app, start=START):
        with pytest.raises(ValueError, match=r"exclude_dates.*pass years="):
            await app.schedule("close", report.spec(), cron="0 2 * * *", exclude_dates={})


@rule("6.22")
async def test_handler_gets_the_local_dates_of_its_tick_and_the_previous_one():
    async with testing.env(app, start=START) as env:
        await app.schedule(
            "daily", report.spec(), cron="30 0 * * MON-FRI", time_zone="Europe/Berlin"
        )
        await env.advance("2d")
        [tick] = await app.ticks("daily")
        assert await app.handle(tick.run_id).result() == {
            "ANVILMQ_JOB_TICK_AT": "2029-12-16T23:30:00Z",
            "ANVILMQ_JOB_TICK_DATE": "2029-12-17",
            "ANVILMQ_JOB_PREVIOUS_TICK_AT": "2029-12-13T23:30:00Z",
            "ANVILMQ_JOB_PREVIOUS_TICK_DATE": "2029-12-14",
        }
