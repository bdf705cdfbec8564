"""A handler cannot harm its worker by what it raises, returns or logs, or by hanging."""

import asyncio
import contextlib
import threading

import pytest

from anvilmq import Anvil, JobFailed, Release, Retry, testing
from anvilmq._worker.recycling import parse_memory
from tests.support.faulty_transport import run_until_idle
from tests.unit.sdk.harness import WorkHarness


class ExitsWhenPrinted(Exception):
    def __str__(self):
        raise SystemExit


class DictBacked(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


class IncompleteRetry(Retry):
    def __init__(self): ...


async def failure_of(handler, **options):
    """Run a handler twice in a single slot, which must survive the first run, and return the stored
    error.
    """
    app = Anvil()
    definition = app.job(queue="q", max_attempts=1, **options)(handler)
    async with testing.env(app, concurrency=1) as env, asyncio.timeout(30):
        for handle in [await definition.add(None), await definition.add(None)]:
            with pytest.raises(JobFailed):
                await handle.result()
        return (await env.jobs())[-1].attempts[-1].error


@pytest.mark.parametrize("style", ["sync", "async", "suspended"])
@pytest.mark.parametrize(
    "create_error",
    [
        GeneratorExit,
        ExitsWhenPrinted,
        DictBacked,
        IncompleteRetry,
        lambda: OSError("\0\udc80" * 99_999),
    ],
)
async def test_any_exception_fails_the_attempt_with_a_stack(create_error, style):
    def culprit(job, args):
        raise create_error()

    async def on_loop(job, args):
        if style == "suspended":
            await asyncio.sleep(0)
        culprit(job, args)

    assert "in culprit" in (await failure_of(culprit if style == "sync" else on_loop)).stack


async def test_a_task_groups_error_names_the_underlying_failure():
    async def handler(job, args):
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.to_thread(int, "x"))

    assert "ValueError: invalid literal" in (await failure_of(handler)).message


async def test_a_result_larger_than_a_frame_fails_only_its_job():
    assert "Store it elsewhere" in (await failure_of(lambda job, args: bytes(20 << 20))).message


async def test_a_retry_delay_that_the_broker_rejects_fails_the_job():
    def handler(job, args):
        raise Retry(after="30d")

    assert "retry_after_ms" in (await failure_of(handler)).message


async def test_a_release_reason_can_be_an_exception():
    def handler(job, args):
        raise Release(OSError("busy"))

    assert (await failure_of(handler, max_starts=1)).message == "busy"


async def test_the_test_environment_runs_isolated_jobs_in_process():
    assert (
        await failure_of(lambda job, args: 1 / 0, isolation="process")
    ).type == "ZeroDivisionError"


@pytest.fixture
async def harness(transport):
    return WorkHarness(transport)


async def advance(harness, seconds):
    for _ in range(seconds):
        await harness.advance(1)


async def test_log_lines_are_made_storable(harness):
    @harness.app.job(queue="images")
    async def resize(job, args):
        job.log("a\0\udc80", level="\n" + "x" * 20)

    async with harness.app.worker():
        await harness.add("a")
    (line,) = [line for frame in harness.frames for request in frame.logs for line in request.lines]
    assert (line.line, line.level) == ("a\ufffd?", "x" * 16)


async def is_live(worker):
    reader, writer = await asyncio.open_connection(*worker.http_address.split(":"))
    with contextlib.closing(writer):
        writer.write(b"GET /healthz HTTP/1.1\r\n\r\n")
        return b"200" in await reader.readline()


@pytest.mark.parametrize("style", ["sync", "async"])
async def test_hung_handlers_are_replaced_up_to_a_limit_and_then_fail_the_probe(
    harness, style, caplog
):
    started, thread_may_end, task_may_end = (
        threading.Semaphore(0),
        threading.Event(),
        asyncio.Event(),
    )

    def stuck_thread(job, args):
        started.release()
        thread_may_end.wait()

    async def stuck_task(job, args):
        started.release()
        with contextlib.suppress(asyncio.CancelledError):
            await task_may_end.wait()
        await task_may_end.wait()

    harness.app.job(queue="images", name="resize")(stuck_thread if style == "sync" else stuck_task)
    async with harness.app.worker(concurrency=1, max_hung=1, http="127.0.0.1:0") as worker:
        try:
            for tag, live in (("a", True), ("b", False)):
                await harness.add(tag, attempt_timeout_ms=1_000, max_attempts=1)
                assert await asyncio.to_thread(started.acquire, timeout=30)
                await advance(harness, 8)
                assert await is_live(worker) is live
            assert b"hung_handlers 2.0" in worker.runtime.metrics.text()
        finally:
            thread_may_end.set()
            task_may_end.set()
        await harness.add("c")
        assert await asyncio.to_thread(started.acquire, timeout=30)
        assert await is_live(worker)
    assert ["in stuck_" in message for message in caplog.messages if "handler_hung" in message] == [
        True,
        True,
    ]


@pytest.mark.parametrize(
    "limits", [{"max_jobs": 2, "concurrency": 8}, {"max_memory": "1Mi", "concurrency": 2}]
)
async def test_recycling_finishes_running_jobs_and_leaves_the_rest_untouched(harness, limits):
    done = asyncio.Event()

    @harness.app.job(queue="images")
    async def resize(job, args):
        await done.wait()

    async with harness.app.worker(grace="1s", **limits) as worker:
        await harness.add("a", "b", "c")
        await advance(harness, 5)
        assert not worker.ready
        done.set()
        await run_until_idle()
        await advance(harness, 2)
        await asyncio.wait_for(worker.wait(), 30)
    assert [(job.starts, job.finished_at_ms > 0) for job in await harness.jobs()] == [
        (1, True),
        (1, True),
        (0, False),
    ]


def test_memory_sizes_use_kubernetes_notation():
    assert [parse_memory(size) for size in ("512Mi", "1.5GiB", "2G", 1 << 20)] == [
        1 << 29,
        3 << 29,
        2 * 10**9,
        1 << 20,
    ]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("max_memory", "512"),
        ("max_memory", "5m"),
        ("max_jobs", 0),
        ("max_hung", -1),
        ("isolation", "vm"),
    ],
)
def test_invalid_worker_options_are_rejected_by_name(name, value):
    with pytest.raises(ValueError, match=f"^{name}"):
        Anvil().worker(queues=["q"], **{name: value})
