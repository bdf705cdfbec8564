"""Patches, held jobs, and what a replay shows of a saved error."""

import asyncio
import contextlib
import dataclasses
import logging
import pickle
import sqlite3
import traceback
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import sentry_sdk.utils

from anvilmq import CancelRequested, Job, Release, StepFailed, StepOptions, errors, fixed
from anvilmq.middleware import Middleware
from tests.support import real_errors
from tests.support.rules import rule
from tests.unit.sdk.durable.deployment import Deployment
from tests.unit.sdk.durable.failures import failing


@pytest.fixture
def shop():
    return Deployment()


@rule("10.12")
@pytest.mark.parametrize(
    ("first", "second", "reason"),
    [
        ("old", "patched", ""),
        ("old", "deprecated", "needs the code from before the patch 'check'"),
        ("patched", "old", "has taken the patch 'check'"),
        ("patched", "not durable", "has taken the patch 'check'"),
        ("patched", "deprecated", ""),
        ("patched", "removed", "has taken the patch 'check'"),
        ("deprecated", "patched", ""),
        ("deprecated", "removed", ""),
    ],
)
async def test_job_keeps_its_first_version_or_is_held(shop, first, second, reason):
    async def work(job: Job) -> None:
        if shop.version == "not durable":
            return
        if shop.version == "deprecated":
            await job.deprecate_patch("check")
        if await job.patched("check") if shop.version == "patched" else shop.version != "old":
            await shop.step(job, "check")
        await job.wait_for_signal("go")
        await shop.step(job, "ship")

    shop.version = first
    async with shop.started(
        work, max_starts=2, on_final_failure=lambda *_: shop.effects.append("failed")
    ) as handle:
        held = await shop.resume(handle, second)
        assert reason in held
        assert bool(held) == bool(reason)
        assert ("ship" in shop.effects) == (not reason)
        assert await shop.resume(handle, first) == ""
        assert await handle.state() == "completed"
    assert shop.effects == ["check"] * (first != "old") + ["ship"]


@rule("10.12")
async def test_nested_step_does_not_make_a_later_patch_false(shop, caplog):
    async def work(job: Job) -> bool:
        await job.step("outer", shop.step, job, "inner")
        await job.wait_for_signal("go")
        return await job.patched("new")

    async with shop.started(work) as handle:
        await handle.signal("go")
        assert await handle.result() is True
    assert "without reaching" not in caplog.text


async def test_patch_is_an_error_inside_a_step_and_true_for_a_stub(shop):
    async def work(job: Job) -> None:
        await job.step("outer", job.patched, "new")

    async with shop.started(work) as handle:
        with pytest.raises(errors.JobFailed, match="'new' cannot be a patch inside step 'outer'"):
            await handle.result()
    assert await Job.stub().patched("new")


@rule("10.12")
@pytest.mark.parametrize(
    "cause", [OSError(), Release(), None], ids=["failure", "release", "cancellation"]
)
async def test_patch_on_a_discarded_path_holds_nothing(shop, cause):
    async def work(job: Job) -> bool:
        await job.compensate_on_cancel()
        try:
            await job.step("charge", failing(shop.effects, "charge", cause, times=bool(cause)))
            await job.wait_for_signal("go")
        except Exception, CancelRequested:
            if await job.patched("notify") and not isinstance(cause, Release):
                await shop.step(job, "notify")
            raise
        return await job.patched("later")

    async with shop.started(work) as handle:
        if cause is None:
            await handle.cancel()
            await shop.env.run_until_idle()
        if not isinstance(cause, Release):
            await handle.retry(force=True)
        assert await shop.resume(handle, 1) == ""
        assert await handle.result() is True


async def test_patch_at_the_end_of_a_racing_branch_keeps_the_winner(shop):
    async def work(job: Job) -> bool:
        async def quick():
            await shop.step(job, "quick")
            if shop.version == 2 and await job.patched("audit"):
                await shop.step(job, "audit")

        tasks = [
            asyncio.create_task(quick()),
            asyncio.create_task(job.step("slow", asyncio.sleep, 60)),
        ]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        tasks[1].cancel()
        await job.wait_for_signal("go")
        return done == {tasks[0]} and tasks[0].exception() is None

    async with shop.started(work) as handle:
        await shop.resume(handle, 2)
        assert (await handle.result(), shop.effects) == (True, ["quick"])


async def test_thread_waits_for_another_to_reach_its_patch(shop):
    def work(job: Job) -> bool:
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(job.wait_for_signal_sync, "go") if job.starts > 1 else None
            is_new = pool.submit(job.patched_sync, "new").result()
            return is_new and (waiting.result() if waiting else job.wait_for_signal_sync("go"))

    async with shop.started(work) as handle:
        await handle.signal("go")
        assert await handle.result() is True


@dataclasses.dataclass
class Charge:
    id: str


@rule("10.11")
@pytest.mark.parametrize("changed", ["payload", "step", "call", "signal", "message"])
async def test_value_that_no_longer_decodes_holds_the_job_and_cannot_be_caught(
    shop, changed, monkeypatch
):
    def type_of(part):
        return Charge if shop.version == 2 and part == changed else dict

    @shop.app.job(queue="q")
    async def child(job: Job) -> dict:
        return {}

    async def work(job: Job, order: dict) -> None:
        def charge() -> type_of("step"):
            return {}

        try:
            await job.step("charge", charge)
            await job.call(
                "child", shop.app.ref("q", "child", type(None), type_of("call")).spec(None)
            )
            await job.wait_for_signal("signal", type_of("signal"))
            await job.receive("message", "message", type_of("message"))
            await job.wait_for_signal("go")
        except Exception:  # noqa: BLE001
            await shop.step(job, "refund")

    async with shop.started(work, {}) as handle:
        await handle.signal("signal", {})
        await handle.send("message", {})
        await shop.env.run_until_idle()
        with monkeypatch.context() as patch:
            patch.setattr(shop.handler, "payload_type", Charge if changed == "payload" else dict)
            assert changed in await shop.resume(handle, 2)
        await shop.resume(handle, 1)
        assert (await handle.state(), shop.effects) == ("completed", [])


@rule("10.11")
@pytest.mark.parametrize("remedy", ["rollback", "restart", "cancel"])
async def test_strict_job_is_held_by_a_bug_in_replayed_code(shop, remedy):
    async def work(job: Job) -> None:
        await job.compensate_on_cancel("1m")
        assert shop.version == 1, "a typo"
        await shop.step(job, "charge")
        await job.wait_for_signal("go")

    async with shop.started(work, strict=True) as handle:
        assert "AssertionError: a typo" in await shop.resume(handle, 2)
        if remedy == "cancel":
            await handle.cancel()
        await shop.env.advance("1h")
        (job,) = await shop.env.jobs()
        assert (job.starts < 50, len(job.attempts), job.attempt) == (True, 1, 0)
        shop.version = 1
        if remedy == "restart":
            await handle.retry(restart=True)
        assert await shop.resume(handle, 1) == ""
        assert await handle.state() == ("cancelled" if remedy == "cancel" else "completed")
    assert shop.effects == ["charge"] * (2 if remedy == "restart" else 1)


async def test_renamed_step_runs_again_with_a_warning_unless_the_handler_is_strict(shop, caplog):
    async def work(job: Job) -> None:
        await shop.step(job, f"charge-{shop.version}")
        await job.wait_for_signal("go")

    async with shop.started(work, strict=False) as handle:
        await shop.resume(handle, 2)
    assert shop.effects == ["charge-1", "charge-2"]
    assert "finished without reaching 'charge-1'" in caplog.text


@rule("10.13")
async def test_renamed_step_holds_the_job_by_default(shop):
    async def work(job: Job) -> None:
        await shop.step(job, f"charge-{shop.version}")
        await job.wait_for_signal("go")

    async with shop.started(work) as handle:
        assert "has not reached 'charge-1'" in await shop.resume(handle, 2)
    assert shop.effects == ["charge-1"]


@rule("10.7")
@pytest.mark.parametrize("library", real_errors.LIBRARIES)
async def test_every_run_reads_the_same_from_a_real_error_and_no_secret_is_saved(
    shop, library, caplog
):
    fail, kind, read = real_errors.LIBRARIES[library]

    async def work(job: Job) -> None:
        try:
            await job.step("charge", fail)
        except kind as error:
            assert (  # noqa: PT017
                isinstance(error, StepFailed)
                if library in ("botocore", "pydantic")
                else type(error) is kind
            )
            shop.effects.append(read(error))
            logging.getLogger(__name__).exception("%s %r", error, error)
            traceback.format_exception(error)
            sentry_sdk.utils.event_from_exception(error)
            await job.wait_for_signal("go")

    with pytest.raises(kind) as original:
        fail()
    async with shop.started(work) as handle:
        await shop.resume(handle, 1)
        assert (await handle.state(), shop.effects) == ("completed", [read(original.value)] * 2)
        assert real_errors.SECRET not in str(await shop.env.jobs())
    assert "was not saved" not in caplog.text


@rule("10.11")
@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("attribute", "read"),
    [
        ("request", lambda error: getattr(error, "request", None)),
        (
            "response.json",
            lambda error: hasattr(error, "response") and error.response.json().get("detail")[:9],
        ),
    ],
)
async def test_reading_an_omitted_attribute_warns_or_holds_a_strict_job(
    shop, strict, attribute, read, caplog
):
    async def work(job: Job) -> None:
        try:
            await job.step("charge", real_errors.LIBRARIES["httpx"][0])
        except httpx.HTTPError as error:
            job.log(f"declined: {shop.version == 1 and read(error)}")
            assert job.starts == 1 or pickle.dumps(vars(error))  # noqa: PT017
            await job.wait_for_signal("go")
            await shop.step(job, "release")

    async with shop.started(work, strict=strict) as handle:
        held = await shop.resume(handle, 1)
        assert f"read {attribute!r} from the error of step 'charge'" in (
            held if strict else caplog.text
        )
        assert shop.effects == ([] if strict else ["release"])
        await shop.resume(handle, 2)
        assert await handle.state() == "completed"


@rule("10.7")
@pytest.mark.parametrize(
    ("step", "options", "tries"),
    [("charge", {}, 3), ("charge", {"no_retry_on": OSError}, 1), (StepOptions("charge", 1), {}, 1)],
)
async def test_tries_within_one_run_are_visible_and_the_final_failure_is_the_last(
    shop, step, options, tries
):
    class Observer(Middleware):
        @contextlib.contextmanager
        def step_try(self, job, name):
            try:
                yield
            except OSError:
                shop.effects.append(name)
                raise

    async def work(job: Job) -> None:
        try:
            await job.step(step, failing([], "charge", OSError()))
        finally:
            shop.effects.append((job.starts, job.is_last))

    shop.app.add_middleware(Observer())
    async with shop.started(work, max_attempts=3, backoff=fixed("0"), **options):
        assert shop.effects == [*["charge"] * tries, (1, True)]
        async with shop.app.events(kinds=["retrying", "failed"], cursor="oldest") as events:
            assert [(await anext(events)).kind for _ in range(tries)] == [
                *["retrying"] * (tries - 1),
                "failed",
            ]


@rule("10.7")
async def test_job_counts_as_retrying_until_its_step_recovers(shop):
    async def work(job: Job) -> None:
        await asyncio.gather(
            job.step("charge", failing([], "", OSError(), times=job.starts == 1)),
            job.sleep("nap", "1m"),
        )
        await job.wait_for_signal("go")

    async with shop.started(work, max_attempts=2, backoff=fixed("1h")) as handle:
        for duration, retrying in [("1s", [1]), ("5m", [1]), ("2h", [])]:
            await shop.env.advance(duration)
            assert [
                group.retrying for group in await shop.app.queue("q").error_groups()
            ] == retrying
            assert len((await handle.info()).attempts) == 1


async def test_renamed_exception_class_holds_a_strict_job(shop, monkeypatch):
    async def work(job: Job) -> None:
        with contextlib.suppress(Exception):
            await job.step("charge", real_errors.LIBRARIES["enum"][0])
        await job.wait_for_signal("go")

    async with shop.started(work, strict=True) as handle:
        monkeypatch.delattr(real_errors, "RejectedError")
        assert "RejectedError, which no longer exists" in await shop.resume(handle, 2)


@pytest.mark.parametrize("source", ["step", "call"])
async def test_result_that_never_decoded_raises_in_every_run(shop, source):
    @shop.app.job(queue="q")
    async def quote() -> str:
        return "unknown"

    def price() -> int:
        return "unknown"

    async def order(job: Job) -> str:
        spec = shop.app.ref("q", "quote", None, int).spec(None)
        with pytest.raises(errors.PayloadInvalid):
            await (job.step("price", price) if source == "step" else job.call("price", spec))
        await job.wait_for_signal("go")
        return "priced manually"

    async with shop.started(order, strict=False) as handle:
        assert await shop.resume(handle, 1) == ""
        assert await handle.result() == "priced manually"


@rule("10.7")
async def test_transaction_around_a_retried_step_keeps_the_write_of_an_earlier_step(shop):
    charge = failing([], "charge", OSError(), times=1)
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE orders (id)")

        def insert() -> None:
            database.execute("INSERT INTO orders VALUES (17)")

        async def work(job: Job) -> None:
            with database:
                await job.step("insert", insert)
                await job.step("charge", charge)

        async with shop.started(work, max_attempts=2, backoff=fixed("0")) as handle:
            assert await handle.state() == "completed"
        assert database.execute("SELECT id FROM orders").fetchall() == [(17,)]
