"""The blocking test environment, with the test clients of web frameworks, and waiting for real
I/O.
"""

import asyncio
import contextlib
import threading
import time
import warnings

import flask
import pytest
from fastapi import FastAPI

from anvilmq import Anvil, Job, JobFailed, fixed, testing
from anvilmq._testing import handler_waits, loops

with warnings.catch_warnings(action="ignore"):  # Starlette prefers httpx2, but also supports httpx.
    from fastapi.testclient import TestClient

app = Anvil("unused.invalid:1")
anvil = testing.fixture(app)


@app.job(queue="mail", backoff=fixed("1m", jitter=0))
def welcome(job: Job, user: str) -> str:
    if user == "flaky" and job.attempt == 1:
        raise ConnectionError
    return f"{user} on {threading.current_thread().name}"


@app.job(queue="mail", attempt_timeout="10s", max_attempts=1)
async def query(job: Job, seconds: float) -> str:
    await asyncio.to_thread(time.sleep, seconds)
    return "done"


@app.job(queue="mail", attempt_timeout="10s", max_attempts=1)
def spin(job: Job, args: None) -> None:
    while True:
        job.check()
        time.sleep(0.01)


def test_sync_handlers_run_on_the_tests_thread_when_it_waits(anvil):
    handle = welcome.add_sync("ada")
    assert handle.info_sync().result is None
    anvil.run_until_idle()
    expected = f"ada on {threading.current_thread().name}"
    assert handle.info_sync().result == welcome.add_sync("ada").result_sync() == expected


def test_sync_jobs_wait_until_the_test_runs_them_and_then_run_by_priority():
    shop, ran = Anvil("unused.invalid:1"), []

    @shop.job(queue="mail")
    def send(job: Job, priority: int) -> None:
        ran.append(priority)

    with testing.env_sync(shop, concurrency=1) as env:
        for resume in (env.run_until_idle, lambda: env.advance("1s"), None) * 2:
            handles = [send.add_sync(priority, priority=priority) for priority in (9, 5, 1)]
            assert [handle.state_sync() for handle in handles] == ["waiting"] * 3
            (resume or handles[0].result_sync)()
    assert ran == [1, 5, 9] * 6


def test_async_job_that_shares_a_queue_with_sync_handlers_runs_in_the_background(anvil):
    handle = query.add_sync(0)
    while handle.state_sync() != "completed":
        time.sleep(0.01)


def test_advance_runs_retries_and_async_handlers(anvil):
    began, retried, awaited = anvil.now, welcome.add_sync("flaky"), query.add_sync(0.05)
    anvil.advance("59s")
    assert (retried.state_sync(), awaited.state_sync()) == ("delayed", "completed")
    anvil.advance("1s")
    assert (retried.state_sync(), (anvil.now - began).total_seconds()) == ("completed", 60)


def test_crashed_job_runs_again(anvil):
    anvil.crash_worker(on=welcome)
    handle = welcome.add_sync("ada")
    anvil.advance("31s")
    info = handle.info_sync()
    assert (info.state, [attempt.outcome for attempt in info.attempts]) == (
        "completed",
        ["stalled"],
    )


def test_handler_that_never_returns_reaches_its_timeout(anvil, monkeypatch, caplog):
    monkeypatch.setattr(handler_waits, "HANDLER_WAIT_S", 0.2)
    handle = spin.add_sync(None)
    anvil.advance("11s")
    with pytest.raises(JobFailed, match="attempt_timeout"):
        handle.result_sync()
    assert "handler_outlasted_wait" in caplog.text


def test_jobs_behind_a_slow_handler_run_although_the_call_is_still_ending(monkeypatch):
    shop, gave_up = Anvil("unused.invalid:1"), threading.Event()
    slow = shop.job(queue="mail", name="slow")(lambda: gave_up.wait())
    settle = testing.Env._run_ready_callbacks

    async def settle_slowly(env):
        if handles and not env._gate._holders and not gave_up.is_set():
            gave_up.set()
            await asyncio.sleep(0.2)
        await settle(env)

    handles = []
    monkeypatch.setattr(handler_waits, "HANDLER_WAIT_S", 0.1)
    monkeypatch.setattr(testing.Env, "_run_ready_callbacks", settle_slowly)
    with testing.env_sync(shop, concurrency=1) as env:
        handles += [slow.add_sync() for _ in range(2)]
        env.run_until_idle()
        assert [handle.state_sync() for handle in handles] == ["completed"] * 2


def test_waiting_for_a_job_that_is_not_due_raises(anvil, monkeypatch):
    monkeypatch.setattr(testing, "REAL_WAIT_S", 0.05)
    with pytest.raises(RuntimeError, match="test clock is frozen"):
        welcome.add_sync("ada", delay="1h").result_sync()


def test_flask_view_adds_a_job(anvil):
    web = flask.Flask("shop")
    web.post("/<user>")(lambda user: welcome.add_sync(user).id)
    job_id = web.test_client().post("/ada").text
    anvil.run_until_idle()
    assert [(job.id, job.payload, job.state) for job in welcome.jobs_sync()] == [
        (job_id, "ada", "completed")
    ]


def fastapi_app():
    @contextlib.asynccontextmanager
    async def lifespan(_):
        async with app:
            yield

    api = FastAPI(lifespan=lifespan)

    @api.post("/{user}")
    async def sign_up(user: str):
        return await (await welcome.add(user)).result()

    return api


def test_fastapi_view_can_wait_for_a_job_and_close_the_app(anvil):
    with TestClient(fastapi_app()) as client:
        assert client.post("/ada").json().startswith("ada on ")
    assert [job.state for job in welcome.jobs_sync()] == ["completed"]


async def test_blocking_client_in_an_async_test_raises_instead_of_hanging(monkeypatch):
    monkeypatch.setattr(loops, "BLOCKED_AFTER_S", 0.1)
    async with testing.env(app):
        with pytest.raises(RuntimeError, match="env_sync"):
            TestClient(fastapi_app()).post("/ada")


def test_async_environment_in_a_with_statement_names_the_blocking_one():
    with pytest.raises(TypeError, match="env_sync"), testing.env(app):
        pass


async def test_clock_waits_for_async_handlers_that_do_real_io():
    async with testing.env(app) as env:
        first = await query.add(0.2)
        await env.run_until_idle()
        assert await first.state() == "completed"
        second = await query.add(1.2)
        await env.advance("11s")
        assert await second.result() == "done"
