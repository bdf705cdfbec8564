"""A cancellation reaches the handler through its branches, and stops the jobs that a strict handler
called.
"""

import asyncio
import contextlib
import functools

import pytest

from anvilmq import CancelRequested, Fail, Job
from tests.support.joins import JOINS
from tests.support.rules import rule
from tests.unit.sdk.durable.deployment import Deployment


async def cancel_during(shop, block, **options):
    """Cancel a job that is waiting in the block, and return its final state."""

    async def work(job: Job) -> None:
        await job.compensate_on_cancel()
        try:
            await block(job)
            await shop.step(job, "publish")
        except CancelRequested:
            await job.sleep("replay", "1s")
            await shop.step(job, "unlock")
            raise

    async with shop.started(work, **options) as handle:
        assert await handle.state() == "delayed"
        await handle.cancel()
        await shop.env.advance("30m")
        return await handle.state()


@rule("10.10")
@pytest.mark.parametrize(
    ("join", "raises"),
    [
        ("gather", True),
        ("gather_exceptions", True),
        ("gather", False),
        ("task_group", False),
        ("anyio_group", False),
    ],
)
async def test_branches_still_compensate_for_themselves(join, raises):
    async def book(job, name):
        try:
            await job.wait_for_signal(name)
        except CancelRequested:
            await job.sleep(f"pause {name}", "1s")
            await shop.step(job, f"release {name}")
            if raises:
                raise

    shop = Deployment()
    state = await cancel_during(
        shop, lambda job: JOINS[join]([functools.partial(book, job, name) for name in "ab"])
    )
    assert (state, sorted(shop.effects)) == ("cancelled", ["release a", "release b", "unlock"])


@pytest.mark.parametrize("join", ["gather", "task_group"])
async def test_failed_compensation_of_a_branch_fails_the_job(join):
    async def book(job):
        with contextlib.suppress(CancelRequested):
            await job.wait_for_signal("go")
        await job.step("release", int, "x")

    assert (
        await cancel_during(Deployment(), lambda job: JOINS[join]([lambda: book(job)])) == "failed"
    )


async def test_branch_behind_a_semaphore_does_not_start_after_the_cancellation():
    async def block(job):
        async def convert(name):
            async with semaphore:
                await shop.step(job, f"upload {name}")
                await job.wait_for_signal(name)

        semaphore = asyncio.Semaphore()
        await asyncio.gather(*map(convert, "abc"), return_exceptions=True)

    shop = Deployment()
    assert (await cancel_during(shop, block), shop.effects) == ("cancelled", ["upload a", "unlock"])


@rule("10.10")
@pytest.mark.parametrize(
    ("options", "recall", "expected"),
    [
        ({}, "1m", ["recall", "unlock"]),
        ({}, "2m", ["unlock"]),
        ({}, "6m", ["unlock", "recall"]),
        ({"strict": False}, "1m", ["unlock", "ship"]),
    ],
    ids=["stops", "fails to compensate", "stops late", "not strict"],
)
async def test_strict_job_stops_its_calls_before_it_compensates(options, recall, expected, caplog):
    shop = Deployment()

    @shop.app.job(queue="shipping")
    async def ship(job: Job) -> None:
        await job.compensate_on_cancel()
        try:
            await job.sleep("until-in-stock", "10m")
            await shop.step(job, "ship")
        except CancelRequested:
            await job.sleep("find-parcel", recall)
            if recall == "2m":
                raise Fail from None
            await shop.step(job, "recall")

    state = await cancel_during(shop, lambda job: job.call("ship", ship.spec(None)), **options)
    assert (state, shop.effects) == ("cancelled", expected)
    assert ("these calls are still running: ship" in caplog.text) == (expected[-1] != "unlock")
