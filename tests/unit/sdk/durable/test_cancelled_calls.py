"""The jobs that a handler calls stop with it, and resume with it."""

import pytest

from anvilmq import CancelRequested, Graph, Job, errors, testing
from tests.support.rules import rule


@pytest.fixture
def store(app, effects):
    @app.job(queue="index")
    async def store(job: Job, version: int) -> int:
        await job.sleep("unavailable", "1m" if version == 1 else "0s")
        await job.step("write", effects.append, version)
        return version

    return store


@rule("10.5")
@pytest.mark.parametrize("shape", ["job", "nested call", "tree", "graph"])
async def test_cancelled_calls_stop_and_resume(app, effects, store, shape):
    @app.job(queue="relay")
    async def relay(job: Job) -> None:
        await job.call("store", store.spec(1))

    @app.job(queue="relay")
    async def gather() -> None: ...

    graph = Graph("index")
    graph.step("store", store, 1)
    callee = {
        "job": store.spec(1),
        "nested call": relay.spec(),
        "tree": gather.spec(children={"store": store.spec(1)}),
        "graph": graph,
    }[shape]

    @app.job(queue="ingest")
    async def ingest(job: Job) -> str:
        await job.call("index", callee)
        return "indexed"

    async with testing.env(app) as env:
        handle = await ingest.add()
        await env.run_until_idle()
        await handle.cancel()
        await env.advance("10m")
        assert effects == []
        await handle.retry()
        await env.advance("10m")
        assert await handle.result() == "indexed"
    assert effects == [1]


@rule("10.5")
@pytest.mark.parametrize("action", ["cancel", "cancel by filter"])
async def test_cancelled_job_does_not_overwrite_its_successor(app, effects, store, action):
    @app.job(queue="ingest")
    async def ingest(job: Job, version: int) -> None:
        await job.call("store", store.spec(version))

    async with testing.env(app) as env:
        first = await ingest.add(1, group_id="contract")
        await env.run_until_idle()
        await (first.cancel() if action == "cancel" else app.queue("ingest").cancel_jobs())
        await ingest.add(2, group_id="contract")
        await env.advance("10m")
    assert effects == [2]


@rule("10.5")
@pytest.mark.parametrize("start", ["add", "call with strict=False"])
async def test_other_work_outlives_a_cancelled_job(app, effects, store, start):
    @app.job(queue="ingest", strict=start == "add")
    async def ingest(job: Job) -> None:
        async def add() -> None:
            await store.add(1)

        await (job.step("add", add) if start == "add" else job.call("store", store.spec(1)))
        await job.wait_for_signal("never")

    async with testing.env(app) as env:
        handle = await ingest.add()
        await env.run_until_idle()
        await handle.cancel()
        await env.advance("10m")
    assert effects == [1]


@rule("10.5")
async def test_called_job_compensates_and_is_not_resumed_without_force(app, effects):
    @app.job(queue="rooms")
    async def release(job: Job) -> None:
        await job.sleep("slow", "1m")
        effects.append("release")

    @app.job(queue="rooms")
    async def reserve(job: Job) -> None:
        await job.compensate_on_cancel()
        try:
            await job.wait_for_signal("paid")
        except CancelRequested:
            await job.call("release", release.spec())
            raise

    @app.job(queue="trips")
    async def book(job: Job) -> None:
        await job.call("reserve", reserve.spec())

    async with testing.env(app) as env:
        handle = await book.add()
        await env.run_until_idle()
        await handle.cancel()
        await env.advance("10m")
        assert effects == ["release"]
        with pytest.raises(errors.JobStateConflict, match="release"):
            await handle.retry()
