"""The test environment and job stubs in anvilmq.testing."""

import asyncio
import sys
import threading
from typing import Any

import msgspec
import pytest

from anvilmq import Anvil, JobCancelled, JobFailed, errors, exponential, outcomes, testing
from anvilmq._worker.dispatcher import Dispatcher
from anvilmq.context import Interrupted, Job, current_job
from tests.support.rules import rule


class Resize(msgspec.Struct):
    url: str
    width: int = 800


class Shop:
    """A sample app that records its handler calls."""

    def __init__(self) -> None:
        self.app = Anvil()
        self.seen: list[Any] = []
        self.held = asyncio.Event()
        app = self.app

        @app.job(queue="images", max_attempts=3, backoff=exponential("1s", jitter=0))
        async def resize(job: Job, args: Resize) -> str:
            self.seen.append(("resize", job.attempt, job.starts))
            return f"{args.url} at {args.width}"

        @app.job(queue="images", max_attempts=3, backoff=exponential("1s", jitter=0))
        async def failing(job: Job, args: None) -> None:
            self.seen.append(("failing", job.attempt))
            raise ValueError(f"attempt {job.attempt}")

        @app.job(queue="images")
        async def holding(job: Job, args: None) -> str:
            self.seen.append("holding")
            try:
                await self.held.wait()
            except asyncio.CancelledError:
                self.seen.append(str(job.cause))
                raise
            return "let go"

        @app.job(queue="images")
        def sync_job(job: Job, args: Resize) -> int:
            assert current_job() is job
            self.seen.append(threading.current_thread() is threading.main_thread())
            resize.add_sync(args)
            return args.width

        self.resize, self.failing, self.holding, self.sync_job = resize, failing, holding, sync_job


@pytest.fixture
def shop() -> Shop:
    return Shop()


@pytest.fixture
async def env(shop):
    async with testing.env(shop.app) as env:
        yield env


async def test_added_job_runs_and_returns_its_result(shop: Shop, env) -> None:
    handle = await shop.resize.add(Resize("u"))
    assert await handle.result() == "u at 800"
    assert await handle.state() == "completed"
    assert [job.job_id for job in await env.jobs(shop.resize, state="completed")] == [handle.id]
    assert await env.jobs(shop.resize, state="failed") == []


async def test_delayed_job_starts_when_due(shop: Shop, env) -> None:
    begun = env.now
    handle = await shop.resize.add(Resize("u"), delay="5m")
    await env.advance("4m59s")
    assert shop.seen == []
    await env.advance("1s")
    assert shop.seen == [("resize", 1, 1)]
    assert (env.now - begun).total_seconds() == 300
    assert await handle.state() == "completed"


@rule("1.6")
async def test_failing_job_is_retried_until_attempts_are_exhausted(shop: Shop, env) -> None:
    handle = await shop.failing.add(None)
    await env.run_until_idle()
    assert await handle.state() == "delayed"
    await env.advance("1s")
    await env.advance("2s")
    assert shop.seen == [("failing", 1), ("failing", 2), ("failing", 3)]
    with pytest.raises(JobFailed, match="attempt 3"):
        await handle.result()


@rule("1.5")
async def test_worker_crash_does_not_use_an_attempt(shop: Shop, env) -> None:
    env.crash_worker(on=shop.resize)
    handle = await shop.resize.add(Resize("u"))
    await env.run_until_idle()
    assert await handle.state() == "active"
    await env.advance("31s")
    assert shop.seen == [("resize", 1, 2)]
    assert await handle.result() == "u at 800"


@rule("1.5")
async def test_crash_before_settlement_runs_the_job_twice(shop: Shop, env) -> None:
    env.crash_worker(on=shop.resize, at="end")
    await shop.resize.add(Resize("u"))
    await env.advance("31s")
    assert shop.seen == [("resize", 1, 1), ("resize", 1, 2)]


@rule("1.5")
async def test_sync_job_survives_a_worker_crash(shop: Shop, env) -> None:
    env.crash_worker(on=shop.sync_job)
    handle = await shop.sync_job.add(Resize("u", 3))
    await env.advance("31s")
    assert await handle.result() == 3


@rule("1.4")
async def test_long_running_job_keeps_its_lease(shop: Shop, env) -> None:
    handle = await shop.holding.add(None, lease="30s")
    await env.advance("10m")
    assert await handle.state() == "active"
    shop.held.set()
    assert await handle.result() == "let go"
    assert shop.seen == ["holding"]


@rule("1.4")
async def test_a_job_that_exceeds_its_attempt_timeout_is_interrupted(shop: Shop, env) -> None:
    handle = await shop.holding.add(None, attempt_timeout="20s", max_attempts=1)
    await env.advance("21s")
    assert shop.seen == ["holding", "attempt_timeout"]
    with pytest.raises(JobFailed) as failed:
        await handle.result()
    assert failed.value.finish_reason == "attempt_timeout"


@rule("1.9")
async def test_running_job_can_be_cancelled(shop: Shop, env) -> None:
    handle = await shop.holding.add(None)
    await env.run_until_idle()
    await handle.cancel()
    with pytest.raises(JobCancelled):
        await handle.result()
    assert shop.seen == ["holding", "cancel_requested"]


async def test_sync_handler_runs_in_a_thread_and_can_add_jobs(shop: Shop, env) -> None:
    handle = await shop.sync_job.add(Resize("u", 3))
    await env.run_until_idle()
    assert await handle.result() == 3
    assert shop.seen == [False, ("resize", 1, 1)]


async def test_run_until_idle_waits_for_sync_settlements(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    @shop.app.job(queue="images", max_attempts=2, backoff=exponential("1s", jitter=0))
    def fragile(job: Job, args: None) -> None:
        raise ValueError(f"attempt {job.attempt}")

    idle, ended = threading.Event(), Dispatcher.ended

    def ended_late(dispatcher: Dispatcher) -> None:
        # Simulate a thread that is descheduled after it frees its slot and notifies the observers.
        if threading.current_thread() is not threading.main_thread():
            idle.wait()
        ended(dispatcher)

    monkeypatch.setattr(Dispatcher, "ended", ended_late)
    async with testing.env(shop.app) as env:
        handle = await fragile.add(None)
        await env.run_until_idle()
        idle.set()
        assert await handle.state() == "delayed"


@rule("1.8")
async def test_oversized_result_fails_the_job_and_is_logged(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    @shop.app.job(queue="images", max_attempts=3)
    async def large(job: Job, args: None) -> str:
        return "x" * (1 << 20)

    async with testing.env(shop.app):
        handle = await large.add(None)
        with pytest.raises(JobFailed, match="1048578 bytes"):
            await handle.result()
    [line] = [record for record in caplog.records if "attempt_failed" in record.msg]
    assert line.levelname == "ERROR"
    assert (
        "(images/large), attempt 1 of 3, will not be retried: anvilmq.errors.PayloadTooLarge"
        in line.getMessage()
    )


@rule("2.1")
async def test_lost_add_response_creates_no_duplicate(shop: Shop) -> None:
    async with testing.env(shop.app, work=False) as env:
        env.lose_answer("AddJobStream")
        handle = await shop.resize.add(Resize("u"))
        assert [job.job_id for job in await env.jobs()] == [handle.id]


@rule("1.4")
async def test_lost_delivery_is_repeated_without_a_stall(shop: Shop, env) -> None:
    env.lose_answer("Work")
    handle = await shop.resize.add(Resize("u"))
    await env.run_until_idle()
    assert await handle.result() == "u at 800"
    (job,) = await env.jobs(shop.resize)
    assert (job.attempt, job.stalled_count) == (1, 0)


@rule("1.4")
async def test_lost_settlement_response_does_not_rerun_the_job(shop: Shop, env) -> None:
    handle = await shop.holding.add(None)
    await env.run_until_idle()
    env.lose_answer("Work")
    shop.held.set()
    await env.run_until_idle()
    assert await handle.result() == "let go"
    assert shop.seen == ["holding"]


@rule("1.7")
async def test_release_does_not_use_an_attempt(shop: Shop) -> None:
    @shop.app.job(queue="images", max_attempts=1)
    async def picky(job: Job, args: None) -> int:
        if job.starts < 4:
            raise outcomes.Release("not ready", delay="10s")
        return job.attempt

    async with testing.env(shop.app) as env:
        handle = await picky.add(None)
        await env.advance("30s")
        assert await handle.result() == 1


@rule("1.7")
async def test_repeated_release_stops_at_max_starts(shop: Shop) -> None:
    @shop.app.job(queue="images", max_starts=10)
    async def always_released(job: Job, args: None) -> None:
        shop.seen.append(job.starts)
        raise outcomes.Release

    async with testing.env(shop.app) as env:
        handle = await always_released.add(None)
        await env.run_until_idle()
        assert await handle.state() == "failed"
        assert len(shop.seen) <= 10


async def test_many_scheduled_runs_are_not_a_runaway(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(testing, "MAX_RUNS", 10)

    @shop.app.job(queue="polls")
    async def poll(job: Job) -> None:
        pass

    async with testing.env(shop.app) as env:
        await shop.app.schedule("poll", poll.spec(), cron="* * * * *")
        await env.advance("30m")
        assert len(await env.jobs("polls")) == 30


async def test_runaway_job_is_reported(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(testing, "MAX_RUNS", 50)

    @shop.app.job(queue="images")
    async def breeding(job: Job, args: None) -> None:
        if not shop.held.is_set():
            await breeding.add(None)

    async with testing.env(shop.app) as env:
        await breeding.add(None)
        with pytest.raises(RuntimeError, match="images/breeding"):
            await env.run_until_idle()
        shop.held.set()


@rule("1.8")
async def test_progress_is_a_checkpoint_for_the_next_attempt(shop: Shop) -> None:
    @shop.app.job(queue="images", backoff=exponential("1s", jitter=0))
    async def stepping(job: Job, args: None) -> Any:
        if job.last_progress is None:
            job.progress({"done": 7})
            job.log("did seven")
            raise ValueError("half way")
        return job.last_progress

    async with testing.env(shop.app) as env:
        handle = await stepping.add(None)
        await env.advance("1s")
        assert await handle.result() == {"done": 7}


async def test_without_a_worker_jobs_wait(shop: Shop) -> None:
    async with testing.env(shop.app, work=False) as env:
        handle = await shop.resize.add(Resize("u"))
        await env.run_until_idle()
        assert await handle.state() == "waiting"
        assert shop.seen == []


async def test_previous_client_is_restored_on_exit(shop: Shop) -> None:
    before = shop.app.use_client(None)
    async with testing.env(shop.app):
        await shop.resize.add(Resize("u"))
    assert shop.app.use_client(None) is before
    async with testing.env(shop.app) as env:
        assert await env.jobs() == []


async def test_job_that_starts_during_advance_keeps_its_lease(shop: Shop, env) -> None:
    await shop.holding.add(None, delay="1m", lease="30s")
    await env.advance("5m")
    assert shop.seen == ["holding"]


async def test_advancing_a_day_runs_a_delayed_job(shop: Shop, env) -> None:
    await shop.resize.add(Resize("u"), delay="1d")
    await env.advance("1d")
    assert shop.seen == [("resize", 1, 1)]


@rule("1.12")
async def test_advance_applies_retention(shop: Shop, env) -> None:
    await shop.app.add_bulk(
        shop.resize.spec(Resize("u"), retain_completed="30m") for _ in range(500)
    )
    await env.advance("29m")
    assert len(await env.jobs()) == 500
    await env.advance("2m")
    assert await env.jobs() == []


async def test_exit_interrupts_blocked_handlers(shop: Shop) -> None:
    async with testing.env(shop.app) as env:
        await shop.holding.add(None)
        await env.run_until_idle()
    assert shop.seen == ["holding", "shutdown"]


async def test_handler_can_be_called_with_a_stub(shop: Shop) -> None:
    assert await shop.resize(Job.stub(attempt=2), Resize("u", 3)) == "u at 3"
    assert shop.seen == [("resize", 2, 2)]


def test_stub_accepts_fields_and_records_reports() -> None:
    job = Job.stub(id="j1", attempt=4, max_attempts=4, labels={"a": "b"}, last_progress=[1])
    assert (job.id, job.is_last, dict(job.labels), job.last_progress) == (
        "j1",
        True,
        {"a": "b"},
        [1],
    )
    job.progress({"n": 1})
    job.log("line")
    assert testing.reports(job).progress == [{"n": 1}]
    assert testing.reports(job).lines == ["line"]
    assert not job.cancelled


def test_stub_can_be_interrupted() -> None:
    job = Job.stub(cause="cancel_requested")
    with pytest.raises(Interrupted, match="cancel_requested"):
        job.check()


@pytest.mark.parametrize("timeout", [None, "10m"])
async def test_waiting_for_a_delayed_job_suggests_advance(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, timeout: str | None
) -> None:
    monkeypatch.setattr(testing, "REAL_WAIT_S", 0.01)
    async with testing.env(shop.app) as env:
        handle = await shop.resize.add(Resize("u"), delay="5m")
        with pytest.raises(
            RuntimeError, match=r"is delayed until 08:05:00 and no handler is running.*env\.advance"
        ):
            await handle.result(timeout=timeout)
        monkeypatch.undo()
        waiting = asyncio.create_task(handle.result(timeout=timeout))
        await env.advance("5m")
        assert await waiting == "u at 800"


async def test_result_timeout_uses_simulated_time(shop: Shop, env) -> None:
    handle = await shop.resize.add(Resize("u"), delay="5m")
    waiting = asyncio.create_task(handle.result(timeout="1m"))
    await env.advance("59s")
    assert not waiting.done()
    await env.advance("1s")
    with pytest.raises(errors.WaitTimeout):
        await waiting


async def test_two_tasks_can_advance_the_clock_at_the_same_time():
    async with testing.env(Anvil(), work=False) as env:
        start = env.now
        await asyncio.gather(env.advance("0s"), env.advance("0s"))
        assert env.now == start


async def test_runaway_is_reported_while_another_thread_counts_a_run():
    async with testing.env(Anvil()) as env:
        runs = env._runs
        runs["q/loop"] = testing.MAX_RUNS + 1
        # This adds a name at each point where the I/O thread could.
        sys.setprofile(lambda *_: runs.setdefault(f"q/other-{len(runs)}", 1))
        try:
            with pytest.raises(RuntimeError, match="q/loop ran"):
                env._check_runaway()
        finally:
            sys.setprofile(None)
