"""How a worker process handles signals, being paused, and a gateway crash."""

import asyncio
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq import Anvil, Handle
from anvilmq.admin import Admin
from anvilmq_proto.v1 import job_service_pb2 as job_pb
from anvilmq_proto.v1 import types_pb2 as types_pb
from tests.e2e.processes.load import wait_for_worker
from tests.e2e.processes.worker_process import WorkerProcess
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule

SLOW_SHOP = """
import time

print("loading", flush=True)
time.sleep(600)
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    """Provide one broker for the module. Each test uses its own queue."""
    directory = tmp_path_factory.mktemp("broker")
    with BrokerProcess(directory, settings={"ANVILMQ_STORE": "memory"}) as started:
        yield started


async def stored(app: Anvil, handle: Handle[Any]) -> types_pb.Job:
    """Fetch the job from the broker."""
    reply = app.client.io.run(lambda: _stored(app, handle.id))
    return await reply


async def _stored(app: Anvil, job_id: str) -> types_pb.Job:
    response = await Admin(app.client.transport()).get_job(job_pb.GetJobRequest(job_id=job_id))
    return response.job


@rule("1.7")
async def test_sigterm_finishes_the_running_job_and_exits_cleanly(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "term") as worker:
            handle = await app.ref("term", "hold", str, str).add(str(tmp_path / "release"))
            await worker.line()
            worker.signal(signal.SIGTERM)
            await wait_for_worker(broker.url, "term", lambda info: info.draining)
            late = await app.ref("term", "hold", str, str).add(str(tmp_path / "release"))
            (tmp_path / "release").touch()
            assert await worker.exit_code() == 0
        assert await handle.result() == "held"
        assert await late.state() == "waiting"


async def test_sigterm_while_the_app_is_loading_exits_cleanly(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    with WorkerProcess(broker, tmp_path, "loading", shop=SLOW_SHOP) as worker:
        assert await worker.line() == ["loading"]
        worker.signal(signal.SIGTERM)
        assert await worker.exit_code() == 0


@rule("1.7")
async def test_handler_is_cancelled_and_its_job_released_when_the_grace_period_ends(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "grace", grace="6s") as worker:
            handle = await app.ref("grace", "hold", str, str).add(str(tmp_path / "release"))
            await worker.line()
            worker.signal(signal.SIGTERM)
            assert await worker.line() == ["interrupted", "shutdown"]
            assert await worker.exit_code() == 0
        job = await stored(app, handle)
        assert (job.state, job.attempt, job.stalled_count) == (types_pb.JOB_STATE_WAITING, 0, 0)


@rule("1.7")
async def test_second_signal_releases_a_job_that_blocks_the_event_loop(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "twice") as worker:
            handle = await app.ref("twice", "block", float).add(600.0)
            await worker.line()
            worker.signal(signal.SIGTERM)
            worker.signal(signal.SIGINT)
            assert await worker.exit_code() == 0
        job = await stored(app, handle)
        assert (job.state, job.stalled_count) == (types_pb.JOB_STATE_WAITING, 0)


@rule("1.7")
async def test_signals_delivered_to_another_thread_are_handled(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "threads") as worker:
            handle = await app.ref("threads", "block_and_signal", float).add(600.0)
            assert await worker.exit_code() == 0
        job = await stored(app, handle)
        assert (job.state, job.stalled_count) == (types_pb.JOB_STATE_WAITING, 0)


@rule("1.4")
async def test_paused_worker_cannot_affect_a_job_after_losing_its_lease(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path / "a", "stopped") as first:
            handle = await app.ref("stopped", "hold", str, str).add(
                str(tmp_path / "release"), lease="1s"
            )
            await first.line()
            first.signal(signal.SIGSTOP)
            with WorkerProcess(broker, tmp_path / "b", "stopped") as second:
                assert await second.line() == ["started", handle.id]
                first.signal(signal.SIGCONT)
                assert await first.line() == ["interrupted", "lease_lost"]
                (tmp_path / "release").touch()
                assert await handle.result(timeout="30s") == "held"
        job = await stored(app, handle)
        assert (job.attempt, job.starts, job.stalled_count) == (1, 2, 1)


@rule("1.4")
async def test_running_job_survives_a_gateway_crash(broker: BrokerProcess, tmp_path: Path) -> None:
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "gateway") as worker:
            handle = await app.ref("gateway", "hold", str, str).add(str(tmp_path / "release"))
            await worker.line()
            await asyncio.to_thread(broker.kill, "gateway")
            await asyncio.to_thread(broker.wait_gone_and_back, ("gateway",))
            (tmp_path / "release").touch()
            assert await handle.result(timeout="30s") == "held"
        job = await stored(app, handle)
        assert (job.attempt, job.starts, job.stalled_count) == (1, 1, 0)
