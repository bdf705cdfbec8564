"""Async handlers that share a task behave as if each had its own."""

# Many applications use this import, which turns the annotations of their handlers into strings.
from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import pytest
import pytest_asyncio

from anvilmq import Anvil
from anvilmq._jobs.attempts import Attempt, AttemptResult, Cause
from anvilmq._worker.execution import AttemptExecutor
from anvilmq._worker.handlers import Handlers
from anvilmq._worker.pools import Slots
from anvilmq.context import Job, current_job
from anvilmq_proto.v1 import worker_service_pb2 as wire
from tests.support.faulty_transport import run_until_idle
from tests.unit.sdk.harness import delivery

Handler = Callable[[Job, None], Any]


class HandlersHarness:
    """Runs handlers without a worker. `flushes` records which attempts had finished at each
    flush.
    """

    def __init__(self) -> None:
        self.outcomes: dict[str, int] = {}
        self.flushes: list[list[str]] = []
        self.slots = Slots(1, ["images"], 8)
        self.executor = AttemptExecutor(
            codec=None, settle=self._settle, observers=(), monotonic=lambda: 1.0
        )
        self.handlers = Handlers(self.executor, lambda: self.flushes.append(list(self.outcomes)))
        self._app = Anvil()

    def _settle(self, attempt: Attempt, ending: AttemptResult) -> None:
        assert ending.settlement is not None
        self.outcomes[attempt.token] = ending.settlement.outcome

    def attempts(self, handler: Handler, *tokens: str) -> list[Attempt]:
        definition = self._app.registry.find("images", handler.__name__) or self._app.job(
            queue="images"
        )(handler)
        created: list[Attempt] = []
        for token in tokens:
            message = delivery(token)
            attempt = Attempt(
                message,
                cast("Any", definition),
                self.slots,
                cast("Any", None),
                message.job_id,
                token,
                0.0,
            )
            created += self.slots.offer([attempt])
        return created

    async def run(self, *attempts: Attempt) -> None:
        self.handlers.start(attempts)
        await run_until_idle()

    @property
    def completed(self) -> list[str]:
        return [
            token
            for token, outcome in self.outcomes.items()
            if outcome == wire.SETTLE_OUTCOME_COMPLETE
        ]


@pytest_asyncio.fixture
async def harness() -> AsyncIterator[HandlersHarness]:
    created = HandlersHarness()
    yield created
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await run_until_idle()


async def test_batch_of_quick_handlers_flushes_once(harness: HandlersHarness) -> None:
    async def quick(job: Job, args: None) -> None: ...

    await harness.run(*harness.attempts(quick, "a", "b", "c"))
    assert harness.flushes == [["a", "b", "c"]]


async def test_suspended_handler_does_not_block_the_batch(harness: HandlersHarness) -> None:
    go = asyncio.Event()

    async def waiter(job: Job, args: None) -> None:
        if job.id == "job-a":
            await go.wait()

    await harness.run(*harness.attempts(waiter, "a", "b", "c"))
    assert harness.completed == ["b", "c"]
    go.set()
    await run_until_idle()
    assert harness.completed == ["b", "c", "a"]
    assert harness.flushes[-1] == ["b", "c", "a"]


async def test_previously_suspended_handlers_share_a_flush(harness: HandlersHarness) -> None:
    async def sleeper(job: Job, args: None) -> None:
        await asyncio.sleep(0)

    await harness.run(*harness.attempts(sleeper, "a"))
    await harness.run(*harness.attempts(sleeper, "b", "c"))
    assert harness.completed == ["a", "b", "c"]
    assert harness.flushes == [["a"], ["a", "b", "c"]]


async def test_queued_attempts_start_in_the_next_iteration(harness: HandlersHarness) -> None:
    async def quick(job: Job, args: None) -> None: ...

    tokens = [f"t{number}" for number in range(20)]
    await harness.run(*harness.attempts(quick, *tokens))
    assert harness.completed == tokens
    assert [len(flushes) for flushes in harness.flushes] == [8, 16, 20]


async def test_timeouts_and_task_groups_work_in_handlers(harness: HandlersHarness) -> None:
    late: list[str] = []

    async def limited(job: Job, args: None) -> None:
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(0))
        try:
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        except TimeoutError:
            late.append(job.id)

    await harness.run(*harness.attempts(limited, "a", "b"))
    assert late == ["job-a", "job-b"]
    assert harness.completed == ["a", "b"]


async def test_cancelling_the_current_task_does_not_affect_other_handlers(
    harness: HandlersHarness,
) -> None:
    async def selfish(job: Job, args: None) -> None:
        if job.id != "job-a":
            await asyncio.sleep(0)
        else:
            cast("asyncio.Task[None]", asyncio.current_task()).cancel()

    await harness.run(*harness.attempts(selfish, "a", "b"))
    assert harness.completed == ["a", "b"]


async def test_context_is_preserved_across_awaits(harness: HandlersHarness) -> None:
    mine: contextvars.ContextVar[str] = contextvars.ContextVar("mine", default="nothing")
    seen = []

    async def keeper(job: Job, args: None) -> None:
        seen.append(mine.get())
        mine.set(job.id)
        await asyncio.sleep(0)
        seen.append(mine.get())
        assert await asyncio.create_task(_current()) is job

    async def _current() -> Job:
        return current_job()

    await harness.run(*harness.attempts(keeper, "a", "b"))
    assert sorted(seen) == ["job-a", "job-b", "nothing", "nothing"]
    assert harness.completed == ["a", "b"]


async def test_interrupt_cancels_only_its_target(harness: HandlersHarness) -> None:
    go = asyncio.Event()

    async def waiter(job: Job, args: None) -> None:
        await go.wait()

    first, second = harness.attempts(waiter, "a", "b")
    await harness.run(first, second)
    first.interrupt(Cause.CANCEL_REQUESTED, "")
    harness.handlers.interrupt(first)
    go.set()
    await run_until_idle()
    assert harness.outcomes == {"a": wire.SETTLE_OUTCOME_RELEASE, "b": wire.SETTLE_OUTCOME_COMPLETE}


async def test_closed_handler_cleans_up_in_its_own_context(harness: HandlersHarness) -> None:
    cleaned = []

    async def waiter(job: Job, args: None) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cleaned.append(current_job() is job)

    (attempt,) = harness.attempts(waiter, "a")
    await harness.run(attempt)
    task = attempt.task
    assert task is not None
    cast("Any", task.get_coro()).close()
    assert cleaned == [True]
    assert harness.outcomes == {}


@pytest.mark.parametrize("waits", [False, True])
async def test_failing_observer_does_not_block_other_attempts(
    harness: HandlersHarness, waits: bool
) -> None:
    class Broken:
        def ended(self, attempt: Attempt, ending: AttemptResult, run_s: float | None) -> None:
            if attempt.token == "a":
                raise ValueError("broken")

    async def handler(job: Job, args: None) -> None:
        if waits:
            await asyncio.sleep(0)

    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    harness.executor._observers = (Broken(),)
    await harness.run(*harness.attempts(handler, "a", "b"))
    assert harness.completed == ["a", "b"]
