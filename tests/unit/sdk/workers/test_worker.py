"""Worker startup, job execution, interrupts and shutdown."""

import asyncio
import contextlib
import contextvars
import logging
import socket
import threading
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from anvilmq import errors, outcomes
from anvilmq.context import Job
from anvilmq.jobs import Registry
from anvilmq.worker import Worker
from anvilmq_proto.v1 import worker_service_pb2 as wire
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.sdk.harness import WorkHarness


class WorkerHarness(WorkHarness):
    """A worker whose handlers block until the test releases them."""

    def __init__(self, transport):
        super().__init__(transport)
        self.started: list[str] = []
        self.causes: list[Any] = []
        self.over = False
        self.go = asyncio.Event()
        self.thread_go = threading.Event()
        self.thread_started = threading.Event()
        self._define()
        self.worker = self.create_worker(concurrency=2, prefetch=1)

    def _define(self) -> None:
        @self.app.job(queue="images")
        async def resize(job: Job, args: None) -> str:
            self.started.append(job.labels["tag"])
            try:
                await self.go.wait()
            except asyncio.CancelledError:
                self.causes.append(job.cause)
                raise
            return "done"

        @self.app.job(queue="images")
        async def stubborn(job: Job, args: None) -> None:
            self.started.append(job.labels["tag"])
            while not self.over:
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()

        @self.app.job(queue="images")
        def plain(job: Job, args: None) -> str:
            self.started.append(threading.current_thread().name)
            self.thread_started.set()
            self.thread_go.wait()
            job.check()
            return "in a thread"

    def create_worker(self, **options: Any) -> Worker:
        return Worker(self.app, **{"queues": ["images"], "grace": "25s"} | options)

    @property
    def settlements(self) -> dict[str, wire.Settlement]:
        return dict(zip(self.tags(self.settled), self.settled, strict=True))

    async def start(self) -> None:
        await self.worker.start()
        await run_until_idle()

    async def start_with_jobs(self, *tags, **options):
        await self.start()
        await self.add(*tags, **options)

    async def start_with_prefetch(self):
        """Start the worker and let it measure a run time and a round trip, which enables
        prefetching.
        """
        await self.start()
        await self.add("warm-up 1")
        self.transport.hold()
        self.go.set()
        await self.advance(0.1)
        self.transport.release()
        await self.add("warm-up 2")
        self.go.clear()
        self.started.clear()
        self.frames.clear()

    async def until_settled(self, tag: str) -> wire.Settlement:
        while tag not in self.settlements:
            await run_until_idle()
        return self.settlements[tag]


@pytest_asyncio.fixture
async def harness(transport) -> AsyncIterator[WorkerHarness]:
    harness = WorkerHarness(transport)
    yield harness
    harness.over = True
    harness.go.set()
    harness.thread_go.set()
    stopping = asyncio.create_task(harness.worker.stop(grace="0"))
    await run_until_idle()
    await harness.advance(10)
    await stopping
    await harness.app.close()
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await run_until_idle()


async def test_concurrency_limits_running_jobs(harness: WorkerHarness) -> None:
    await harness.start_with_prefetch()
    await harness.add("a", "b", "c")
    assert harness.started == ["a", "b"]
    harness.go.set()
    await run_until_idle()
    assert harness.started == ["a", "b", "c"]
    assert {tag: item.result for tag, item in harness.settlements.items()} == dict.fromkeys(
        "abc", b'"done"'
    )


async def test_batch_of_quick_jobs_is_settled_in_one_frame(harness: WorkerHarness) -> None:
    harness.go.set()
    harness.worker = harness.create_worker(concurrency=50)
    await harness.start()
    before = len(harness.frames)
    await harness.add(*(f"t{number}" for number in range(50)))
    (frame,) = harness.frames[before:]
    assert len(frame.settle.settlements) == 50
    assert [item.jobs for item in frame.credits] == [50]


async def test_sync_handler_runs_in_a_thread(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a", name="plain")
    await asyncio.to_thread(harness.thread_started.wait)
    assert harness.started == ["anvilmq-handler-1"]
    harness.thread_go.set()
    assert (await harness.until_settled("a")).result == b'"in a thread"'


async def test_unknown_job_is_released_with_a_delay_and_logged_once(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    await harness.start_with_jobs("a", "b", name="unknown")
    assert [(item.outcome, item.delay_ms) for item in harness.settlements.values()] == [
        (wire.SETTLE_OUTCOME_RELEASE, 5_000),
        (wire.SETTLE_OUTCOME_RELEASE, 5_000),
    ]
    assert [record.getMessage() for record in caplog.records if "job_not_known" in record.msg] == [
        "job_not_known: no handler for images/unknown, returning the job to the queue"
    ]


@rule("1.9")
async def test_cancel_interrupts_the_handler(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a")
    await harness.cancel("a")
    assert harness.causes == ["cancel_requested"]
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_RELEASE


async def test_cancelled_prefetched_job_is_settled_without_running(harness: WorkerHarness) -> None:
    await harness.start_with_prefetch()
    await harness.add("a", "b", "c")
    await harness.cancel("c")
    assert list(harness.settlements) == ["c"]
    harness.go.set()
    await run_until_idle()
    assert harness.started == ["a", "b"]


async def test_cancel_before_start_is_settled(harness: WorkerHarness) -> None:
    def cancel_in_same_frame(response):
        token = response.deliveries[0].lease_token
        response.interrupts.add(lease_token=token, cause=wire.INTERRUPT_CAUSE_CANCEL_REQUESTED)

    await harness.start()
    harness.stream.edits.append(cancel_in_same_frame)
    await harness.add("a", max_attempts=1, max_starts=1)
    assert harness.started == []
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_RELEASE


async def test_lost_lease_interrupts_without_settling(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a")
    await harness.delete("a")
    assert harness.causes == ["removed"]
    assert harness.settlements == {}
    assert sum(item.jobs for frame in harness.frames for item in frame.credits) == 3


async def test_stale_prefetched_job_is_released(harness: WorkerHarness) -> None:
    await harness.start_with_prefetch()
    await harness.add("a", "b", "c")
    await harness.advance(2.5)
    assert list(harness.settlements) == ["c"]
    assert harness.settlements["c"].outcome == wire.SETTLE_OUTCOME_RELEASE


async def test_handler_contexts_are_isolated(harness: WorkerHarness) -> None:
    left: contextvars.ContextVar[str] = contextvars.ContextVar("left", default="nothing")
    seen = []

    @harness.app.job(queue="images")
    async def leaver(job: Job, args: None) -> None:
        seen.append(left.get())
        left.set(job.id)

    await harness.start_with_jobs("a", "b", "c", "d", name="leaver")
    assert seen == ["nothing"] * 4


async def test_only_the_final_failure_logs_a_traceback(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    @harness.app.job(queue="images")
    async def failing(job: Job, args: None) -> None:
        raise ValueError("nope")

    await harness.start_with_jobs("a", name="failing")
    await harness.add("b", name="failing", max_attempts=1)
    lines = [
        (record.levelno, record.exc_info is not None)
        for record in caplog.records
        if "attempt_failed" in record.msg
    ]
    assert lines == [(logging.WARNING, False), (logging.ERROR, True)]


async def test_failure_log_shows_when_there_is_no_retry(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    @harness.app.job(queue="images")
    async def failing(job: Job, args: None) -> None:
        raise outcomes.Fail("no such order") if job.labels["tag"] == "b" else ValueError("nope")

    await harness.start_with_jobs("a", name="failing")
    await harness.add("b", name="failing")
    lines = [record.getMessage() for record in caplog.records if "attempt_failed" in record.msg]
    assert "attempt 1 of 3: ValueError: nope" in lines[0]
    assert "attempt 1 of 3, will not be retried: Fail: no such order" in lines[1]


async def test_await_children_suspends_the_job_without_a_failure(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    @harness.app.job(queue="images")
    async def parent(job: Job, args: None) -> None:
        await job.add_children({"child": harness.app.ref("other", "child").spec(None)})
        raise outcomes.AwaitChildren

    await harness.start_with_jobs("a", name="parent")
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_AWAIT_CHILDREN
    assert not harness.settlements["a"].HasField("error")
    assert await parent.handle(harness.job_ids["a"]).state() == "waiting_children"
    assert not [record for record in caplog.records if "attempt_failed" in record.msg]


@rule("1.7")
async def test_shutdown_finishes_running_jobs_and_releases_prefetched_jobs(
    harness: WorkerHarness,
) -> None:
    await harness.start_with_prefetch()
    await harness.add("a", "b", "c")
    assert harness.worker.ready
    stopping = asyncio.create_task(harness.worker.stop())
    await run_until_idle()
    assert not harness.worker.ready
    assert {tag: item.outcome for tag, item in harness.settlements.items()} == {
        "c": wire.SETTLE_OUTCOME_RELEASE
    }
    await harness.advance(12)
    renewed = harness.tags(item for frame in harness.frames for item in frame.renew.leases)
    assert renewed == ["a", "b"]
    harness.go.set()
    await run_until_idle()
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_COMPLETE
    await stopping
    await harness.worker.wait()


@rule("1.7")
@pytest.mark.parametrize(("grace", "cancel_after_s"), [("25s", 20), ("5s", 4), ("1s", 0.8)])
async def test_handlers_are_cancelled_near_the_end_of_the_grace_period(
    harness: WorkerHarness, grace: str, cancel_after_s: float
) -> None:
    await harness.start_with_jobs("a")
    stopping = asyncio.create_task(harness.worker.stop(grace=grace))
    await harness.advance(cancel_after_s - 0.1)
    assert harness.causes == []
    await harness.advance(0.2)
    assert harness.causes == ["shutdown"]
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_RELEASE
    await stopping


@rule("1.7")
async def test_job_of_a_stuck_handler_is_released(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a", name="stubborn")
    stopping = asyncio.create_task(harness.worker.stop())
    await harness.advance(24.9)
    assert harness.settlements == {}
    await harness.advance(0.2)
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_RELEASE
    await stopping


async def test_second_drain_releases_jobs_immediately(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a", name="stubborn")
    harness.worker.drain()
    await run_until_idle()
    assert harness.settlements == {}
    harness.worker.drain()
    await run_until_idle()
    assert harness.settlements["a"].outcome == wire.SETTLE_OUTCOME_RELEASE
    await harness.worker.wait()


async def test_shutdown_finishes_during_an_outage(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a")
    harness.transport.inject("Work", *[errors.Unavailable("away") for _ in range(100)])
    harness.stream.inject(errors.Unavailable("away"))
    stopping = asyncio.create_task(harness.worker.stop(grace="10s"))
    await harness.advance(14.1)
    await stopping


async def test_job_delivered_during_shutdown_is_released(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a")
    harness.transport.hold()
    await harness.add("b")
    harness.worker.drain()
    await run_until_idle()
    harness.transport.release()
    await run_until_idle()
    assert harness.started == ["a"]
    assert harness.settlements["b"].outcome == wire.SETTLE_OUTCOME_RELEASE


async def test_broker_can_request_shutdown(harness: WorkerHarness) -> None:
    await harness.start()
    await harness.admin.drain_worker(wire.DrainWorkerRequest(worker_id=harness.worker.id))
    await run_until_idle()
    await harness.worker.wait()


async def test_wait_raises_a_fatal_error(harness: WorkerHarness) -> None:
    harness.transport.inject("Work", errors.Unimplemented("this address does not speak gRPC"))
    await harness.start()
    with pytest.raises(errors.Unimplemented, match="does not speak gRPC"):
        await harness.worker.wait()


async def test_fatal_error_interrupts_handlers(harness: WorkerHarness) -> None:
    await harness.start_with_jobs("a")
    harness.stream.inject(errors.InvalidArgument("bad frame", reason="SESSION_PROTOCOL"))
    await run_until_idle()
    assert harness.causes == ["lease_lost"]
    with pytest.raises(errors.InvalidArgument):
        await harness.worker.wait()


async def test_stop_is_idempotent_and_safe_before_start(harness: WorkerHarness) -> None:
    await harness.create_worker().stop()
    await harness.start()
    stopping = [asyncio.create_task(harness.worker.stop()) for _ in range(2)]
    await run_until_idle()
    await asyncio.gather(*stopping)


async def test_probes_are_served_until_shutdown_even_if_stop_is_cancelled(
    harness: WorkerHarness,
) -> None:
    harness.worker = harness.create_worker(http="127.0.0.1:0")
    await harness.start_with_jobs("a")
    impatient = asyncio.create_task(harness.worker.stop())
    await run_until_idle()
    impatient.cancel()
    await run_until_idle()
    host, _, port = (harness.worker.http_address or "").rpartition(":")
    _, writer = await asyncio.open_connection(host, int(port))
    writer.close()
    harness.go.set()
    await run_until_idle()
    await harness.worker.stop()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(host, int(port))


async def test_stop_is_safe_after_a_failed_start(harness: WorkerHarness) -> None:
    with socket.create_server(("127.0.0.1", 0)) as occupied:
        worker = harness.create_worker(http=f"127.0.0.1:{occupied.getsockname()[1]}")
        with pytest.raises(errors.SettingInvalid):
            await worker.start()
    await worker.stop()


async def test_second_start_raises(harness: WorkerHarness) -> None:
    await harness.start()
    with pytest.raises(RuntimeError):
        await harness.worker.start()


async def test_unresolvable_annotation_fails_at_start(harness: WorkerHarness) -> None:
    async def odd(job: Job, args: Nowhere) -> None: ...  # type: ignore[name-defined]  # noqa: F821

    harness.app.job(queue="images")(odd)
    with pytest.raises(TypeError, match="Nowhere"):
        await harness.worker.start()


async def test_retry_rejects_a_number_without_a_unit() -> None:
    with pytest.raises(TypeError):
        outcomes.Retry(after=30)  # type: ignore[arg-type]


async def test_start_fails_if_no_queue_has_a_handler(
    harness: WorkerHarness,
) -> None:
    worker = harness.create_worker(queues=["imags"], pools={"pdf": 1})
    with pytest.raises(
        ValueError, match=r"the app has no handlers for queue imags, pdf. Known queues: images$"
    ):
        await worker.start()
    assert worker.runtime is None
    assert harness.transport.streams == []


async def test_start_warns_if_some_queues_have_no_handler(
    harness: WorkerHarness, caplog: pytest.LogCaptureFixture
) -> None:
    harness.worker = harness.create_worker(queues=["images", "imags"])
    await harness.start()
    assert "the app has no handlers for queue imags. Known queues: images" in caplog.messages


async def test_app_without_jobs_suggests_importing_them(harness: WorkerHarness) -> None:
    harness.app.registry = Registry()
    with pytest.raises(
        ValueError, match=r"the app has no jobs\. Import the modules that define them before"
    ):
        await harness.create_worker().start()
    with pytest.raises(
        ValueError, match=r"the app has no jobs\. Import the modules that define them first"
    ):
        harness.create_worker(queues=[])
    assert harness.transport.streams == []


async def test_job_defined_after_start_is_run(harness: WorkerHarness) -> None:
    await harness.start()

    @harness.app.job(queue="images")
    async def late(job: Job, args: None) -> None:
        harness.started.append(job.name)

    await harness.add("a", name="late")
    assert harness.started == ["late"]


@rule("1.3")
@pytest.mark.parametrize(
    ("pools", "expected"), [({}, ["a", "b"]), ({"mail": 1}, ["a", "b", "send"])]
)
async def test_a_pool_reserves_slots_that_slow_jobs_cannot_fill(harness, pools, expected):
    @harness.app.job(queue="mail")
    async def send(args: None) -> None:
        harness.started.append("send")

    harness.worker = harness.create_worker(queues=["images", "mail"], concurrency=2, pools=pools)
    await harness.start_with_jobs("a", "b", "c")
    await send.add(None)
    await run_until_idle()
    assert harness.started == expected
