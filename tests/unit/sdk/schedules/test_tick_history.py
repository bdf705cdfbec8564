"""Reading a schedule's history from Python."""

from datetime import UTC, date, datetime

import pytest

from anvilmq import Anvil, Graph, Job, testing

START = datetime(2027, 3, 1, tzinfo=UTC)

app = Anvil()
failing_days: set[int] = set()


@app.job(queue="reports", max_attempts=1)
async def report(job: Job) -> None:
    if job.tick_at and job.tick_at.day in failing_days:
        raise ValueError("no data")


async def run_three_nights(env: testing.Env) -> None:
    failing_days.add(2)
    await app.schedule("nightly", report.spec(), cron="30 2 * * *", time_zone="Europe/Berlin")
    await env.advance("72h")
    failing_days.clear()


async def test_ticks_are_listed_newest_first_and_filtered() -> None:
    async with testing.env(app, start=START) as env:
        await run_three_nights(env)
        assert [
            (tick.tick_at.isoformat(), tick.outcome) for tick in await app.ticks("nightly", limit=2)
        ] == [
            ("2027-03-03T02:30:00+01:00", "completed"),
            ("2027-03-02T02:30:00+01:00", "failed"),
        ]
        [failed] = await app.ticks("nightly", date(2027, 3, 2), outcomes=["failed"])
        assert (failed.source, failed.message) == ("schedule", "ValueError: no data")
        preview = await app.backfill("nightly", date(2027, 2, 28), dry_run=True)
        assert [run.earlier_outcome for run in preview] == [
            "unknown",
            "completed",
            "failed",
            "completed",
        ]
        with pytest.raises(ValueError, match="end: is exclusive"):
            await app.ticks("nightly", date(2027, 3, 2), date(2027, 3, 2))


async def test_history_option_keeps_a_number_of_flows() -> None:
    async with testing.env(app, start=START) as env:
        flow = report.spec(children={"child": report.spec()})
        await app.schedule("nightly", flow, cron="30 2 * * *", history=(1, 1))
        await env.advance("72h")
        assert [job.flow_id for job in await env.jobs(report)] == [
            (await app.ticks("nightly"))[0].run_id
        ] * 2
        with pytest.raises(TypeError, match="history applies only to a flow"):
            await app.schedule("single", report.spec(), cron="@daily", history=(1, 1))


async def test_failed_graph_names_its_step() -> None:
    async with testing.env(app, start=START) as env:
        graph = Graph("billing")
        graph.step("load", report.spec())
        await app.schedule("nightly", graph, cron="30 2 * * *")
        failing_days.add(1)
        await env.advance("3h")
        failing_days.clear()
        [tick] = await app.ticks("nightly")
        assert (tick.outcome, tick.failed_step) == ("failed", "load")


async def test_repair_retries_only_the_failed_step() -> None:
    async with testing.env(app, start=START) as env:
        graph = Graph("billing")
        graph.step("load", report.spec())
        await app.schedule("nightly", graph, cron="30 2 * * *")
        failing_days.update((1, 2))
        await env.advance("72h")
        failing_days.clear()
        plan = await app.repair("nightly", date(2027, 3, 1))
        assert [(one.action, one.steps) for one in plan.ticks] == [("retry", ["load"])] * 2 + [
            ("none", [])
        ]
        await env.advance("1m")
        assert [tick.outcome for tick in await app.ticks("nightly")] == ["completed"] * 3
        [scheduler] = await app.schedules()
        assert scheduler.repair is not None
        assert (scheduler.repair.state, scheduler.repair.completed_count) == ("completed", 2)


async def test_repair_of_too_many_ticks_names_the_argument() -> None:
    async with testing.env(app, start=START) as env:
        await app.schedule("often", report.spec(), every="100ms", suspended=True)
        await env.advance("17m")
        await app.schedule("often", report.spec(), cron="@yearly", suspended=False)
        with pytest.raises(
            ValueError, match=r"^start: the range has more than 10000 ticks to repair"
        ):
            await app.repair("often", date(2027, 3, 1), include=["skipped"])


async def test_repair_never_runs_a_rejected_day_even_after_its_run_is_gone() -> None:
    async with testing.env(app, start=START) as env:
        graph = Graph("billing")
        graph.step("load", report.spec(), depends_on=[graph.signal("approval")])
        await app.schedule("monthly", graph, cron="30 2 1 * *", history=(0, 0))
        await env.advance("3h")
        [tick] = await app.ticks("monthly")
        await app.flow(tick.run_id).reject("approval")
        await env.advance("1h")
        assert tick.run_id not in [job.job_id for job in await env.jobs()]
        plan = await app.repair("monthly", date(2027, 3, 1), include=["cancelled"], from_start=True)
        assert [(one.action, one.reason) for one in plan.ticks] == [
            ("none", "its approval was rejected")
        ]
