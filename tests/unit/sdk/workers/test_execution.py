"""Conversion of handler results and exceptions to settlements."""

import asyncio
import contextvars
import inspect
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from anvilmq import outcomes
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._worker.execution import AttemptExecutor
from anvilmq._worker.frames import PendingSettlement
from anvilmq._worker.pools import Slots
from anvilmq._worker.settlements import replace_rejected
from anvilmq.context import Interrupted, Job, current_job
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire
from tests.support.rules import rule
from tests.unit.sdk.harness import delivery


class Args(msgspec.Struct):
    width: int


class Quota(Exception): ...


class ExecutorHarness:
    def __init__(self) -> None:
        self.endings: list[AttemptResult] = []
        self.seen: list[tuple[str, float | None]] = []
        self.slots = Slots(1, ["images"], 1)
        self.ticks = iter(range(1, 1_000))
        self.executor = AttemptExecutor(
            codec=None,
            settle=lambda _, ending: self.endings.append(ending),
            observers=[self],
            monotonic=lambda: float(next(self.ticks)),
        )

    def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
        self.seen.append((attempt.token, run_s))

    def attempt(self, fn: Callable[..., Any], payload_type: Any = None, **fields: Any) -> Attempt:
        definition = SimpleNamespace(
            fn=fn,
            result_encoder=CheckedEncoder("result", "f", lambda: Any, strict=False),
            payload_type=payload_type or type(None),
            is_async=inspect.iscoroutinefunction(fn),
            no_retry_on=(Quota,),
            retry_on=None,
            on_final_failure=None,
            ignore_result=False,
            options={},
            name="f",
        )
        message = delivery(**fields)
        attempt = Attempt(
            delivery=message,
            definition=cast("Any", definition),
            slots=self.slots,
            reports=cast("Any", self),
            job_id=message.job_id,
            token=message.lease_token,
            received_at=0.0,
        )
        self.slots.offer([attempt])
        return attempt

    async def run(self, attempt: Attempt) -> AttemptResult:
        await self.executor.run(attempt)
        return self.endings[-1]

    def run_sync(self, attempt: Attempt) -> AttemptResult:
        contextvars.copy_context().run(self.executor.run_sync, attempt)
        return self.endings[-1]


def settlement(ending: AttemptResult) -> wire.Settlement:
    assert ending.settlement is not None
    return ending.settlement


@pytest.fixture
def harness() -> ExecutorHarness:
    return ExecutorHarness()


def raising(error: BaseException) -> Callable[..., Any]:
    async def handler(job: Job, args: None) -> None:
        raise error

    return handler


@rule("1.8")
async def test_return_value_becomes_the_result(harness: ExecutorHarness) -> None:
    async def handler(job: Job, args: Args) -> dict[str, int]:
        return {"doubled": args.width * 2}

    message = settlement(await harness.run(harness.attempt(handler, Args, data=b'{"width": 21}')))
    assert message.outcome == wire.SETTLE_OUTCOME_COMPLETE
    assert message.result == b'{"doubled":42}'
    assert message.result_content_type == "application/json"
    assert (message.job_id, message.lease_token) == ("job-t1", "t1")


@rule("1.8")
def test_sync_return_value_becomes_the_result(harness: ExecutorHarness) -> None:
    message = settlement(
        harness.run_sync(harness.attempt(lambda job, args: args.width, Args, data=b'{"width": 3}'))
    )
    assert (message.outcome, message.result) == (wire.SETTLE_OUTCOME_COMPLETE, b"3")


async def test_returning_none_completes_without_a_result(harness: ExecutorHarness) -> None:
    async def handler(job: Job, args: None) -> None: ...

    message = settlement(await harness.run(harness.attempt(handler)))
    assert (message.outcome, message.result, message.result_content_type) == (
        wire.SETTLE_OUTCOME_COMPLETE,
        b"",
        "",
    )


async def test_unserializable_result_fails_permanently(harness: ExecutorHarness) -> None:
    async def handler(job: Job, args: None) -> object:
        return object()

    message = settlement(await harness.run(harness.attempt(handler)))
    assert (message.outcome, message.non_retryable) == (wire.SETTLE_OUTCOME_FAIL, True)
    assert message.error.type == "anvilmq.errors.PayloadInvalid"


async def test_oversized_result_fails_permanently(harness: ExecutorHarness) -> None:
    async def handler(job: Job, args: None) -> str:
        return "x"

    attempt = harness.attempt(handler)
    ending = await harness.run(attempt)
    pending = PendingSettlement(
        cast("Any", SimpleNamespace(owner=attempt, job_id=attempt.job_id)),
        settlement(ending),
        ending.size,
    )
    replacement = replace_rejected(
        pending,
        types.ItemError(code=3, reason="PAYLOAD_TOO_LARGE", message="result of 300000 bytes"),
    )
    assert replacement is not None
    message, _ = replacement
    assert (message.outcome, message.non_retryable) == (wire.SETTLE_OUTCOME_FAIL, True)
    assert "result of 300000 bytes" in message.error.message
    again = PendingSettlement(pending.lease, message, 0)
    assert replace_rejected(again, types.ItemError(code=3, reason="INVALID_FIELD")) is None


@rule("1.6")
async def test_exception_is_a_retryable_failure(harness: ExecutorHarness) -> None:
    message = settlement(await harness.run(harness.attempt(raising(ValueError("no such file")))))
    assert (message.outcome, message.non_retryable) == (wire.SETTLE_OUTCOME_FAIL, False)
    assert not message.HasField("retry_after_ms")
    assert (message.error.type, message.error.message) == ("ValueError", "no such file")
    assert "in handler" in message.error.stack
    assert "anvilmq/_worker/execution.py" not in message.error.stack


@pytest.mark.parametrize(
    "error", [SystemExit(3), KeyboardInterrupt(), asyncio.CancelledError(), StopAsyncIteration()]
)
async def test_base_exceptions_do_not_escape(
    harness: ExecutorHarness, error: BaseException
) -> None:
    message = settlement(await harness.run(harness.attempt(raising(error))))
    assert (message.outcome, message.non_retryable) == (wire.SETTLE_OUTCOME_FAIL, False)


async def test_an_exception_named_in_no_retry_on_is_final(harness: ExecutorHarness) -> None:
    ending = await harness.run(harness.attempt(raising(Quota("used up"))))
    assert settlement(ending).non_retryable
    assert ending.is_final


@rule("1.6")
async def test_retry_sets_the_delay_of_the_next_attempt(harness: ExecutorHarness) -> None:
    message = settlement(
        await harness.run(harness.attempt(raising(outcomes.Retry("busy", after="30s"))))
    )
    assert (message.outcome, message.retry_after_ms, message.non_retryable) == (
        wire.SETTLE_OUTCOME_FAIL,
        30_000,
        False,
    )
    assert (message.error.type, message.error.message) == ("Retry", "busy")


async def test_zero_retry_delay_is_sent_explicitly(harness: ExecutorHarness) -> None:
    message = settlement(await harness.run(harness.attempt(raising(outcomes.Retry(after="0")))))
    assert message.HasField("retry_after_ms")


@rule("1.6")
async def test_fail_is_not_retryable(harness: ExecutorHarness) -> None:
    message = settlement(await harness.run(harness.attempt(raising(outcomes.Fail("no such user")))))
    assert (message.outcome, message.non_retryable, message.error.message) == (
        wire.SETTLE_OUTCOME_FAIL,
        True,
        "no such user",
    )


async def test_invalid_payload_fails_the_attempt_with_the_field_path(
    harness: ExecutorHarness,
) -> None:
    async def handler(job: Job, args: Args) -> None:
        raise AssertionError("is not called")

    message = settlement(
        await harness.run(harness.attempt(handler, Args, data=b'{"width": "wide"}'))
    )
    assert (message.outcome, message.non_retryable) == (wire.SETTLE_OUTCOME_FAIL, False)
    assert "$.width" in message.error.message


@rule("1.7")
async def test_release_sends_its_delay_and_reason(harness: ExecutorHarness) -> None:
    message = settlement(
        await harness.run(harness.attempt(raising(outcomes.Release("not ready", delay="10s"))))
    )
    assert (message.outcome, message.delay_ms, message.reason) == (
        wire.SETTLE_OUTCOME_RELEASE,
        10_000,
        "not ready",
    )


@rule("1.9")
async def test_a_cancelled_handler_cleans_up_and_settles(harness: ExecutorHarness) -> None:
    cleaned = []
    entered = asyncio.Event()

    async def handler(job: Job, args: None) -> None:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            cleaned.append(job.cause)

    attempt = harness.attempt(handler)
    running = asyncio.create_task(harness.run(attempt))
    await entered.wait()
    attempt.interrupt(Cause.CANCEL_REQUESTED, "by the user")
    running.cancel()
    message = settlement(await running)
    assert message.outcome == wire.SETTLE_OUTCOME_RELEASE
    assert cleaned == [Cause.CANCEL_REQUESTED]


@rule("1.9")
def test_sync_handler_is_interrupted_by_check(harness: ExecutorHarness) -> None:
    def handler(job: Job, args: None) -> None:
        attempt.interrupt(Cause.SHUTDOWN, "")
        assert job.cancelled
        job.check()

    attempt = harness.attempt(handler)
    message = settlement(harness.run_sync(attempt))
    assert (message.outcome, message.reason) == (wire.SETTLE_OUTCOME_RELEASE, "shutdown")


@pytest.mark.parametrize(
    "cause", [Cause.LEASE_LOST, Cause.ATTEMPT_TIMEOUT, Cause.REMOVED, Cause.CHILD_FAILED]
)
@pytest.mark.parametrize("end", ["return", "raise"])
def test_lost_lease_is_never_settled(harness: ExecutorHarness, cause: Cause, end: str) -> None:
    def handler(job: Job, args: None) -> str:
        attempt.interrupt(cause, "")
        if end == "raise":
            job.check()
        return "too late" if job.cancelled else "in time"

    attempt = harness.attempt(handler)
    assert harness.run_sync(attempt).settlement is None


def test_check_raises_with_the_cause(harness: ExecutorHarness) -> None:
    causes: list[Cause] = []

    def handler(job: Job, args: None) -> None:
        job.check()
        attempt.interrupt(Cause.LEASE_LOST, "ran out")
        try:
            job.check()
        except Interrupted as error:
            causes.append(error.cause)
            raise

    attempt = harness.attempt(handler)
    harness.run_sync(attempt)
    assert causes == [Cause.LEASE_LOST]


def test_only_a_lost_lease_overrides_an_earlier_cause(harness: ExecutorHarness) -> None:
    attempt = harness.attempt(raising(ValueError()))
    assert attempt.interrupt(Cause.CANCEL_REQUESTED, "")
    assert not attempt.interrupt(Cause.SHUTDOWN, "")
    assert attempt.interrupt(Cause.REMOVED, "")
    assert not attempt.interrupt(Cause.LEASE_LOST, "")
    assert attempt.cause is Cause.REMOVED


async def test_an_attempt_interrupted_before_its_start_never_calls_the_handler(
    harness: ExecutorHarness,
) -> None:
    attempt = harness.attempt(raising(AssertionError("is not called")))
    attempt.interrupt(Cause.CANCEL_REQUESTED, "")
    assert settlement(await harness.run(attempt)).outcome == wire.SETTLE_OUTCOME_RELEASE
    assert harness.seen == [("t1", None)]
    assert harness.slots.running == 0


async def test_slot_is_freed_before_settlement(harness: ExecutorHarness) -> None:
    running = []

    async def handler(job: Job, args: None) -> None: ...

    harness.executor._settle = lambda *_: running.append(harness.slots.running)
    await harness.executor.run(harness.attempt(handler))
    assert running == [0]


async def test_run_returns_the_next_queued_attempt(harness: ExecutorHarness) -> None:
    async def handler(job: Job, args: None) -> None: ...

    first, second = harness.attempt(handler), harness.attempt(handler, token="t2")
    assert await harness.executor.run(first) is second


async def test_current_job_is_set_inside_the_handler(harness: ExecutorHarness) -> None:
    matches = []

    async def handler(job: Job, args: None) -> None:
        matches.append(current_job() is job)

    with pytest.raises(LookupError):
        current_job()
    await asyncio.create_task(harness.run(harness.attempt(handler)))
    assert matches == [True]


async def test_error_is_truncated_and_sanitized(harness: ExecutorHarness) -> None:
    message = settlement(
        await harness.run(harness.attempt(raising(ValueError("é\0\ud800" * 10_000))))
    )
    assert len(message.error.message.encode()) <= 4 << 10
    assert len(message.error.stack.encode()) <= 32 << 10
    assert "\0" not in message.error.message


async def test_exception_with_broken_str_is_reported(harness: ExecutorHarness) -> None:
    class Mute(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    message = settlement(await harness.run(harness.attempt(raising(Mute()))))
    assert message.error.type.endswith("Mute")


async def test_the_last_attempt_is_final_and_earlier_ones_are_not(harness: ExecutorHarness) -> None:
    assert not (
        await harness.run(harness.attempt(raising(ValueError()), attempt=1, max_attempts=2))
    ).is_final
    assert (
        await harness.run(harness.attempt(raising(ValueError()), attempt=2, max_attempts=2))
    ).is_final


def test_sync_handler_returning_a_coroutine_completes_with_its_result(
    harness: ExecutorHarness,
) -> None:
    async def inner() -> int:
        return 7

    assert settlement(harness.run_sync(harness.attempt(lambda job, args: inner()))).result == b"7"


async def test_async_handler_returning_a_coroutine_suggests_await(harness: ExecutorHarness) -> None:
    async def inner() -> None: ...

    async def forgetful(job: Job, args: None) -> object:
        return inner()

    message = settlement(await harness.run(harness.attempt(forgetful)))
    assert (
        message.error.message
        == "f returned a coroutine that was never awaited. Use `return await ...`."
    )


@pytest.mark.parametrize("cause", [Cause.LEASE_LOST, Cause.REMOVED, Cause.CHILD_FAILED])
def test_only_a_timeout_lets_an_unaware_handler_succeed(harness: ExecutorHarness, cause: Cause):
    def run(cause: Cause) -> bool:
        def handler(job: Job, args: None) -> None:
            attempt.interrupt(cause, "")

        attempt = harness.attempt(handler)
        return harness.run_sync(attempt).is_success

    assert run(Cause.ATTEMPT_TIMEOUT)
    assert not run(cause)
