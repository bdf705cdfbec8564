"""Manual runs, marked ticks and moved schedules, from Python."""

from datetime import UTC, date, datetime

import pytest

from anvilmq import Anvil, Job, testing

START = datetime(2027, 3, 1, tzinfo=UTC)
FIRST = date(2027, 3, 1)
SECOND = date(2027, 3, 2)

app = Anvil()


@app.job(queue="reports", max_attempts=1)
async def report(job: Job) -> None:
    if job.tick_at == datetime(2027, 3, 1, 2, tzinfo=UTC):
        raise ValueError("no data")


async def test_day_that_was_run_by_hand_is_named_and_then_marked() -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("nightly", report.spec(), cron="0 2 * * *")
        await env.advance("3h")
        run = await app.trigger("nightly")
        await env.advance("1s")
        [tick] = await app.ticks("nightly")
        assert [(one.run_id, one.outcome) for one in tick.manual_runs] == [(run.id, "completed")]
        plan = await app.repair("nightly", date(2027, 2, 28))
        assert plan.selected_count == 0
        assert plan.manual_runs == tick.manual_runs
        assert [period.tick_at.day for period in plan.unrecorded] == [28]
        assert await app.mark_ticks_done("nightly", FIRST, SECOND, note="by hand") == 1
        [tick] = await app.ticks("nightly")
        assert (tick.outcome, tick.source, tick.message) == ("completed", "marked", "by hand")


@pytest.mark.parametrize("hour", [0, 4])
async def test_backfill_preview_has_the_outcomes_from_before_a_move(hour: int) -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("nightly", report.spec(), cron="0 2 * * *")
        await env.advance("30h")
        await app.schedule("nightly", report.spec(), cron=f"0 {hour} * * *")
        preview = await app.backfill("nightly", FIRST, dry_run=True)
        assert [run.earlier_outcome for run in preview] == ["failed", "completed"]


@pytest.mark.parametrize("day", [1, 2, 3])
@pytest.mark.parametrize("edit", [{}, {"cron": "0 4 * * *"}, {"time_zone": "America/New_York"}])
@pytest.mark.parametrize("is_resumed", [False, True])
async def test_backfill_preview_names_a_manual_run_in_a_suspension_before_a_move(
    day: int, edit: dict[str, str], is_resumed: bool
) -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("nightly", report.spec(), cron="0 2 * * *", suspended=True)
        await env.advance(f"{24 * day - 21}h")
        manual = await app.trigger("nightly")
        await env.advance(f"{81 - 24 * day}h")
        timing = {"cron": "0 2 * * *"} | edit
        await app.schedule("nightly", report.spec(), **timing, suspended=not is_resumed)
        expected = [manual.id if one == day else "" for one in (1, 2, 3)]
        preview = await app.backfill("nightly", FIRST, dry_run=True)
        assert [run.manual_run_id for run in preview] == expected
        [run] = await app.backfill(
            "nightly", date(2027, 3, day), date(2027, 3, day + 1), dry_run=True
        )
        assert run.manual_run_id == manual.id


async def test_warnings_of_a_trigger_and_an_edit_are_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("nightly", report.spec(), cron="0 1 * * *")
        await env.advance("3h")
        assert "schedule_warning" not in caplog.text
        await app.trigger("nightly")
        assert "schedule_warning: This run may repeat the work" in caplog.text
        await app.schedule("nightly", report.spec(), cron="0 23 * * *")
        assert caplog.text.count("next tick of nightly is at 2027-03-02T23:00:00+00:00") == 1


@pytest.mark.parametrize(("hour", "zone"), [(2, "America/New_York"), (22, "Asia/Tokyo")])
async def test_date_selects_the_tick_that_had_it_before_a_zone_edit(hour: int, zone: str) -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("nightly", report.spec(), cron=f"0 {hour} * * *")
        await env.advance("72h")
        await app.schedule("nightly", report.spec(), cron=f"0 {hour} * * *", time_zone=zone)
        [tick] = await app.ticks("nightly", SECOND, date(2027, 3, 3))
        assert tick.tick_at.isoformat() == f"2027-03-02T{hour:02}:00:00+00:00"
