"""Steps, sleeps, signals and calls in Python handlers."""

import asyncio
import dataclasses
from collections import Counter
from datetime import timedelta
from unittest import mock

import pytest

from anvilmq import Fail, Job, errors, testing
from anvilmq._jobs import flow_calls
from anvilmq.outcomes import Suspended
from tests.support.rules import rule


@dataclasses.dataclass
class Charge:
    id: str
    amounts: tuple[int, ...]


@pytest.fixture
def calls():
    return Counter()


def define_order(app, calls, *, is_async):
    def charge(order: str, *, amount: int) -> Charge:
        calls["charge"] += 1
        return Charge(f"ch-{order}", (amount,))

    @app.job(queue="labels")
    async def print_label(job: Job, order: str) -> Charge:
        calls["label"] += 1
        return Charge(f"label-{order}", ())

    def summary(paid, label, pickup):
        assert paid == Charge("ch-1", (5,))
        return [paid.id, label.id, pickup.id]

    async def fulfil(job: Job, order: str) -> list[str]:
        paid = await job.step("charge", charge, order, amount=5)
        label = await job.call("label", print_label.spec(order))
        pickup = await job.wait_for_signal("picked-up", Charge, timeout="3d")
        await job.sleep("before-review", "7d")
        return summary(paid, label, pickup)

    def fulfil_sync(job: Job, order: str) -> list[str]:
        paid = job.step_sync("charge", charge, order, amount=5)
        label = job.call_sync("label", print_label.spec(order))
        pickup = job.wait_for_signal_sync("picked-up", Charge, timeout="3d")
        job.sleep_sync("before-review", "7d")
        return summary(paid, label, pickup)

    return app.job(queue="orders", max_attempts=1)(fulfil if is_async else fulfil_sync)


@rule("10.2")
@pytest.mark.parametrize("is_async", [True, False])
async def test_workflow_resumes_after_each_wait_without_holding_a_slot(app, calls, is_async):
    fulfil = define_order(app, calls, is_async=is_async)
    async with testing.env(app, concurrency=1) as env:
        handle = await fulfil.add("1", idempotency_key="order-1")
        await env.advance("2d")
        why = await handle.why()
        assert (why.reason, why.until - env.now) == ("suspended", timedelta(days=1))
        assert [(wait.kind, wait.signal) for wait in why.checkpoints] == [
            ("signal_wait", "picked-up")
        ]
        sent = await app.signal(fulfil, "picked-up", Charge("dhl", ()), idempotency_key="order-1")
        assert (sent.job_id, sent.existing, sent.late) == (handle.id, False, False)
        await env.advance("6d23h")
        assert await handle.state() == "delayed"
        await env.advance("1h")
        assert await handle.result() == ["ch-1", "label-1", "dhl"]
        names = [checkpoint.name for checkpoint in (await handle.info()).checkpoints]
    assert calls == {"charge": 1, "label": 1}
    assert sorted(names) == ["before-review", "charge", "label", "picked-up", "picked-up"]


def test_workflow_runs_in_the_blocking_environment(app, calls):
    fulfil = define_order(app, calls, is_async=False)
    with testing.env_sync(app) as env:
        handle = fulfil.add_sync("1")
        with pytest.raises(RuntimeError, match="waiting for the signal 'picked-up'"):
            handle.result_sync()
        handle.signal_sync("picked-up", Charge("ups", ()))
        env.advance("7d")
        assert handle.result_sync()[2] == "ups"


async def test_stub_skips_waits_and_records_steps(app, calls):
    fulfil = define_order(app, calls, is_async=True)
    job = Job.stub(signals={"picked-up": Charge("dhl", ())}, children={"label": Charge("l", ())})
    assert await fulfil.fn(job, "1") == ["ch-1", "l", "dhl"]
    assert testing.reports(job).steps == {"charge": {"id": "ch-1", "amounts": [5]}}
    assert await Job.stub().wait_for_signal("missing") is None
    with pytest.raises(LookupError, match="no outcome for call 'label'"):
        await fulfil.fn(Job.stub(), "1")


@rule("10.1")
@pytest.mark.parametrize("fault", ["exception", "crash", "lost response"])
async def test_saved_step_does_not_run_again(app, calls, fault):
    def count(name):
        calls[name] += 1
        if (name, fault, calls[name]) == ("second", "exception", 1):
            raise ConnectionError
        if (name, fault) == ("first", "lost response"):
            env.lose_answer("Work")
        return (name, calls[name])

    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        return [await job.step(name, count, name) for name in ("first", "second")]

    async with testing.env(app) as env:
        if fault == "crash":
            env.crash_worker(on=work, at="end")
        handle = await work.add(None)
        await env.advance("1m")
        assert await handle.result() == [["first", 1], ["second", 2 if fault == "exception" else 1]]


@pytest.mark.parametrize("style", ["gather", "gather exceptions", "task group", "except Exception"])
async def test_suspension_waits_for_running_steps_and_cannot_be_swallowed(app, calls, style):
    async def slow(name):
        await asyncio.sleep(0.01)
        calls[name] += 1

    async def chain(job):
        await job.step("a", slow, "a")
        await job.step("b", slow, "b")

    @app.job(queue="q")
    async def work(job: Job, args: None) -> str:
        tasks = [job.sleep("short", "1h"), job.sleep("long", "2h"), chain(job)]
        try:
            if style == "task group":
                async with asyncio.TaskGroup() as group:
                    for task in tasks:
                        group.create_task(task)
            else:
                await asyncio.gather(*tasks, return_exceptions=style == "gather exceptions")
        except Exception:  # noqa: BLE001
            return "swallowed"
        finally:
            await job.step("cleanup", slow, "cleanup")
        return "done"

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("119m")
        assert (await handle.state(), calls) == ("delayed", {"a": 1, "b": 1})
        await env.advance("1m")
        assert (await handle.result(), calls) == ("done", {"a": 1, "b": 1, "cleanup": 1})


async def test_handler_that_catches_the_suspension_and_returns_is_still_suspended(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> str:
        try:
            return await job.wait_for_signal("go", str)
        except Suspended:
            return "too early"

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("2d")
        await handle.signal("go", "now")
        assert await handle.result() == "now"


async def test_failing_step_beside_a_sleep_fails_the_attempt_at_once(app):
    async def broken():
        await asyncio.sleep(0.01)
        raise Fail("declined")

    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        await asyncio.gather(job.sleep("nap", "7d"), job.step("broken", broken))

    async with testing.env(app):
        with pytest.raises(errors.JobFailed, match="declined"):
            await (await work.add(None)).result()


@rule("10.4")
async def test_handler_can_wait_again_after_a_timeout(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> int:
        for reminders in range(5):
            if await job.wait_for_signal("approve", timeout="1d", name=f"approve-{reminders}"):
                return reminders
        return -1

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("2d1h")
        assert not (await app.signal(handle.id, "approve")).late
        assert await handle.result() == 2
        with pytest.raises(errors.SignalExists):
            await handle.signal("approve", value=False)


@rule("10.5")
async def test_concurrent_calls_return_results_and_raise_the_errors_of_their_children(app):
    @app.job(queue="q", max_attempts=1)
    async def invert(job: Job, number: int) -> float:
        return 1 / number

    async def attempt(job, number):
        try:
            return await job.call(f"invert-{number}", invert.spec(number, delay=f"{number}s"))
        except errors.JobFailed as error:
            return error.error_type

    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        return await asyncio.gather(*(attempt(job, number) for number in (0, 1, 2)))

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("2s")
        assert await handle.result() == ["ZeroDivisionError", 1.0, 0.5]
        assert len(await env.jobs(invert)) == 3


@pytest.mark.parametrize(("length", "fetches"), [(510, 0), (511, 3)])
async def test_calls_fetch_their_results_only_if_one_is_large(app, monkeypatch, length, fetches):
    get_children = mock.AsyncMock(wraps=flow_calls.get_children)
    monkeypatch.setattr(flow_calls, "get_children", get_children)

    @app.job(queue="q")
    async def echo(job: Job, text: str | None) -> str | None:
        return text

    @app.job(queue="q")
    async def work(job: Job, texts: list) -> list:
        return [await job.call(f"echo-{n}", echo.spec(text)) for n, text in enumerate(texts)]

    async with testing.env(app):
        texts = ["x" * length, None, "short"]
        assert await (await work.add(texts)).result() == texts
    assert get_children.await_count == fetches


@rule("10.6")
async def test_retry_keeps_steps_unless_it_restarts(app, calls):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        await job.step("a", calls.update, ["a"])

    async with testing.env(app):
        handle = await work.add(None)
        for restart, runs in [(False, 1), (True, 2)]:
            await handle.result()
            await handle.retry(restart=restart, force=True)
            await handle.result()
            assert calls["a"] == runs


async def duplicate_name(job):
    for _ in range(2):
        await job.step("a", int)


async def sleep_in_step(job):
    await job.step("outer", job.sleep, "inner", "1s")


async def too_many_steps(job):
    await asyncio.gather(*(job.step(str(number), int) for number in range(2_501)))


@pytest.mark.parametrize(
    ("misuse", "message"),
    [
        (duplicate_name, r"'a' has already been used in this run\. In a loop, add the key"),
        (sleep_in_step, "'inner' cannot suspend the job inside step 'outer'"),
        (too_many_steps, "2501 checkpoints, but the limit is 2500"),
        (lambda job: job.step("", int), "name: must be printable text of 1 to 128 bytes"),
        (lambda job: job.sleep("a", "1 week"), "1 week"),
        (lambda job: job.call("a", job._attempt.definition), "must be a Spec"),
        (lambda job: job.step_sync("a", int), "blocks the running event loop"),
        (lambda job: job.step("a", asyncio.sleep(0)), "needs a function, got coroutine"),
        (lambda job: job.step("a", bytes, 300_000), "step 'a' is 300000 bytes"),
        (
            lambda job: job.call("a", job._attempt.definition.spec(None, group_id="g")),
            "would never start",
        ),
    ],
)
async def test_misuse_fails_the_job_without_a_retry(app, misuse, message):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        await misuse(job)

    async with testing.env(app):
        with pytest.raises(errors.JobFailed, match=message) as caught:
            await (await work.add(None, group_id="g")).result()
    assert (caught.value.finish_reason, caught.value.attempts) == ("non_retryable", 1)


async def test_step_that_raised_can_be_tried_again_under_the_same_name(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> int:
        try:
            return await job.step("parse", int, "x")
        except ValueError:
            return await job.step("parse", int, "7")

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("1m")
        assert await handle.result() == 7
