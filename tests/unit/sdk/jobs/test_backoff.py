"""A retry waits for the delay that the user set, wherever the backoff was set."""

from datetime import timedelta

import pytest

from anvilmq import Anvil, exponential, fixed, testing
from tests.support.rules import rule


async def first_retry_delay(backoff, place):
    app = Anvil()

    @app.job(queue="q", **{"backoff": backoff} if place == "handler" else {})
    async def fail(job, args):
        raise ConnectionError

    async with testing.env(app) as env:
        if place == "queue":
            await app.queue("q").update(defaults={"backoff": backoff})
        handle = await fail.add(None, **{"backoff": backoff} if place == "call" else {})
        await env.run_until_idle()
        return (await handle.why()).until - env.now


@rule("1.6")
@pytest.mark.parametrize("place", ["handler", "call", "queue"])
@pytest.mark.parametrize("kind", [fixed, exponential])
async def test_default_cap_does_not_shorten_a_long_delay(kind, place):
    assert await first_retry_delay(kind("1h", jitter=0), place) == timedelta(hours=1)


async def test_explicit_cap_applies():
    assert await first_retry_delay(exponential("1h", max="10m", jitter=0), "call") == timedelta(
        minutes=10
    )
