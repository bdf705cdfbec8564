"""Handler definitions, and the mistakes that people make when they come from Celery."""

import asyncio
import functools
import logging
from typing import Protocol

import pytest

from anvilmq import AwaitChildren, Job, JobFailed, Retry, fixed, testing


def passing_through(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


async def test_decorated_async_handler_runs_on_the_event_loop(app):
    loop = asyncio.get_running_loop()

    @app.job(queue="q", max_attempts=1)
    @passing_through
    async def double(job: Job, number: int) -> int:
        assert asyncio.get_running_loop() is loop
        return 2 * number

    async with testing.env(app):
        assert await (await double.add(2)).result() == 4


async def test_decorated_async_handler_is_cancelled(app):
    started, causes = asyncio.Event(), []

    @app.job(queue="q")
    @passing_through
    async def hold(job, args):
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            causes.append(job.cause)

    async with testing.env(app) as env:
        handle = await hold.add(None)
        await started.wait()
        await handle.cancel()
        await env.run_until_idle()
        assert (await handle.state(), causes) == ("cancelled", ["cancel_requested"])


async def test_decorator_that_runs_the_coroutine_itself_stays_sync(app):
    async def double(job, number):
        return 2 * number

    definition = app.job(queue="q")(
        functools.wraps(double)(lambda job, number: asyncio.run(double(job, number)))
    )
    async with testing.env(app):
        assert await (await definition.add(2)).result() == 4


async def test_empty_collections_are_accepted(app):
    @app.job(queue="q", max_attempts=1)
    async def merge(job, args):
        if job.starts == 1:
            assert await job.add_children({}) == {}
            raise AwaitChildren
        return len(await job.children())

    async with testing.env(app):
        assert await (await merge.add(None)).result() == 0
        assert await app.add_flow_bulk([]) == []
        parent = await merge.add(None, delay="1h", idempotency_key="k")
        merged = await app.add_flow_merge(merge, "k", {})
        assert (merged.target.id, merged.state, merged.children) == (parent.id, "delayed", {})


@pytest.mark.parametrize("option", ["retry_on", "no_retry_on"])
@pytest.mark.parametrize("value", [["ValueError"], "ValueError", [ValueError()], 3])
def test_retry_options_require_exception_classes(app, option, value):
    with pytest.raises(TypeError, match=f"^{option} must be .*exception classes"):
        app.job(queue="q", **{option: value})


@pytest.mark.parametrize(
    ("options", "error", "attempts"),
    [
        ({"no_retry_on": ValueError}, ValueError(), 1),
        ({"retry_on": OSError}, ConnectionError(), 3),
        ({"retry_on": [OSError]}, ValueError(), 1),
        ({"retry_on": []}, Retry(after="0"), 3),
        ({"retry_on": [OSError], "no_retry_on": [PermissionError]}, PermissionError(), 1),
    ],
)
async def test_retry_options_select_the_exceptions_to_retry(app, options, error, attempts):
    @app.job(queue="q", backoff=fixed("0"), **options)
    async def fail(job, args):
        raise error

    async with testing.env(app):
        with pytest.raises(JobFailed) as failed:
            await (await fail.add(None)).result()
    assert failed.value.attempts == attempts


async def test_retry_message_includes_its_cause(app):
    @app.job(queue="q", max_attempts=1)
    async def call(job, args):
        raise Retry(after="1s") from ConnectionError("refused")

    async with testing.env(app):
        with pytest.raises(JobFailed, match="Retry: ConnectionError: refused"):
            await (await call.add(None)).result()


type Context = Job


class Reporting(Protocol):
    def log(self, line: str) -> None: ...


class AppJob:
    id: str


def define(app, signature):
    exec(f"@app.job(queue='q')\ndef add({signature}): ...", {**globals(), "app": app})


@pytest.mark.parametrize(
    "signature",
    ["x, y", "job: int, y", "account: int, dry_run=False", "job_id, force=False", "x: 'Order', y"],
)
def test_handler_that_would_get_the_job_as_its_first_value_is_rejected(app, signature):
    with pytest.raises(
        TypeError, match=r"would receive the Job as .* Define it as \(job: Job, args"
    ):
        define(app, signature)


@pytest.mark.parametrize(
    "first",
    [
        "job",
        "_",
        "ctx",
        "x: 'anvilmq.Job'",
        "x: Job | None",
        "x: Context",
        "x: Reporting",
        "job: AppJob",
        "x: object",
    ],
)
def test_job_parameter_is_recognized_by_its_annotation_or_name(app, first):
    define(app, f"{first}, y")
    assert [definition.name for definition in app.registry] == ["add"]


@pytest.mark.parametrize("interactive", [True, False])
def test_only_an_interactive_session_replaces_a_definition(app, interactive):
    namespace = {"__name__": "__main__", "app": app} | (
        {} if interactive else {"__file__": "shop.py"}
    )
    cell = "@app.job(queue='q')\ndef scale(job, number): return {} * number"
    exec(cell.format(2), namespace)
    if interactive:
        exec(cell.format(3), namespace)
        assert [definition(Job.stub(), 1) for definition in app.registry] == [3]
    else:
        with pytest.raises(ValueError, match="defined twice"):
            exec(cell.format(3), namespace)


def test_celery_names_lead_to_their_equivalents(app):
    definition = app.job(queue="q", name="n")(lambda job, args: None)
    with pytest.raises(TypeError, match=r"unknown job option 'countdown'\. Use delay="):
        definition.spec(None, countdown=5)
    with pytest.raises(TypeError, match=r"'max_retries'\. Use max_attempts"):
        app.job(queue="q", max_retries=3)(lambda job, args: None)
    with pytest.raises(TypeError, match="Did you mean 'priority'"):
        definition.spec(None, priorty=5)
    with pytest.raises(AttributeError, match="Use add_sync"):
        definition.delay(None)


async def test_call_can_choose_any_queue_that_the_handler_serves(app):
    @app.job(queue="mail", extra_queues=["urgent"], max_attempts=7)
    async def send(job, args):
        return job.queue, job.max_attempts

    async with testing.env(app):
        assert await (await send.add(None)).result() == ["mail", 7]
        assert await (await send.add(None, queue="urgent")).result() == ["urgent", 7]
        assert await (await app.ref("other", "send").add(None, queue="urgent")).result() == [
            "urgent",
            7,
        ]
        with pytest.raises(ValueError, match=r"queue: .*extra_queues=\['bulk'\]"):
            await send.add(None, queue="bulk")


async def test_waiting_for_a_result_in_a_handler_warns_once(app, caplog):
    @app.job(queue="q")
    async def inner(job, args): ...

    @app.job(queue="q")
    async def outer(job, args):
        for _ in range(2):
            await (await inner.add(None)).result()

    async with testing.env(app):
        await (await outer.add(None)).result()
    [warning] = [
        message for message in caplog.messages if message.startswith("result_awaited_in_handler")
    ]
    assert "job.call()" in warning


@pytest.mark.parametrize(("max_attempts", "errors"), [(1, 1), (2, 0)])
async def test_timeout_of_the_last_attempt_is_logged_as_an_error(app, caplog, max_attempts, errors):
    @app.job(queue="q", attempt_timeout="1s", max_attempts=max_attempts, backoff=fixed("1h"))
    async def slow(job, args):
        await asyncio.Event().wait()

    async with testing.env(app) as env:
        await slow.add(None)
        await env.advance("2s")
    logged = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert ["will not be retried: attempt_timeout" in message for message in logged] == [
        True
    ] * errors
