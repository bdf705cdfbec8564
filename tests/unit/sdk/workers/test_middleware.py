"""Middleware, and worker startup and shutdown hooks."""

import asyncio
import contextlib
import threading

import pytest

from anvilmq import Anvil, AwaitChildren, Fail, JobFailed, Middleware, errors, testing


class Recorder(Middleware):
    def __init__(self, name="recorder", events=None):
        self.name, self.events, self.calls = name, [] if events is None else events, []

    @contextlib.contextmanager
    def enqueue(self, call):
        call.headers["tenant"] = self.name
        yield
        self.calls.append(call)

    @contextlib.contextmanager
    def attempt(self, job):
        self.events.append(f"enter {self.name}")
        self.thread = threading.get_ident()
        try:
            yield
        except Exception as error:
            self.events.append(type(error).__name__)
            raise
        self.events.append(f"exit {self.name}")


@pytest.fixture(params=["async", "sync"])
def thread_id(request, app):
    async def on_loop(job, args: int):
        return threading.get_ident()

    def in_thread(job, args: int):
        return threading.get_ident()

    return app.job(queue="q")(on_loop if request.param == "async" else in_thread)


async def test_middleware_nests_in_order_in_the_handlers_thread(app, thread_id):
    events = []
    app.add_middleware(outer := Recorder("outer", events))
    app.add_middleware(Recorder("inner", events))
    async with testing.env(app):
        assert await (await thread_id.add(1)).result() == outer.thread
    assert events == ["enter outer", "enter inner", "exit inner", "exit outer"]


async def test_middleware_sees_an_invalid_payload(app, thread_id):
    app.add_middleware(recorder := Recorder())
    async with testing.env(app):
        with pytest.raises(JobFailed):
            await (await thread_id.add("one", max_attempts=1)).result()
    assert recorder.events == ["enter recorder", "PayloadInvalid"]


async def test_middleware_can_fail_a_job(app, thread_id):
    class Deny(Middleware):
        def attempt(self, job):
            raise Fail("unknown tenant")

    app.add_middleware(Deny())
    async with testing.env(app):
        with pytest.raises(JobFailed, match="unknown tenant"):
            await (await thread_id.add(1)).result()


async def test_middleware_can_suppress_attempt_errors_but_not_enqueue_errors(app, thread_id):
    class Suppress(Middleware):
        def attempt(self, _):
            return contextlib.suppress(Exception)

        enqueue = attempt

    app.add_middleware(Suppress())
    async with testing.env(app):
        assert await (await thread_id.add("one")).result() is None
        with pytest.raises(errors.InvalidArgument):
            await thread_id.add(1, max_attempts=1_001)


async def test_headers_reach_jobs_however_they_are_added(app):
    app.add_middleware(recorder := Recorder())
    leaf = app.ref("idle", "leaf")
    tree = leaf.spec(1, children={"child": leaf.spec(2)})

    @app.job(queue="q")
    async def parent(job, args):
        await job.add_children({"tree": tree})
        raise AwaitChildren

    async with testing.env(app) as env:
        await asyncio.to_thread(leaf.add_sync, 1)
        await app.add_bulk([leaf.spec(1), leaf.spec(2)])
        await app.add_flow(leaf.spec(1, idempotency_key="key", children={"child": leaf.spec(2)}))
        await app.add_flow_bulk([tree])
        await app.add_flow_merge(leaf, "key", {"tree": tree})
        await parent.add(1)
        await env.run_until_idle()
        stored = {job.job_id: job for job in await env.jobs()}
    assert [job.headers["tenant"] for job in stored.values()] == ["recorder"] * 12
    operations = "add add add_bulk add_children add_flow add_flow_bulk add_flow_merge".split()
    assert sorted(call.operation for call in recorder.calls) == operations
    for call in recorder.calls:
        assert [stored[job_id].data for job_id in call.job_ids] == [job.data for job in call.jobs]


async def test_a_jobs_own_headers_take_precedence(app):
    app.add_middleware(Recorder())
    async with testing.env(app) as env:
        await app.ref("q", "leaf").add(1, headers={"tenant": "own"})
        assert (await env.jobs())[0].headers == {"tenant": "own"}


def test_a_middleware_class_is_rejected(app):
    with pytest.raises(TypeError, match="must be an instance"):
        app.add_middleware(Recorder)


async def test_hooks_surround_jobs_and_a_failed_shutdown_hook_is_logged(app, thread_id, caplog):
    events = []
    app.add_middleware(Recorder("job", events))

    @app.on_startup
    async def connect():
        events.append("connect")

    app.on_startup(lambda: events.append("warm up"))
    app.on_shutdown(lambda: events.append("disconnect"))
    app.on_shutdown(lambda: 1 / 0)
    app.on_shutdown(lambda: events.append("flush"))
    async with testing.env(app):
        await (await thread_id.add(1)).result()
    assert events == ["connect", "warm up", "enter job", "exit job", "flush", "disconnect"]
    assert "shutdown_hook_failed" in caplog.text


async def test_a_failed_startup_hook_prevents_the_start(app, thread_id):
    app.on_startup(lambda: 1 / 0)
    worker = app.worker()
    with pytest.raises(ZeroDivisionError):
        await worker.start()
    assert worker.runtime is None


@pytest.mark.parametrize("method", ["enqueue", "attempt", "attempt_async"])
def test_method_without_a_context_manager_decorator_is_rejected(method):
    def generator(self, argument):
        yield

    async def async_generator(self, argument):
        yield

    async def coroutine(self, argument):
        pass

    for function in (generator, async_generator, coroutine):
        middleware = type("Timing", (Middleware,), {method: function})()
        with pytest.raises(TypeError, match=rf"Timing\.{method} must return a context manager"):
            Anvil().add_middleware(middleware)
