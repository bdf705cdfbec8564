"""Startup hooks that are generators or context managers, and hooks that would never run."""

import asyncio
import contextlib
import contextvars
import functools
import sqlite3

import anyio
import pytest

from anvilmq import Anvil, testing
from tests.support.waiting import until

events = []
database = contextvars.ContextVar("database", default="closed")


def generator():
    events.append("open")
    yield
    events.append("close")


async def async_generator():
    events.append("open")
    yield
    events.append("close")


async def with_app(app):
    events.append("open" if isinstance(app, Anvil) else app)
    yield
    events.append("close")


class Manager:
    async def __aenter__(self):
        events.append("open")

    async def __aexit__(self, *exc_info):
        events.append("close")


LIFESPANS = {
    "generator function": lambda: generator,
    "async generator function": lambda: async_generator,
    "generator": generator,
    "partial": lambda: functools.partial(with_app, Anvil()),
    "lambda": lambda: lambda: contextlib.contextmanager(generator)(),
    "contextmanager": lambda: contextlib.contextmanager(generator),
    "called asynccontextmanager": lambda: contextlib.asynccontextmanager(async_generator)(),
    "FastAPI style": lambda: contextlib.asynccontextmanager(with_app),
    "class": lambda: Manager,
    "instance": Manager,
}


@pytest.fixture
def app():
    events.clear()
    app = Anvil()

    @app.job(queue="q")
    async def run() -> str:
        events.append("job")
        return database.get()

    return app


async def run_job(app):
    async with testing.env(app, work=False), app.worker():
        return await (await app.ref("q", "run").add(None)).result()


@pytest.mark.parametrize("kind", LIFESPANS)
async def test_lifespan_surrounds_the_jobs_and_the_shutdown_hooks(app, kind):
    app.on_shutdown(lambda: events.append("shutdown"))
    app.on_startup(LIFESPANS[kind]())
    await run_job(app)
    assert events == ["open", "job", "shutdown", "close"]


async def test_failed_startup_leaves_the_earlier_lifespans(app):
    async def broken():
        raise OSError("no database")
        yield

    app.on_shutdown(lambda: events.append("shutdown"))
    app.on_startup(async_generator)
    app.on_startup(broken)
    with pytest.raises(OSError, match="no database"):
        await run_job(app)
    assert events == ["open", "close"]


async def test_error_in_one_lifespan_is_logged_and_the_others_are_left(app, caplog):
    async def broken():
        yield
        raise OSError("cannot flush")

    app.on_startup(generator)
    app.on_startup(broken)
    await run_job(app)
    assert events == ["open", "job", "close"]
    assert "cannot flush" in caplog.text


async def test_lifespan_can_hold_a_task_group_and_a_context_variable(app):
    @app.on_startup
    async def lifespan():
        async with anyio.create_task_group():
            token = database.set("open")
            yield
            database.reset(token)
        events.append("close")

    async with testing.env(app, work=False):
        worker = app.worker()
        await worker.start()
        assert await (await app.ref("q", "run").add(None)).result() == "open"
        async with anyio.create_task_group() as other:
            other.start_soon(worker.stop)
    assert events == ["job", "close"]


async def test_worker_drains_and_fails_when_a_lifespan_ends_early(app, caplog):
    outage, closing, finish = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def refresh():
        await outage.wait()
        raise ConnectionError("the identity service is down")

    @app.on_startup
    async def lifespan():
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(refresh())
                yield
        finally:
            closing.set()
            await finish.wait()

    @app.job(queue="q")
    async def slow() -> str:
        outage.set()
        await finish.wait()
        return "finished"

    app.on_shutdown(lambda: events.append("shutdown"))
    async with testing.env(app, work=False), app.worker() as worker:
        running = await slow.add()
        await closing.wait()
        await until(lambda: worker.runtime.dispatcher.is_shutting_down, timeout=20)
        later = await app.ref("q", "run").add(None)
        finish.set()
        with pytest.raises(RuntimeError, match="a lifespan ended") as raised:
            await worker.wait()
        assert (await running.result(), await later.state(), events) == (
            "finished",
            "waiting",
            ["shutdown"],
        )
    assert [type(error) for error in raised.value.__cause__.exceptions] == [ConnectionError]
    assert "lifespan_ended" in caplog.text
    assert "shutdown_hook_failed" not in caplog.text


async def test_worker_does_not_start_if_a_lifespan_ends_during_a_later_hook(app):
    ended = asyncio.Event()

    @app.on_startup
    async def lifespan():
        with anyio.move_on_after(0):  # This ends the lifespan without an exception.
            yield
        ended.set()

    app.on_startup(ended.wait)
    with pytest.raises(RuntimeError, match="a lifespan ended"):
        await run_job(app)
    assert events == []


async def test_connection_that_a_plain_hook_returns_is_left_alone(app):
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        app.on_startup(lambda: Manager())
        app.on_startup(lambda: connection)
        await run_job(app)
    assert events == ["job"]


@pytest.mark.parametrize(
    "hook", [generator, async_generator, contextlib.contextmanager(generator), Manager(), 7]
)
def test_shutdown_hook_that_would_never_run_is_rejected(app, hook):
    with pytest.raises(TypeError, match=r"on_shutdown: .* would never run"):
        app.on_shutdown(hook)


async def test_app_runs_without_its_rejected_hook(app):
    with pytest.raises(TypeError, match="use on_startup for a lifespan"):
        app.on_shutdown(generator)
    await run_job(app)
    assert events == ["job"]


def test_other_hooks_that_would_never_run_are_rejected(app):
    def report(job, args, error):
        yield

    with pytest.raises(TypeError, match=r"on_final_failure: .*report would never run"):
        app.job(queue="q", on_final_failure=report)
    with pytest.raises(TypeError, match=r"on_startup: None would never run.*without calling it"):
        app.on_startup(None)
