"""Handlers that omit parameters or ignore their result, failure callbacks, and records from
`logging`.
"""

import asyncio
import dataclasses
import logging
from datetime import UTC, datetime

import pytest

import anvilmq
from anvilmq import Anvil, Fail, JobLogHandler, Release, fixed, testing
from tests.support.job_logs import log_lines


@dataclasses.dataclass
class Job:
    """An application's own class with the same name as AnvilMQ's."""

    title: str


async def nothing() -> str:
    return "nothing"


def only_job(context: anvilmq.Job) -> str:
    return f"attempt {context.attempt}"


def unannotated_job(job):
    return f"attempt {job.attempt}"


async def only_payload(job: Job) -> str:
    return job.title


def unannotated_payload(task):
    return task


@pytest.mark.parametrize(
    ("handler", "payload", "direct", "expected"),
    [
        (nothing, [], [], "nothing"),
        (only_job, [], [anvilmq.Job.stub()], "attempt 1"),
        (unannotated_job, [], [anvilmq.Job.stub()], "attempt 1"),
        (only_payload, [Job("cook")], [Job("cook")], "cook"),
        (unannotated_payload, ["text"], ["text"], "text"),
    ],
)
async def test_handler_can_omit_the_job_and_the_payload(app, handler, payload, direct, expected):
    definition = app.job(queue="q")(handler)
    async with testing.env(app):
        assert await (await definition.add(*payload)).result() == expected
        assert await (await app.add_bulk([definition.spec(*payload)]))[0].result() == expected
    value = definition(*direct)
    assert (await value if definition.is_async else value) == expected


def test_payload_cannot_be_omitted_if_the_handler_takes_one():
    with pytest.raises(TypeError, match="q/only_payload needs a payload"):
        Anvil().job(queue="q")(only_payload).spec()


@pytest.mark.parametrize(
    ("options", "state"),
    [({"ignore_result": True}, "completed"), ({"retain_completed": "0"}, None)],
)
def test_unused_result_does_not_fail_the_job(app, options, state):
    sign_up = app.job(queue="q", name="sign_up", **options)(
        lambda: app.ref("mail", "send").add_sync(1)
    )
    with testing.env_sync(app) as env:
        sign_up.add_sync()
        env.run_until_idle()
        env.advance("1m")
        assert [(job.state, job.result) for job in sign_up.jobs_sync()] == [(state, None)] * bool(
            state
        )


def test_subclass_of_datetime_is_accepted():
    class Moment(datetime): ...

    spec = Anvil().ref("q", "job", datetime).spec(Moment(2030, 1, 2, tzinfo=UTC))
    assert spec.wire.data == b'"2030-01-02T00:00:00+00:00"'


@pytest.mark.parametrize("async_handler", [False, True])
@pytest.mark.parametrize("async_callback", [False, True])
async def test_failure_callback_runs_once_after_the_last_attempt(
    async_handler, async_callback, caplog
):
    app, calls = Anvil(), []

    def record(job, args, error):
        calls.append((args, job.attempt, type(error)))
        raise ZeroDivisionError

    async def record_async(job, args, error):
        await asyncio.sleep(0)
        record(job, args, error)

    def charge(job: anvilmq.Job, how: str) -> None:
        if job.starts == 1:
            raise Release
        if how != "recover" or job.attempt == 1:
            raise Fail("declined") if how == "fail" else ConnectionError

    async def charge_async(job: anvilmq.Job, how: str) -> None:
        charge(job, how)

    callback = record_async if async_callback else record
    define = app.job(queue="q", max_attempts=2, backoff=fixed("1s"), on_final_failure=callback)
    definition = define(charge_async if async_handler else charge)
    async with testing.env(app) as env:
        for payload in ("recover", "fail", "raise", 7):
            await definition.add(payload)
            await env.advance("1m")
        errors = [
            job.error.type for job in await definition.jobs(states=["failed"], oldest_first=True)
        ]
    assert calls == [
        ("fail", 1, Fail),
        ("raise", 2, ConnectionError),
        (None, 2, anvilmq.PayloadInvalid),
    ]
    assert errors == ["Fail", "ConnectionError", "anvilmq.errors.PayloadInvalid"]
    assert caplog.text.count("failure_callback_failed") == 3


async def test_failure_callback_runs_after_the_last_timeout_but_not_after_a_cancellation():
    app, calls = Anvil(), []

    @app.job(
        queue="q",
        max_attempts=2,
        attempt_timeout="5s",
        on_final_failure=lambda *call: calls.append(call),
    )
    async def hang() -> None:
        await asyncio.Event().wait()

    async with testing.env(app) as env:
        cancelled, timed_out = await hang.add(max_attempts=1), await hang.add()
        await env.run_until_idle()
        await cancelled.cancel()
        await env.advance("1m")
    assert [(job.id, job.attempt, type(error)) for job, _, error in calls] == [
        (timed_out.id, 2, TimeoutError)
    ]


@pytest.mark.parametrize("callback", ["name", lambda error: None])
def test_invalid_failure_callback_is_rejected(callback):
    with pytest.raises(
        TypeError, match=r"on_final_failure must be a function that accepts \(job, args, error\)"
    ):
        Anvil().job(queue="q", on_final_failure=callback)(nothing)


async def test_log_records_reach_only_their_own_job(monkeypatch):
    app, log = Anvil(), logging.getLogger("shop")
    monkeypatch.setattr(log, "handlers", [JobLogHandler()])

    @app.job(queue="q")
    async def charge(order: int) -> None:
        await asyncio.sleep(0)
        log.warning("order %d", order)

    async with testing.env(app) as env:
        log.warning("outside")
        handles = await app.add_bulk(charge.spec(order) for order in (1, 2))
        await env.run_until_idle()
        logs = [await log_lines(app, handle.id) for handle in handles]
    assert logs == [[("warning", "order 1")], [("warning", "order 2")]]
