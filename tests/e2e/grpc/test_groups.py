"""Groups through the public SDK, against a gRPC server."""

import asyncio
from collections import defaultdict

import pytest

from anvilmq import Anvil, Fail, Job, errors
from tests.e2e.grpc.serving import serving


@pytest.fixture
async def app():
    async with serving() as server, Anvil(server.address) as app:
        yield app


async def test_bulk_of_several_batches_keeps_each_group_in_order(app):
    started, running = defaultdict(list), set()

    @app.job(queue="q", max_attempts=1)
    async def step(job: Job, n: int) -> None:
        assert job.group_id not in running
        running.add(job.group_id)
        started[int(job.group_id)].append(n)
        await asyncio.sleep(0)
        running.remove(job.group_id)

    async with app.worker(concurrency=50), app.worker(concurrency=50):
        await app.add_bulk((step.spec(n, group_id=str(n % 40)) for n in range(2_200)), atomic=False)
        for handle in [await step.add(2_200 + n, group_id=str(n)) for n in range(40)]:
            await handle.result(timeout="60s")
    assert started == {n: list(range(n, 2_240, 40)) for n in range(40)}


async def test_halted_group_names_the_failed_job_and_can_be_resumed(app):
    @app.job(queue="q")
    async def step(job: Job, fails: bool) -> int | None:
        if fails:
            raise Fail("declined")
        return job.order_key

    await app.queue("q").update(on_group_failure="halt")
    second, first = (
        await step.add(False, group_id="g", order_key=2),
        await step.add(True, group_id="g", order_key=1),
    )
    async with app.worker():
        with pytest.raises(errors.JobFailed):
            await first.result(timeout="60s")
        (info,) = await app.queue("q").groups(blocked=True)
        assert (info.halted_by_job_id, info.head_job_id, info.blocked_reason) == (
            first.id,
            second.id,
            "group_paused",
        )
        await app.queue("q").group("g").resume()
        assert await second.result(timeout="60s") == 2


@pytest.mark.parametrize("blocking", [False, True])
async def test_group_controls(app, blocking):
    def call(target, method, **options):
        if blocking:
            return asyncio.to_thread(getattr(target, f"{method}_sync"), **options)
        return getattr(target, method)(**options)

    group = app.queue("q").group("g")
    await call(group, "pause")
    info = await call(group, "update", concurrency=3, rate_limit="5/m")
    assert (info.paused, info.concurrency, str(info.rate_limit)) == (True, 3, "5/1m")
    assert await call(app.queue("q"), "groups", prefix="g") == [await call(group, "info")] == [info]
    assert await call(group, "rate_limit_for", duration="1h") is not None
    assert (await app.queue("q").info()).rate_limited_until is None
    with pytest.raises(ValueError, match="concurrency: must be at least 1"):
        await call(group, "update", concurrency=0)
    await call(group, "update", concurrency=None, rate_limit=None)
    await call(group, "resume")
    with pytest.raises(errors.GroupNotFound):
        await call(group, "info")


def test_empty_group_id_is_rejected():
    with pytest.raises(ValueError, match="group_id: must be a non-empty string"):
        Anvil().queue("q").group("")
