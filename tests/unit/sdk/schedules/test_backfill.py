"""Backfilling a schedule from Python."""

import asyncio
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

from anvilmq import Anvil, Job, testing
from tests.support.rules import rule

MARCH_29 = date(2025, 3, 29)
APRIL_1 = date(2025, 4, 1)

app = Anvil()


@app.job(queue="reports", max_attempts=1)
async def report(job: Job, failing_day: int) -> None:
    await asyncio.sleep(0)
    if job.tick_at and job.tick_at.day == failing_day:
        raise ValueError("no data")


@rule("6.11")
async def test_runs_start_in_order_and_continue_after_a_failure() -> None:
    async with testing.env(app) as env:
        await app.schedule(
            "nightly", report.spec(30), cron="30 2 * * *", time_zone="Europe/Berlin", suspended=True
        )
        reported: list[Any] = []
        runs = await app.backfill("nightly", MARCH_29, APRIL_1, on_finish=reported.append)
        assert [(run.tick_at.isoformat(), run.state) for run in runs] == [
            ("2025-03-29T02:30:00+01:00", "completed"),
            ("2025-03-30T03:00:00+02:00", "failed"),
            ("2025-03-31T02:30:00+02:00", "completed"),
        ]
        assert "no data" in runs[1].message
        assert reported == runs
        assert sorted(job.job_id for job in await env.jobs(report)) == [run.id for run in runs]
        [scheduler] = await app.schedules()
        assert (scheduler.last_job_id, scheduler.last_result, scheduler.run_count) == (
            None,
            None,
            0,
        )


async def test_repeating_a_backfill_starts_only_new_runs_unless_the_key_changes() -> None:
    async with testing.env(app) as env:
        await app.schedule("nightly", report.spec(0), cron="@daily")
        env.lose_answer("TriggerScheduler")
        [first] = await app.backfill("nightly", MARCH_29, date(2025, 3, 30))
        runs = await app.backfill("nightly", MARCH_29, APRIL_1, parallel=2)
        assert (runs[0].id, [run.existing for run in runs]) == (first.id, [True, False, False])
        assert len(await env.jobs(report)) == 3
        await app.backfill("nightly", MARCH_29, APRIL_1, run_key="corrected")
        assert len(await env.jobs(report)) == 6


@pytest.mark.parametrize(
    ("zone", "day", "hours"),
    [
        ("Europe/Berlin", date(2025, 3, 30), 23),
        ("Europe/Berlin", date(2025, 10, 26), 25),
        # Havana skips midnight in March and repeats it in November.
        ("America/Havana", date(2025, 3, 9), 23),
        ("America/Havana", date(2025, 11, 2), 25),
        ("Pacific/Kiritimati", date(2025, 3, 30), 24),
    ],
)
async def test_date_covers_exactly_one_local_day(zone: str, day: date, hours: int) -> None:
    async with testing.env(app) as env:
        await app.schedule("often", report.spec(0), cron="*/10 * * * *", time_zone=zone, limit=2)
        runs = await app.backfill("often", day, day + timedelta(days=1), dry_run=True)
        assert len({run.tick_at for run in runs}) == len(runs) == 6 * hours
        assert {(run.tick_at.date(), run.state) for run in runs} == {(day, "planned")}
        assert await env.jobs() == []


async def test_range_is_limited_to_the_past_and_to_the_start_of_the_schedule() -> None:
    async with testing.env(app) as env:
        await app.schedule(
            "daily", report.spec(0), every="24h", start=datetime(2027, 1, 14, tzinfo=UTC)
        )
        assert env.now.date() == date(2027, 1, 15)
        for end in (None, date(2028, 1, 1)):
            runs = await app.backfill("daily", date(2027, 1, 1), end, dry_run=True)
            assert [run.tick_at.day for run in runs] == [14, 15]


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"start": "2025-03-29"}, TypeError, "start must be a date"),
        ({"start": date(2099, 1, 1)}, ValueError, "start: must be in the past"),
        ({"end": MARCH_29}, ValueError, "end: is exclusive"),
        ({"end": datetime.fromisoformat("2025-10-26T02:30")}, ValueError, "skips or repeats"),
        ({"parallel": 0}, ValueError, "parallel: must be 1 to 100"),
        ({"run_key": "k" * 81}, ValueError, "run_key: must be at most 80 bytes"),
        ({"paralel": 2}, TypeError, "unknown schedule option"),
    ],
)
async def test_invalid_argument_starts_nothing(
    arguments: dict[str, Any], error: type[Exception], message: str
) -> None:
    async with testing.env(app) as env:
        await app.schedule("nightly", report.spec(0), cron="@daily", time_zone="Europe/Berlin")
        with pytest.raises(error, match=message):
            await app.backfill("nightly", **{"start": MARCH_29, "end": APRIL_1, **arguments})
        assert await env.jobs() == []


async def plan_after_an_edit(before, after, start_hour, end_hour):
    """Run a schedule for two days, edit it, and plan a backfill of some hours of the first day."""
    midnight = datetime(2030, 3, 18, tzinfo=UTC)
    async with testing.env(app, start=midnight - timedelta(days=1)) as env:
        await app.schedule("sync", report.spec(0), cron=before)
        await env.advance("72h")
        await app.schedule("sync", report.spec(0), cron=after)
        start, end = (midnight + timedelta(hours=hour) for hour in (start_hour, end_hour))
        return await app.backfill("sync", start, end, dry_run=True)


@rule("6.11")
@pytest.mark.parametrize(
    ("before", "after", "hours", "count"),
    [
        ("10 * * * *", "40 * * * *", (1, 4), 3),
        ("10 * * * *", "40 * * * *", (1.5, 2), 1),
        ("40 * * * *", "10 * * * *", (1, 2), 1),
        ("0 2 * * *", "0 * * * *", (5, 8), 3),
    ],
)
async def test_plan_names_the_completed_work_of_an_earlier_schedule(before, after, hours, count):
    runs = await plan_after_an_edit(before, after, *hours)
    assert [run.overlapped_outcome for run in runs] == ["completed"] * count
    assert "was not a tick before an edit, and overlaps the completed tick at" in runs[0].warning


@rule("6.11")
@pytest.mark.parametrize(
    ("before", "after", "hours", "outcome"),
    [
        ("0 2 * * *", "0 22 * * *", (0, 24), "completed"),
        ("0 * * * *", "0 */2 * * *", (1, 7), "completed"),
        ("10 * * * *", "40 * * * *", (-40, -30), "unknown"),
    ],
)
async def test_recorded_and_earlier_times_overlap_nothing(before, after, hours, outcome):
    runs = await plan_after_an_edit(before, after, *hours)
    assert {(run.earlier_outcome, run.warning) for run in runs} == {(outcome, "")}
