"""Startup, reconnection and shutdown of the gateway process."""

import asyncio
import socket
from pathlib import Path

import grpc
import pytest

from anvilmq_broker.clock import SystemClock
from anvilmq_broker.gateway.context import Identity
from anvilmq_broker.gateway.main import Config, Process
from anvilmq_broker.gateway.server import Binding
from anvilmq_broker.ipc.reporting import Handler
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_common.tokens_file import TokensInvalid
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.e2e.grpc.serving import call, reason_of
from tests.support.broker_process import free_ports
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.socket_engine import SocketEngine


class RecordingReporter:
    """Records the status updates that the gateway sends to its supervisor."""

    def __init__(self) -> None:
        self._ours, self._theirs = socket.socketpair()
        self.updates: list[object] = []
        self.handler: Handler | None = None

    @property
    def unsent(self) -> bool:
        return False

    def fileno(self) -> int:
        return self._ours.fileno()

    def serve(self, handler: Handler) -> None:
        self.handler = handler

    def readable(self) -> None:
        assert self.handler is not None
        self.handler.stop(0)

    def flush(self) -> None:
        pass

    def ready(self, *, serving: bool = True) -> None:
        self.updates.append(serving)

    def stopping(self) -> None:
        self.updates.append("stopping")

    def lose_supervisor(self) -> None:
        self._theirs.close()

    def close(self) -> None:
        self._ours.close()
        self._theirs.close()


def config(directory: Path, port: int = 0, tokens_file: Path | None = None) -> Config:
    # The gateway runs inside pytest, which it would terminate for exceeding the default memory
    # limit.
    return Config(
        0,
        directory / "engine",
        Binding("127.0.0.1", port),
        Identity("1"),
        tokens_file=tokens_file,
        memory_bytes=64 << 30,
    )


async def test_process_without_engine_reports_not_ready_and_exits_cleanly(tmp_path: Path) -> None:
    reporter, port = RecordingReporter(), free_ports(1)[0]
    process = Process(config(tmp_path, port), reporter, SystemClock())
    running = asyncio.ensure_future(process.run())
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        request = job_service_pb2.AddJobRequest(job=types_pb2.JobSpec(queue="q", name="n"))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call(channel, "JobService/AddJob", request, wait_for_ready=True)
        assert reason_of(caught.value) == "NOT_READY"
    assert any(family.name == "anvilmq_rpc_requests_total" for family in process.snapshot())
    process.stop(1_000)
    assert await running == 0
    assert reporter.updates == ["stopping"]
    reporter.close()


async def test_process_exits_when_supervisor_disconnects(tmp_path: Path) -> None:
    reporter = RecordingReporter()
    running = asyncio.ensure_future(Process(config(tmp_path), reporter, SystemClock()).run())
    reporter.lose_supervisor()
    assert await running == 0
    reporter.close()


def test_invalid_tokens_file_prevents_startup(tmp_path: Path) -> None:
    path = tmp_path / "tokens.yaml"
    path.write_text("- {name: a}")
    reporter = RecordingReporter()
    with pytest.raises(TokensInvalid):
        Process(config(tmp_path, tokens_file=path), reporter, SystemClock())
    reporter.close()


async def test_process_reconnects_after_engine_restart(tmp_path: Path) -> None:
    reporter, settings = RecordingReporter(), config(tmp_path)
    process = Process(settings, reporter, SystemClock())
    running = asyncio.ensure_future(process.run())

    async def wait_for_readiness(ready: bool) -> None:
        while reporter.updates[-1:] != [ready]:
            await asyncio.wait({running}, timeout=0.01)
            assert not running.done(), running.result()

    for _ in range(2):
        engine = SocketEngine(MemoryStore(rng=SeededRandom()), FakeClock(), settings.engine_socket)
        await engine.start()
        await wait_for_readiness(True)
        await engine.stop()
        await wait_for_readiness(False)

    process.stop(0)
    assert await running == 0
    assert reporter.updates == [True, False, True, False, "stopping"]
    reporter.close()
