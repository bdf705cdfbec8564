"""An SDK feature that a released broker lacks fails before it has any effect."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from anvilmq import Anvil, Graph, RateLimit, errors, fixed
from tests.compatibility import released_brokers
from tests.compatibility.released_brokers import FIRST, SECOND

release = released_brokers.release


def graph(job):
    steps = Graph()
    steps.step("a", job.spec(None))
    return steps


def calls(app, handle):
    """Return each call, by the last release that lacks it."""
    job, queue, now = app.ref("q", "n"), app.queue("q"), datetime.now(UTC)
    counted = job.spec(None, keep_completed=1)
    return {
        FIRST: [
            lambda: job.add(None, custom_id="c"),
            lambda: app.add_bulk([job.spec(None), counted]),
            lambda: app.add_flow(job.spec(None, children={"a": counted})),
            lambda: app.add_flow(graph(job)),
            lambda: app.schedule("new", counted, every="1h"),
            lambda: app.schedule("new", job.spec(None, children={"a": counted}), every="1h"),
            lambda: app.schedule("new", graph(job), every="1h"),
            lambda: app.backfill("hourly", start=now - timedelta(hours=3), end=now),
            lambda: queue.update(max_active=1, dead_letter_queue="dead"),
            lambda: queue.update(max_active=1, rate_limit=RateLimit(1, "1s", strict=True)),
            lambda: queue.update(max_active=1, defaults={"keep_failed": 0}),
            lambda: queue.cancel_jobs(error="timeout"),
            lambda: queue.delete_jobs(states=["waiting"], retrying=True),
            lambda: handle.retry(restart=True),
            lambda: handle.signal("approve"),
        ],
        SECOND: [
            lambda: queue.update(max_active=1, dead_letter_job="report", dead_letter_expired=True),
            lambda: queue.redrive_jobs(),
            lambda: handle.send("approve"),
        ],
    }


async def test_call_is_rejected_and_changes_nothing(release):
    name, url = release

    async def state():
        queues = [(info.name, info.counts, info.settings) for info in await app.queues()]
        return queues, [scheduler.name for scheduler in await app.schedules()]

    async with Anvil(url) as app:
        handle = await app.ref("q", "n").add(None)
        await app.schedule("hourly", app.ref("ticks", "n").spec(None), every="1h", suspended=True)
        before = await state()
        for last_without, actions in calls(app, handle).items():
            for action in actions if name in (FIRST, last_without) else ():
                with pytest.raises((errors.Unimplemented, errors.BulkStopped)) as raised:
                    await action()
                assert isinstance(
                    raised.value, errors.Unimplemented
                ) or "needs a newer broker" in str(raised.value)
        assert await state() == before


async def test_durable_call_fails_before_it_runs_anything(release):
    name, url = release
    app, effects = Anvil(url), []
    uses = {
        "receive": lambda job: job.receive("a", "approve"),
        "race": lambda job: job.wait_for_any("a", signals=["approve", "reject"]),
        "compensate": lambda job: job.compensate_on_cancel(),
    }
    if name == FIRST:
        uses |= {
            "step": lambda job: job.step("a", effects.append, "step"),
            "sleep": lambda job: job.sleep("a", "1ms"),
            "signal": lambda job: job.wait_for_signal("approve"),
            "call": lambda job: job.call("a", app.ref("called", "n").spec(None)),
        }

    @app.job(queue="durable", backoff=fixed("1ms"))
    async def handler(job, use):
        await uses[use](job)
        effects.append(use)

    async with app, app.worker():
        handles = [await handler.add(use) for use in uses]
        outcomes = await asyncio.gather(
            *(handle.result(timeout="60s") for handle in handles), return_exceptions=True
        )
        assert [("newer broker" in str(outcome)) or outcome for outcome in outcomes] == [
            True
        ] * len(uses)
        assert (effects, await app.queue("called").jobs()) == ([], [])
