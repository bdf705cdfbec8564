"""No request causes INTERNAL or UNKNOWN, and a rejected request writes nothing."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import aclosing
from typing import Any, Final

import pytest
from google.protobuf.message import Message

from anvilmq_broker.app.inproc import Failure, Inproc
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.gateway.methods import METHODS, Method
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_pb
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1 import worker_service_pb2 as pb
from anvilmq_proto.v1.system_service_pb2 import SetMaintenanceRequest
from tests.e2e.fuzz.requests import Requests
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule

SEEDS: Final = (1, 2, 3, 4)
ROUNDS: Final = 25
"""Number of calls to each RPC per seed."""
EXPECTED: Final = frozenset({3, 5, 6, 7, 8, 9, 10, 12, 14, 16})
"""The status codes that the API documents."""


class Fuzzed:
    """An in-process broker that receives random requests."""

    def __init__(self, seed: int) -> None:
        self.requests = Requests(seed)
        self._store = MemoryStore(rng=SeededRandom(seed))
        # A manual clock keeps timers, such as retention, from writing while a request is being
        # checked.
        clock = FakeClock()
        self._engine = InprocEngine(self._store, clock, held=True)
        self.broker = Inproc(self._engine, clock=clock)

    async def define(self) -> None:
        """Create the scheduler that generated requests refer to, because random upserts are rarely
        valid.
        """
        schedule, job = (
            scheduler_pb.Schedule(cron="@yearly"),
            types_pb2.JobSpec(queue="q", name="n"),
        )
        spec = scheduler_pb.SchedulerSpec(schedule=schedule, job=job)
        request = scheduler_pb.UpsertSchedulerRequest(
            scheduler=scheduler_pb.Scheduler(name="n", spec=spec)
        )
        await self.broker.unary(
            "/anvilmq.v1.SchedulerService/UpsertScheduler", request, timeout_s=20
        )

    async def code(self, method: Method) -> int:
        """Make a random call and return its status code. Assert that a rejected unary call wrote
        nothing.
        """
        await self._engine.advance(5)
        before = self._written()
        call = asyncio.create_task(
            code_of(self._stream(method) if method.streams else self._unary(method))
        )
        while not (await asyncio.wait([call], timeout=0.05))[0]:
            await self._engine.advance(1_000)  # Let a long poll time out.
            before = self._written()
        code = call.result()
        assert method.streams or not code or self._written() == before, method.path
        if method.request is SetMaintenanceRequest:
            # Leave maintenance mode, or later adds and claims would never reach the store.
            await self.broker.unary(method.path, SetMaintenanceRequest(), timeout_s=20)
        return code

    def _written(self) -> dict[str, Any]:
        # The engine table stores the current time, which advances even when a request is rejected.
        return {table: rows for table, rows in self._store.export().items() if table != "engine"}

    async def _unary(self, method: Method) -> None:
        self.requests.learn(
            await self.broker.unary(method.path, self.requests.make(method.request), timeout_s=20)
        )

    async def _stream(self, method: Method) -> None:
        async with aclosing(self.broker.stream(method.path, self._frames(method))) as responses:
            async for response in responses:
                self.requests.learn(response)
                if not method.client_streaming:
                    break  # An event stream never ends by itself.

    async def _frames(self, method: Method) -> AsyncIterator[Message]:
        if method.request is pb.WorkRequest:
            pools = [pb.Pool(id=1, queues=["q"])]
            yield pb.WorkRequest(
                open=pb.WorkRequest.Open(worker=pb.WorkerIdentity(worker_id="w"), pools=pools)
            )
            yield pb.WorkRequest(credits=[pb.Credit(pool=1, jobs=3)])
        for _ in range(3):
            frame: Any = self.requests.make(method.request)
            if method.request is pb.WorkRequest:
                frame.ClearField("open")
            yield frame


@rule("7")
@pytest.mark.parametrize("seed", SEEDS)
async def test_random_requests_return_documented_codes_and_write_nothing_when_rejected(
    seed: int,
) -> None:
    fuzzed = Fuzzed(seed)
    await fuzzed.broker.start()
    try:
        codes: list[int] = []
        for _ in range(ROUNDS):
            await fuzzed.define()
            codes += [await fuzzed.code(method) for method in METHODS.values()]
    finally:
        await fuzzed.broker.stop()
    assert set(codes) <= EXPECTED | {0}
    assert {0, 3, 5} <= set(codes), "the generator should produce both valid and invalid requests"


@rule("7")
@pytest.mark.parametrize("seed", SEEDS)
async def test_random_bytes_return_documented_codes(seed: int) -> None:
    fuzzed = Fuzzed(seed)
    await fuzzed.broker.start()
    try:
        codes = [
            await code_of(fuzzed.broker.gateway.unary(path, fuzzed.requests.bytes(), {}, 20))
            for _ in range(ROUNDS)
            for path, method in METHODS.items()
            if not method.streams
        ]
    finally:
        await fuzzed.broker.stop()
    assert set(codes) <= EXPECTED | {0}


async def code_of(call: Coroutine[Any, Any, Any]) -> int:
    """Await a call and return its gRPC status code."""
    try:
        await call
    except Failure as failure:
        return failure.code
    return 0
