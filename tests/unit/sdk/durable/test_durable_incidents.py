"""Durable jobs that meet a refusal by the broker, code without a patch, a restore, or input that
they never read.
"""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from anvilmq import AwaitChildren, Job, Release, errors, fixed
from anvilmq._jobs import flow_calls
from anvilmq._transport.iothread import Reply
from anvilmq._worker.session import Session
from anvilmq.admin import Admin
from anvilmq_proto.v1.job_service_pb2 import ListJobLogsRequest
from anvilmq_proto.v1.system_service_pb2 import ResumeBrokerRequest
from tests.support import restores
from tests.support.rules import rule
from tests.unit.sdk.durable.deployment import Deployment


@pytest.fixture
def shop():
    return Deployment()


async def held_reasons(shop):
    return [job.blocked.message for job in await shop.env.jobs() if job.blocked.reason]


@rule("10.11")
async def test_call_into_a_full_queue_waits_without_using_an_attempt(shop):
    label = shop.app.ref("labels", "print")

    async def work(job: Job) -> None:
        await job.wait_for_signal("start")
        await job.call("first", label.spec(None))

    async with shop.started(work, max_starts=2) as handle:
        await shop.app.queue("labels").update(max_jobs=1)
        other = await label.add(None)
        await handle.signal("start")
        await shop.env.advance("1h")
        assert (await handle.state(), (await handle.info()).attempt) == ("delayed", 0)
        assert "QUEUE_FULL" in (await held_reasons(shop))[0]
        await other.cancel()
        await shop.env.advance("5m")
        assert (
            [wait.name for wait in (await handle.why()).checkpoints],
            await held_reasons(shop),
        ) == (["first"], [])


@rule("10.11")
@pytest.mark.parametrize("request_name", ["merge", "get_children", "save_step"])
@pytest.mark.parametrize(
    ("error", "state"),
    [
        (errors.StorageFull(), "completed"),
        (errors.Overloaded(), "completed"),
        (errors.Unavailable(reason="MAINTENANCE"), "completed"),
        (errors.DeadlineExceeded(), "completed"),
        (errors.PermissionDenied(), "failed"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
async def test_only_a_temporary_refusal_uses_no_attempt(
    shop, monkeypatch, request_name, error, state
):
    @shop.app.job(queue="q")
    async def label() -> str:
        return "x" * 1_000  # The worker has to fetch a result of this size.

    async def work(job: Job) -> None:
        await job.call("label", label.spec())

    def refuse(*_):
        refused = asyncio.get_running_loop().create_future()
        refused.set_exception(error)
        return Reply(refused)

    monkeypatch.setattr(
        Session if request_name == "save_step" else flow_calls, request_name, refuse
    )
    async with shop.started(work) as handle:
        await shop.env.advance("10s")
        monkeypatch.undo()
        await shop.env.advance("10s")
        assert await handle.state() == state


async def test_refusal_of_the_handlers_own_request_still_uses_an_attempt(shop):
    async def work(job: Job) -> None:
        await shop.step(job, "charge")
        raise errors.StorageFull

    async with shop.started(work) as handle:
        assert await handle.state() == "failed"


@rule("10.13")
@pytest.mark.parametrize("deployment", ["side by side", "rollback"])
async def test_no_rejected_order_ships_when_a_strict_handler_gains_an_approval(shop, deployment):
    runs = iter(range(100_000))

    async def work(job: Job) -> str:
        is_new = shop.version == 2 or (shop.version == "side by side" and next(runs) % 4 == 0)
        await job.step("charge", str)
        if is_new and not await job.wait_for_signal("approved", bool):
            return await job.step("refund", str, "refunded")
        await shop.step(job, "ship")
        return "shipped"

    shop.version = 2
    async with shop.started(work, strict=True) as first:
        handles = [first, *[await shop.handler.add(None) for _ in range(59)]]
        await shop.env.run_until_idle()
        shop.version = deployment
        for handle in handles:
            await handle.signal("approved", False)
        await shop.env.advance("3s")
        assert shop.effects == []
        assert "has not reached 'approved'" in (await held_reasons(shop))[0]
        shop.version = 2
        await shop.env.advance("1m")
        assert [await handle.result() for handle in handles] == ["refunded"] * 60


@rule("10.13")
@pytest.mark.parametrize("new_work", ["step", "sleep", "call"])
@pytest.mark.parametrize("saved_work", ["step", "sleep", "call"])
@pytest.mark.parametrize("form", ["async", "branch", "sync"])
async def test_any_unreached_work_holds_any_new_work(shop, form, saved_work, new_work):
    def begin(job, suffix=""):
        kind, name = (saved_work, "saved") if shop.version == 1 else (new_work, "new")
        arguments = {
            "step": (shop.effects.append, name),
            "sleep": ("1d",),
            "call": (shop.app.ref("x", "y").spec(None),),
        }
        return getattr(job, kind + suffix)(name, *arguments[kind])

    async def branch(job):
        await begin(job)
        await job.wait_for_signal("go")

    async def work(job: Job) -> None:
        await (
            branch(job) if form == "async" else asyncio.gather(branch(job), job.sleep("nap", "1d"))
        )

    def work_sync(job: Job) -> None:
        begin(job, "_sync")
        job.wait_for_signal_sync("go")

    async with shop.started(work_sync if form == "sync" else work, strict=True) as handle:
        shop.version = 2
        await handle.promote()
        await shop.env.advance("3s")
        assert "has not reached 'saved'" in (await held_reasons(shop))[0]
        assert "new" not in shop.effects
        assert len(await shop.env.jobs()) == (2 if saved_work == "call" else 1)


@rule("10.13")
@pytest.mark.parametrize("remedy", ["patch", "not strict", "saved without strict"])
async def test_intended_change_can_run(shop, monkeypatch, remedy):
    async def work(job: Job) -> None:
        if shop.version == 1 or (shop.version == "patch" and not await job.patched("no-check")):
            await shop.step(job, "check")
        await job.wait_for_signal("go")
        await shop.step(job, "ship")

    # Like a worker of version 0.4, one that is not strict does not mark the work that it saves.
    async with shop.started(work, strict=remedy != "saved without strict") as handle:
        if shop.handler.strict:
            assert "has not reached 'check'" in await shop.resume(handle, 2)
        monkeypatch.setattr(shop.handler, "strict", remedy != "not strict")
        assert await shop.resume(handle, remedy) == ""
        assert shop.effects == ["check", "ship"]


@rule("10.13")
@pytest.mark.parametrize("cause", [OSError(), Release(), AwaitChildren(), "step"], ids=repr)
async def test_path_that_a_retry_has_discarded_holds_nothing(shop, cause):
    def charge():
        if shop.version == 1:
            raise OSError

    async def work(job: Job) -> None:
        try:
            if cause == "step":
                await job.step("charge", charge)
            elif job.starts == 1:
                raise cause
        except BaseException:
            await shop.step(job, "notify")
            if cause == "step":
                reply = asyncio.create_task(job.wait_for_signal("reply"))
                await job.sleep("pause", "1s")
                reply.cancel()
            raise
        await shop.step(job, "ship")

    async with shop.started(work, strict=True, backoff=fixed("0")) as handle:
        await shop.env.advance("2s")
        shop.version = 2
        if await handle.state() == "failed":
            await handle.retry(force=True)
        await shop.env.run_until_idle()
        assert (await handle.state(), shop.effects) == ("completed", ["notify", "ship"])


@rule("10.13")
@pytest.mark.parametrize("shape", ["slow branch", "slow loser", "lock", "thread", "refused call"])
async def test_unchanged_handler_is_not_held_when_its_runs_differ_in_timing(shop, shape):
    async def later(job, wait, *, in_first_run=False):
        await asyncio.sleep(0.05 if (job.starts == 1) == in_first_run else 0)
        await wait()

    async def work(job: Job) -> None:
        lock = asyncio.Lock()

        async def locked(wait):
            async with lock:
                await wait()

        if shape == "slow branch":
            await asyncio.gather(
                job.wait_for_signal("go"), later(job, lambda: shop.step(job, "other"))
            )
        elif shape == "slow loser":
            loser = asyncio.create_task(later(job, lambda: job.wait_for_signal("never")))
            await job.sleep("winner", "1s")
            await job.wait_for_signal("go")
            loser.cancel()
        elif shape == "lock":
            await asyncio.gather(
                later(job, lambda: locked(lambda: job.wait_for_signal("go"))),
                later(job, lambda: locked(lambda: job.step("other", str)), in_first_run=True),
            )
        elif shape == "thread":
            with ThreadPoolExecutor() as pool:
                other = later(
                    job, lambda: asyncio.wrap_future(pool.submit(job.step_sync, "other", str))
                )
                await asyncio.gather(job.wait_for_signal("go"), other)
        else:
            with contextlib.suppress(errors.InvalidArgument):
                await job.call("invalid", shop.app.ref("q", "x").spec("x" * (3 << 20)))
            await job.wait_for_signal("go")
        await job.sleep("replay", "1s")
        await shop.step(job, "ship")

    async with shop.started(work, strict=True) as handle:
        await shop.env.advance("1s")
        assert await shop.resume(handle, 1) == ""
        assert (await handle.state(), shop.effects[-1]) == ("completed", "ship")


@rule("10.14")
@pytest.mark.parametrize("has_steps", [True, False])
async def test_job_that_completes_with_unread_input_reports_it(shop, has_steps):
    async def work(job: Job) -> None:
        if has_steps:
            await shop.app.send(job.id, "usage", 1)
            await shop.app.signal(job.id, "paid")
            await job.sleep("deliver", "0s")
            await job.receive("first", "usage")
            await job.wait_for_signal("paid")
        if shop.version == 1:
            await shop.app.send(job.id, "usage", 2)
            await shop.app.signal(job.id, "closed")

    async def log_of(handle):
        await handle.result()
        logs = await Admin(shop.app.client.transport()).list_job_logs(
            ListJobLogsRequest(job_id=handle.id)
        )
        return [line.line for line in logs.lines]

    async with shop.started(work) as handle:
        assert await log_of(handle) == [
            "the job completed without reading these signals or messages: 'closed', 'usage'"
        ]
        (unread,) = (
            one
            for one in shop.env._engine.snapshot()
            if one.name == "anvilmq_unread_input_jobs_total"
        )
        assert [sample.value for sample in unread.samples] == [1]
        shop.version = 2
        if not has_steps:
            assert await log_of(await shop.handler.add(None)) == []


@rule("8.7")
@pytest.mark.parametrize("wait", ["signal", "message", "any", "race"])
async def test_input_during_a_restores_hold_beats_an_overdue_timeout(shop, wait):
    async def race(job):
        nap, signal = map(
            asyncio.create_task, (job.sleep("limit", "1d"), job.wait_for_signal("picked-up"))
        )
        done, _ = await asyncio.wait([nap, signal], return_when=asyncio.FIRST_COMPLETED)
        return done == {signal}

    async def work(job: Job) -> str:
        waits = {
            "signal": lambda: job.wait_for_signal("picked-up", timeout="1d"),
            "message": lambda: job.receive("pickup", "picked-up", timeout="1d"),
            "any": lambda: job.wait_for_any("pickup", ["picked-up"], timeout="1d"),
            "race": lambda: race(job),
        }
        return "delivered" if await waits[wait]() else "refunded"

    async with shop.started(work, strict=True) as delivered:
        forgotten, cancelled = await shop.handler.add(None), await shop.handler.add(None)
        await shop.env.run_until_idle()
        engine = shop.env._engine
        now_ms = engine._clock.wall_ms()
        engine._engine.memory.restore(restores.restore_in_place(engine._store, now_ms), now_ms)
        await shop.env.advance("25h")
        await (delivered.send if wait == "message" else delivered.signal)("picked-up")
        assert (await cancelled.cancel(), (await forgotten.why()).reason) == (
            "cancelled",
            "restore_hold",
        )
        await Admin(shop.app.client.transport()).resume_broker(ResumeBrokerRequest())
        assert [await delivered.result(), await forgotten.result()] == ["delivered", "refunded"]
