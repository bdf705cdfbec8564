"""Scheduled jobs executed by a worker in the test environment."""

import asyncio
from datetime import UTC, datetime

import pytest

from anvilmq import Anvil, Job, errors, testing
from tests.support.rules import rule


@rule("6.2")
@rule("6.4")
async def test_cron_job_runs_at_local_time_and_receives_its_tick(app: Anvil) -> None:

    @app.job(queue="reports")
    async def report(job: Job, args: str) -> str:
        return f"{args} {job.scheduler} {job.tick_at}"

    async with testing.env(app) as env:
        created = await app.schedule(
            "nightly", report.spec("pdf"), cron="30 2 * * *", time_zone="Europe/Berlin"
        )
        assert (env.now, created.next_tick_at) == (
            datetime(2027, 1, 15, 8, tzinfo=UTC),
            datetime(2027, 1, 16, 1, 30, tzinfo=UTC),
        )
        await env.advance("17h29m59s")
        assert await env.jobs() == []
        await env.advance("1s")
        [job] = await env.jobs(report, state="completed")
        assert (job.scheduler, job.result) == (
            "nightly",
            b'"pdf nightly 2027-01-16 01:30:00+00:00"',
        )


@rule("6.6")
async def test_forbid_policy_skips_overlapping_runs(app: Anvil) -> None:

    @app.job(queue="reports", attempt_timeout="25s", max_attempts=1)
    async def stuck(job: Job, args: None) -> None:
        await asyncio.Event().wait()

    async with testing.env(app) as env:
        await app.schedule("often", stuck.spec(None), every="10s", concurrency_policy="forbid")
        await env.advance("30s")
        [scheduler] = await app.schedules()
        assert (scheduler.run_count, scheduler.skipped_count, scheduler.last_state) == (
            1,
            2,
            "active",
        )


@rule("6.7")
async def test_lost_responses_create_no_duplicates(app: Anvil) -> None:

    @app.job(queue="reports")
    async def report(job: Job, args: None) -> None: ...

    async with testing.env(app) as env:
        env.lose_answer("UpsertScheduler")
        again = await app.schedule("yearly", report.spec(None), cron="@yearly")
        assert again.outcome == "unchanged"
        env.lose_answer("TriggerScheduler")
        handle = await app.trigger("yearly")
        assert not handle.existing, "a retried request is not an existing run"
        assert [job.job_id for job in await env.jobs(report)] == [handle.id]


@rule("6.7")
async def test_unschedule_stops_new_runs_and_keeps_existing_jobs(app: Anvil) -> None:

    @app.job(queue="reports")
    async def report(job: Job, args: None) -> str:
        return "done"

    async with testing.env(app) as env:
        await app.schedule("s", report.spec(None), every="10s")
        await env.advance("10s")
        assert await app.unschedule("s")
        await env.advance("60s")
        assert len(await env.jobs(report)) == 1
        with pytest.raises(errors.SchedulerNotFound):
            await app.trigger("s")
