"""A worker's stream to the gateway."""

from typing import Any, Self

from anvilmq_broker.domain.messages.workers import (
    OpenSession,
)
from anvilmq_proto.v1 import worker_service_pb2 as pb
from tests.unit.gateway.harness import GatewayHarness, Streaming

Frame = pb.WorkRequest


def opening(**fields: Any) -> pb.WorkRequest:
    """Build the first frame for worker w. Pool 1 serves queues a and b, and pool 2 queue c."""
    values: dict[str, Any] = {
        "worker": pb.WorkerIdentity(worker_id="w"),
        "pools": [pb.Pool(id=1, queues=["a", "b"], concurrency=4), pb.Pool(id=2, queues=["c"])],
    }
    return Frame(open=Frame.Open(**{**values, **fields}))


class Work(Streaming):
    """An open session."""

    def __init__(self, harness: GatewayHarness, first: pb.WorkRequest | None = None) -> None:
        super().__init__(harness, "WorkerService/Work")
        self._harness = harness
        self._first = first or opening()

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self.wire.send(self._first)
        self.opened = (await self.wire.receive()).opened
        return self

    @property
    def number(self) -> int:
        """The number that identifies this session to the engine."""
        return self._harness.link.of(OpenSession)[-1].session

    async def dispatch(self, count=1, **fields):
        """Grant credit for `count` jobs, add the jobs, and return their IDs."""
        self.wire.send(Frame(credits=[pb.Credit(pool=1, jobs=count)]))
        job_ids = await self._harness.add(count, queue="a", **fields)
        await self._harness.engine.settle()
        return job_ids
