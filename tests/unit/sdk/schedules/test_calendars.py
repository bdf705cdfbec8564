"""Business calendars, from Python."""

from datetime import UTC, date, datetime

import pytest

from anvilmq import Anvil, Job, errors, testing
from tests.support.rules import rule

START = datetime(2027, 3, 30, 6, tzinfo=UTC)
PAYROLL = {
    "cron": ["0 9 1 * *", "0 18 L * *"],
    "time_zone": "Europe/Berlin",
    "business_day": -1,
    "exclude_dates": {date(2027, 3, 31), "04-01"},
}

app = Anvil()


@app.job(queue="payroll")
async def pay(job: Job) -> None:
    pass


@rule("6.21")
async def test_preview_runs_history_and_backfill_have_the_same_times() -> None:
    expected = [datetime(2027, 3, 30, 7, tzinfo=UTC), datetime(2027, 3, 30, 16, tzinfo=UTC)]
    async with testing.env(app, start=START) as env:
        assert (await app.preview(**PAYROLL, count=2)).ticks == expected
        await app.schedule("payroll", pay.spec(), **PAYROLL)
        await env.advance("11h")
        ticks = await app.ticks("payroll")
        assert sorted(tick.tick_at for tick in ticks) == expected
        assert {tick.outcome for tick in ticks} == {"completed"}
        runs = await app.backfill("payroll", START.date())
        assert [run.tick_at for run in runs] == expected


async def test_scheduler_reports_its_calendar() -> None:
    async with testing.env(app, start=START):
        stored = await app.schedule("payroll", pay.spec(), **PAYROLL, every_weeks=2, start=START)
    assert (stored.cron, stored.extra_crons) == ("0 9 1 * *", ("0 18 L * *",))
    assert stored.exclude_dates == ("04-01", "2027-03-31")
    assert (stored.every_weeks, stored.business_day) == (2, -1)


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"cron": []}, ValueError, "cron: must have at least one expression"),
        (
            {"exclude_dates": "12-24"},
            TypeError,
            r"exclude_dates: must be a list, such as \['12-24'",
        ),
        ({"exclude_dates": [START]}, TypeError, "exclude_dates: must contain only dates"),
        ({"business_day": 0}, ValueError, "business_day: cannot be 0"),
        ({"every_weeks": 2}, errors.ScheduleInvalid, "needs a first week"),
    ],
)
async def test_mistake_names_its_option(options, error, message) -> None:
    async with testing.env(app, start=START):
        with pytest.raises(error, match=message):
            await app.schedule("payroll", pay.spec(), **{"cron": "@daily", **options})
