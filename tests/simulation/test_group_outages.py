"""A group waits for a handler that continues after an outage has outlasted its lease."""

import asyncio

import pytest

from anvilmq_proto.v1 import types_pb2 as types
from tests.simulation.restart_site import QUEUE, Site
from tests.support.rules import rule

pytestmark = rule("3.6")


@pytest.fixture
async def site():
    async with Site() as site:
        yield site


async def start_slow_job(site, **policy):
    """Start a job that takes 200 seconds to stop, and return its worker, its ID and its ledger."""
    ledger = []

    async def slow(_seconds: int) -> None:
        ledger.append("begin")
        try:
            if len(ledger) == 1:
                await site.clock.sleep(3_600)
        except asyncio.CancelledError:
            await site.clock.sleep(200)
            raise
        finally:
            ledger.append("end")

    node = await site.start_worker(define=lambda app: app.job(queue=QUEUE)(slow))
    job_id = await site.add(name="slow", group_id="account-1", **policy)
    await site.advance(1)
    return node, job_id, ledger


@pytest.mark.parametrize("lease_ms", [3_000, 30_000])
async def test_job_runs_again_only_after_its_handler_has_stopped(site, lease_ms):
    _, job_id, ledger = await start_slow_job(site, lease_ms=lease_ms, max_attempts=1)
    await site.crash_broker()
    await site.advance(40)
    await site.start_broker()
    await site.advance(120)
    assert ledger == ["begin"]
    await site.advance(80)
    assert ledger == ["begin", "end", "begin", "end"]
    assert (await site.job(job_id)).state == types.JOB_STATE_COMPLETED


async def test_job_runs_again_at_once_if_its_handler_stopped_during_the_outage(site):
    _, _, ledger = await start_slow_job(site)
    await site.crash_broker()
    await site.advance(300)
    await site.start_broker()
    await site.advance(25)
    assert ledger == ["begin", "end", "begin", "end"]


async def test_job_is_queued_again_if_its_worker_is_lost_meanwhile(site):
    node, job_id, _ = await start_slow_job(site)
    await site.crash_broker()
    await site.advance(40)
    await site.start_broker()
    await site.advance(30)
    node.link.cut()
    await site.advance(31)
    assert (await site.job(job_id)).state == types.JOB_STATE_WAITING
    await site.advance(200)


async def test_timed_out_handler_with_a_short_lease_keeps_its_group_after_a_crash(site):
    _, _, ledger = await start_slow_job(site, lease_ms=3_000, attempt_timeout_ms=5_000)
    await site.advance(10)
    await site.crash_broker()
    await site.start_broker()
    await site.advance(150)
    assert ledger == ["begin"]
    await site.advance(60)
    assert ledger == ["begin", "end", "begin", "end"]
