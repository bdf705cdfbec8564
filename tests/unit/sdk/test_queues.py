"""Configuring, pausing and limiting queues through the SDK."""

import asyncio
from datetime import timedelta

import pytest

from anvilmq import Anvil, Job, RateLimit, Release, errors, exponential, testing
from tests.support.rules import rule


async def test_settings_round_trip_and_can_be_cleared(harness):
    settings = {
        "max_active": 1,
        "rate_limit": RateLimit(2, timedelta(minutes=1)),
        "max_jobs": 3,
        "defaults": {
            "max_stalled": 0,
            "lease": timedelta(seconds=5),
            "backoff": exponential("1s", max="2s", jitter=0),
        },
        "max_completed": 0,
        "max_failed": 6,
        "group_concurrency": 7,
        "group_rate_limit": RateLimit(8, timedelta(milliseconds=250)),
        "on_group_failure": "halt",
        "ordering_delay": timedelta(seconds=9),
    }
    queue = harness.app.queue("mail")
    assert (await queue.update(**settings)).settings == settings
    cleared = {"rate_limit": None, "defaults": {}, "max_active": 0}
    await queue.update(**cleared)
    assert (await queue.info()).settings == settings | cleared
    await queue.reset()
    assert (await queue.info()).settings["max_completed"] == 1_000_000


async def test_sending_back_the_settings_adds_no_count_to_a_retention_time(harness):
    queue = harness.app.queue("mail")
    settings = (await queue.update(defaults={"retain_completed": "30d"})).settings
    assert "max_completed" not in settings
    assert (await queue.update(**settings)).settings == settings
    assert (await queue.update(max_completed=1_000_000)).settings["max_completed"] == 1_000_000


@pytest.mark.parametrize(
    ("settings", "error", "message"),
    [
        ({"concurrency": 1}, TypeError, "max_active"),
        ({"retain_completed": "7d"}, TypeError, "pass defaults={'retain_completed': '7d'}"),
        ({"rate_limit": "10"}, ValueError, "rate_limit: .*10/s"),
        ({"rate_limit": "0/s"}, ValueError, "rate_limit"),
        ({"defaults": {"priority": 1}}, TypeError, "defaults: .*priority"),
        ({"defaults": {"lease": "1ms"}}, errors.InvalidArgument, "config.defaults.lease_ms"),
        ({"max_active": -1}, errors.InvalidArgument, "config.max_active"),
    ],
)
async def test_invalid_setting_writes_nothing(harness, settings, error, message):
    with pytest.raises(error, match=message):
        await harness.app.queue("mail").update(max_jobs=1, **settings)
    assert await harness.app.queues() == []


async def test_blocking_methods(harness):
    def run():
        queue = harness.app.queue("mail")
        assert queue.update_sync(max_active=2).settings["max_active"] == 2
        queue.pause_sync("outage")
        queue.reset_sync()
        until = queue.rate_limit_for_sync("1m")
        info = queue.info_sync()
        assert (info.pause_reason, info.settings["max_active"], info.rate_limited_until) == (
            "outage",
            0,
            until,
        )
        queue.resume_sync()
        assert [info.paused for info in harness.app.queues_sync()] == [False]
        assert [point.added for point in queue.metrics_sync()] == [0]

    await asyncio.to_thread(run)


@rule("4.1")
async def test_handler_can_limit_its_queue_and_requeue_its_job():
    app, runs = Anvil(), []

    @app.job(queue="mail")
    async def send(job: Job, number: int) -> None:
        runs.append((number, job.attempt))
        if len(runs) == 1:
            await app.queue(job.queue).rate_limit_for("30s")
            raise Release

    async with testing.env(app, concurrency=1) as env:
        await app.add_bulk(send.spec(number) for number in range(3))
        await env.advance("29s")
        assert runs == [(0, 1)]
        await env.advance("1s")
        assert runs[1:] == [(0, 1), (1, 1), (2, 1)]
        assert sum(point.completed for point in await app.queue("mail").metrics()) == 3


@rule("4.1")
async def test_worker_of_a_limited_queue_stops_without_waiting_for_the_limit(app):

    @app.job(queue="mail")
    async def send(job: Job, number: int) -> None:
        pass

    async with testing.env(app) as env:
        await app.queue("mail").update(rate_limit="1/h")
        await app.add_bulk(send.spec(number) for number in range(3))
        await env.run_until_idle()
        info = await app.queue("mail").info()
        assert (info.workers, info.counts["completed"], info.counts["waiting"]) == (1, 1, 2)
        stopping_at = env.now
    assert env.now == stopping_at
