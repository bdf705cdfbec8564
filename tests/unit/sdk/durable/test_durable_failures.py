"""Retries and saved failures of steps and calls, and compensation after a cancellation."""

import asyncio
import dataclasses
import sys
import threading
import types
import uuid
from datetime import UTC, datetime, timedelta

import pytest

from anvilmq import (
    CancelRequested,
    Fail,
    Job,
    Release,
    Retry,
    StepFailed,
    StepOptions,
    errors,
    fixed,
    testing,
)
from tests.support.rules import rule
from tests.unit.sdk.durable.failures import failing
from tests.unit.sdk.harness import run_handler


class DeclinedError(Exception):
    def __init__(self, *, code, response=None):
        super().__init__(f"declined with {code}")
        self.code, self.response = code, response


class DescribedError(Exception):
    def __init__(self):
        self.request = types.SimpleNamespace(url="http://pay")

    def __str__(self):
        return self.request.url


class SealedError(Exception):
    def __new__(cls, *, key):
        return super().__new__(cls)

    def __init__(self, *, key):
        super().__init__(key)


@dataclasses.dataclass
class Charge:
    id: str


@rule("10.7")
async def test_each_step_has_its_own_tries_and_the_handler_sees_none_of_them(app, effects):
    async def work(job: Job, args: None) -> int:
        try:
            for name in "abc":
                await job.step(name, failing(effects, name, ConnectionError(), times=2))
        finally:
            await job.step("destroy", effects.append, "destroy")
        return job.attempt

    assert await run_handler(app, work, strict=False) == 1
    assert effects == [*"aaabbbccc", "destroy"]


@rule("10.7")
@pytest.mark.parametrize(
    ("error", "seen"),
    [
        (DeclinedError(code=51, response=object()), ["DeclinedError", "declined with 51", 51]),
        (
            FileNotFoundError(2, "missing", "a.txt"),
            ["FileNotFoundError", "[Errno 2] missing: 'a.txt'", 2],
        ),
        (KeyError("card"), ["KeyError", "'card'", None]),
        (DescribedError(), ["DescribedError", "http://pay", None]),
        (Fail("no"), ["Fail", "no", None]),
        (
            SealedError(key="k"),
            ["StepFailed", f"step 'charge' failed: {__name__}.SealedError: k", None],
        ),
    ],
)
async def test_every_run_sees_the_same_exception(app, effects, error, seen):
    caught = []

    async def work(job: Job, args: None) -> None:
        try:
            await job.step("charge", failing(effects, "charge", error))
        except (type(error), StepFailed) as raised:
            caught.append(
                [
                    type(raised).__name__,
                    str(raised),
                    getattr(raised, "code", getattr(raised, "errno", None)),
                ]
            )
            await job.sleep("nap", "1s")

    await run_handler(app, work, max_attempts=1)
    assert (caught, effects) == ([seen, seen], ["charge"])


async def test_class_that_is_not_loaded_is_replaced_by_its_base_and_never_imported(
    app, monkeypatch
):
    module = types.ModuleType("payment_gateway")
    module.Down = type("Down", (ConnectionError,), {"__module__": module.__name__})
    monkeypatch.setitem(sys.modules, module.__name__, module)

    async def work(job: Job, args: None) -> str:
        try:
            await job.step("charge", failing([], "charge", module.Down("down")))
        except ConnectionError as error:
            sys.modules.pop(module.__name__, None)
            await job.sleep("nap", "1s")
            return repr(error)
        return "charged"

    assert await run_handler(app, work, max_attempts=1) == "ConnectionError('down')"


@rule("10.7")
@pytest.mark.parametrize(
    ("error", "tries", "reason"),
    [
        (OSError(), 3, "attempts_exhausted"),
        (Fail(), 1, "non_retryable"),
        (KeyError(), 1, "non_retryable"),
    ],
)
async def test_uncaught_failure_ends_the_job_without_further_attempts(
    app, effects, error, tries, reason
):
    async def work(job: Job, args: None) -> None:
        await job.step("a", failing(effects, "a", error))

    with pytest.raises(errors.JobFailed) as caught:
        await run_handler(app, work, no_retry_on=(KeyError,))
    assert (len(effects), caught.value.attempts, caught.value.finish_reason) == (tries, 1, reason)


async def test_step_options_replace_the_policy_and_a_long_backoff_suspends(app, effects):
    @app.job(queue="q", max_attempts=1)
    async def work(job: Job, args: None) -> None:
        def charge():
            effects.append((job.attempt, job.is_last))
            raise Retry("busy", after="2d") if len(effects) == 2 else OSError("down")

        await job.step(StepOptions("charge", max_attempts=3, backoff=fixed("1h", jitter=0)), charge)

    async with testing.env(app) as env:
        handle = await work.add(None)
        for wait, error in [
            (timedelta(hours=1), "OSError: down"),
            (timedelta(days=2), "Retry: busy"),
        ]:
            await env.run_until_idle()
            why = await handle.why()
            assert (why.reason, why.until - env.now, why.checkpoints[0].error) == (
                "suspended",
                wait,
                error,
            )
            await env.advance(wait)
        assert await handle.state() == "failed"
    assert effects == [(1, False), (2, False), (3, True)]


@pytest.mark.parametrize("is_async", [True, False])
async def test_step_that_exceeds_its_timeout_is_tried_again(app, effects, is_async):
    options, stop = StepOptions("slow", max_attempts=2, timeout="20ms"), threading.Event()

    async def in_loop(job: Job, args: None) -> None:
        await job.step(options, lambda: effects.append("try") or asyncio.sleep(4))

    def in_thread(job: Job, args: None) -> None:
        job.step_sync(options, lambda: effects.append("try") or stop.wait())

    with pytest.raises(errors.JobFailed, match="step 'slow' did not finish within its timeout"):
        await run_handler(app, in_loop if is_async else in_thread)
    stop.set()
    assert effects == ["try", "try"]


@rule("10.7")
@pytest.mark.parametrize("outcome", [Retry(after="1m"), Release(delay="1m")])
async def test_handler_that_asks_for_a_retry_runs_the_failed_step_again(app, effects, outcome):
    async def work(job: Job, args: None) -> None:
        try:
            await job.step("a", failing(effects, "a", KeyError(), times=1))
        except KeyError as error:
            raise outcome from error

    await run_handler(app, work, no_retry_on=(KeyError,))
    assert effects == ["a", "a"]


async def test_nested_step_is_retried_by_the_outer_one(app, effects):
    async def work(job: Job, args: None) -> None:
        await job.step("outer", lambda: job.step("inner", failing(effects, "inner", OSError())))

    with pytest.raises(errors.JobFailed):
        await run_handler(app, work)
    assert effects == ["inner"] * 3


@rule("10.6")
async def test_manual_retry_discards_only_the_failure_that_ended_the_job(app, effects, caplog):
    @app.job(queue="q", max_attempts=1)
    async def work(job: Job, args: None) -> str:
        try:
            method = await job.step("card", failing(effects, "card", OSError(), times=1))
        except OSError:
            method = "invoice"
        try:
            await job.step("ship", failing(effects, "ship", OSError(), times=1))
        except OSError:
            await job.step("notify", effects.append, "notify")
            raise
        return method

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        with pytest.raises(errors.JobStateConflict, match="undone earlier ones: notify"):
            await handle.retry()
        await handle.retry(force=True)
        assert await handle.result() == "invoice"
    assert effects == ["card", "ship", "notify", "ship"]


@rule("10.6")
@pytest.mark.parametrize(("queue", "action"), [("q", "retry_jobs"), ("dead", "redrive_jobs")])
async def test_bulk_action_skips_a_caller_whose_call_has_compensated(app, effects, queue, action):
    @app.job(queue="payments", max_attempts=1)
    async def pay(job: Job, args: None) -> None:
        try:
            await job.step("charge", failing(effects, "charge", OSError(), times=1))
        except OSError:
            await job.step("release", effects.append, "release")
            raise

    @app.job(queue="q", max_attempts=1)
    async def work(job: Job, args: None) -> None:
        await job.call("pay", pay.spec(None))

    async with testing.env(app) as env:
        await app.queue("q").update(dead_letter_queue="dead")
        handle = await work.add(None)
        await env.run_until_idle()
        result = await getattr(app.queue(queue), action)()
        await env.run_until_idle()
        assert (result.changed, result.skipped, result.compensated) == (0, 1, [handle.id])
        assert effects == ["charge", "release"]
        included = await getattr(app.queue(queue), action)(skip_compensated=False)
    assert (included.changed, included.skipped) == (1, 0)


@rule("10.6")
@pytest.mark.parametrize("target", ["job", "queue", "flow"])
async def test_manual_retry_also_retries_the_calls_that_made_the_job_fail(app, effects, target):
    @app.job(queue="printers")
    async def printer(job: Job, name: str) -> str:
        await job.step("print", failing(effects, name, Fail("jammed"), times=1))
        return name

    @app.job(queue="labels")
    async def label(job: Job, args: None) -> str:
        return await job.call("printer", printer.spec("label"))

    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        try:
            gift = await job.call("gift", printer.spec("gift"))
        except errors.JobFailed:
            gift = None
        return [gift, await job.call("label", label.spec(None))]

    async with testing.env(app) as env:
        handle = await work.add(None)
        with pytest.raises(errors.JobFailed, match="jammed") as caught:
            await handle.result()
        assert caught.value.attempts == 1
        await {
            "job": handle.retry,
            "queue": app.queue("q").retry_jobs,
            "flow": app.flow(work, handle.id).retry,
        }[target]()
        assert await handle.result() == [None, "label"]
        assert len(await env.jobs(state="failed")) == 1
    assert effects == ["gift", "label", "label"]


@rule("10.7")
async def test_caught_failure_of_a_call_stays_after_the_child_is_retried(app, effects):
    @app.job(queue="children")
    async def child(job: Job, args: None) -> None:
        failing(effects, "child", Fail("declined"), times=1)()

    @app.job(queue="q")
    async def work(job: Job, args: None) -> str:
        try:
            await job.call("charge", child.spec(None))
        except errors.JobFailed as error:
            await job.wait_for_signal("go")
            return error.error_message
        return "charged"

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        await child.handle((await env.jobs(child))[0].job_id).retry()
        await env.run_until_idle()
        await handle.signal("go")
        assert (await handle.result(), effects) == ("declined", ["child", "child"])


async def test_steps_keep_the_types_of_threads_and_the_standard_library_and_report_others(
    app, caplog
):
    def charge(name: str) -> Charge:
        return Charge(name)

    async def work(job: Job, args: None) -> list:
        values = [
            await job.step("thread", asyncio.to_thread, charge, "ch"),
            await job.step("now", datetime.now, UTC),
            await job.step("id", uuid.uuid4),
            await job.step("lambda", lambda: charge("ch")),
        ]
        await job.sleep("nap", "1s")
        return [type(value).__name__ for value in values]

    assert await run_handler(app, work) == ["Charge", "datetime", "UUID", "dict"]
    assert (
        caplog.text.count("step 'lambda' returned Charge, which the handler receives as dict") == 1
    )


async def test_agent_loop_of_200_large_steps_fits_the_default_limits(app, effects):
    async def work(job: Job, args: None) -> int:
        total = 0
        for index in range(200):
            total += len(await job.step(f"think-{index}", lambda: effects.append(1) or "x" * 8_192))
            if index % 50 == 49:
                await job.sleep(f"rest-{index}", "1s")
        return total

    assert (await run_handler(app, work), len(effects)) == (200 * 8_192, 200)


def define_booking(app, effects, block, *, is_async=True, timeout="1h"):
    @app.job(queue="q")
    async def undo(job: Job, args: None) -> None:
        effects.append("undo")

    async def in_loop(job: Job, args: None) -> None:
        await job.compensate_on_cancel(timeout)
        await job.step("reserve", effects.append, "reserve")
        try:
            await block(job)
            await job.step("confirm", effects.append, "confirm")
        except Exception:  # noqa: BLE001
            effects.append("swallowed")
        finally:
            await job.step("release", effects.append, "release")
            await job.sleep("settle", "1m")
            await job.call("undo", undo.spec(None))

    def in_thread(job: Job, args: None) -> None:
        job.compensate_on_cancel_sync(timeout)
        job.step_sync("reserve", effects.append, "reserve")
        try:
            job.sleep_sync("hold", "30s")
            job.step_sync("confirm", effects.append, "confirm")
        except CancelRequested:
            job.step_sync("release", effects.append, "release")
            job.sleep_sync("settle", "1m")
            job.call_sync("undo", undo.spec(None))
            raise

    return app.job(queue="q", max_attempts=1)(in_loop if is_async else in_thread)


def hold(job):
    return job.sleep("hold", "30s")


@rule("10.10")
@pytest.mark.parametrize(
    "block",
    [
        hold,
        None,
        lambda job: job.receive("wait", "payment"),
        lambda job: job.step("long", asyncio.sleep, 60),
        lambda job: job.step(StepOptions("flaky", 2, fixed("30s")), int, "x"),
        lambda job: asyncio.gather(hold(job), job.wait_for_signal("go")),
    ],
)
async def test_cancelled_handler_compensates_once_even_after_its_wait_would_have_ended(
    app, effects, block, monkeypatch
):
    monkeypatch.setattr("anvilmq._testing.handler_waits.HANDLER_WAIT_S", 1)
    booking = define_booking(app, effects, block, is_async=block is not None)
    async with testing.env(app) as env:
        handle = await booking.add(None)
        await env.run_until_idle()
        await handle.cancel("changed plans")
        await env.advance("59s")
        assert (await handle.cancel(), effects) == ("delayed", ["reserve", "release"])
        await env.advance("1s")
        with pytest.raises(errors.JobCancelled, match="changed plans"):
            await handle.result()
    assert effects == ["reserve", "release", "undo"]


@rule("10.10")
@pytest.mark.parametrize(
    ("first", "expected"), [(True, ["reserve"]), (False, ["reserve", "release"])]
)
async def test_forced_cancellation_skips_or_stops_compensation(app, effects, first, expected):
    booking = define_booking(app, effects, hold)
    async with testing.env(app) as env:
        handle = await booking.add(None)
        for force in (first, True):
            await env.run_until_idle()
            state = await handle.cancel(force=force)
        await env.advance("1h")
    assert (state, effects) == ("cancelled", expected)


@rule("10.10")
async def test_job_fails_if_compensation_exceeds_its_time_limit(app, effects):
    booking = define_booking(app, effects, hold, timeout="10s")
    async with testing.env(app) as env:
        handle = await booking.add(None)
        await env.run_until_idle()
        await handle.cancel()
        await env.advance("10s")
        with pytest.raises(errors.JobFailed, match="compensation did not finish"):
            await handle.result()


@rule("10.10")
async def test_failed_compensation_fails_the_job_and_a_retry_finishes_it(app, effects):
    @app.job(queue="q", max_attempts=1)
    async def work(job: Job, args: None) -> None:
        await job.compensate_on_cancel()
        try:
            await hold(job)
            await job.step("ship", effects.append, "ship")
        except CancelRequested:
            await job.step("refund", failing(effects, "refund", OSError("bank is down"), times=1))
            raise

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        await handle.cancel()
        with pytest.raises(errors.JobFailed, match="bank is down"):
            await handle.result()
        await env.advance("2h")
        await handle.retry()
        await env.run_until_idle()
        assert (await handle.state(), effects) == ("cancelled", ["refund", "refund"])


async def test_handler_that_has_not_opted_in_is_cancelled_at_once(app, effects):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        try:
            await hold(job)
        finally:
            await job.step("release", effects.append, "release")

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        assert await handle.cancel() == "cancelled"
        await env.advance("1h")
    assert effects == []


@rule("10.6")
@pytest.mark.parametrize("reraises", [True, False])
async def test_call_of_a_handler_that_has_compensated_is_skipped_or_refused(
    app, effects, caplog, reraises
):
    @app.job(queue="payments", max_attempts=1)
    async def pay(job: Job, args: None) -> None:
        failing(effects, "charge", OSError(), times=1)()

    @app.job(queue="q", max_attempts=1)
    async def order(job: Job, args: None) -> None:
        try:
            await job.call("pay", pay.spec(None))
        except errors.JobFailed:
            await job.step("release", effects.append, "release")
            if reraises:
                raise

    async with testing.env(app) as env:
        await order.add(None)
        await env.run_until_idle()
        (payment,) = await env.jobs("payments")
        result = await app.queue("payments").retry_jobs()
        await env.run_until_idle()
        assert (result.changed, result.skipped, effects) == (0, 1, ["charge", "release"])
        assert result.compensated == [payment.job_id] * reraises
        with pytest.raises(errors.JobStateConflict, match="undone earlier ones: release"):
            await app.handle(payment.job_id).retry()
