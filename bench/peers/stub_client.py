"""The counterpart of bench.client that uses only generated messages and unary calls, as a client
without an SDK does.

The worker claims as many jobs as it has slots, runs them, and settles them in one call.
"""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import msgspec
from google.protobuf.message_factory import GetMessageClass

from anvilmq_proto.v1 import job_service_pb2, worker_service_pb2
from bench.client import Item, Producer, handled, in_daemon_thread, open_tally, send, time_worker
from bench.messages import MAX_ATTEMPTS, QUEUE, ProducerConfig, WorkerConfig, trace_headers

_METHODS = {
    method.name: method
    for module in (job_service_pb2, worker_service_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def connect(address: str) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)])


def stub(channel: grpc.aio.Channel, name: str) -> Callable[..., Awaitable[Any]]:
    """Return a function that calls a unary method. Its keyword arguments are the fields of the
    request.
    """
    method = _METHODS[name]
    request, response = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
    path = f"/{method.containing_service.full_name}/{name}"
    call: Any = channel.unary_unary(path, request.SerializeToString, response.FromString)
    return lambda **fields: call(request(**fields), timeout=60)


class StubProducer(Producer):
    def __init__(self, config: ProducerConfig, channel: grpc.aio.Channel) -> None:
        super().__init__(config)
        self._add_job = stub(channel, "AddJob")

    async def add(self, payload: Item) -> None:
        job = {
            "queue": QUEUE,
            "name": "item",
            "data": msgspec.json.encode(payload),
            "headers": trace_headers(),
        }
        await self._add_job(job=job | {"policy": {"max_attempts": MAX_ATTEMPTS}})


async def claim_and_settle(config: WorkerConfig, channel: grpc.aio.Channel) -> None:
    claim, settle, decode = (
        stub(channel, "ClaimJobs"),
        stub(channel, "SettleJobs"),
        msgspec.json.Decoder(Item).decode,
    )
    worker, complete = (
        {"worker_id": f"stub-{config.index}"},
        worker_service_pb2.SETTLE_OUTCOME_COMPLETE,
    )
    while True:
        claimed = await claim(
            worker=worker, queues=[QUEUE], max_jobs=min(config.concurrency, 256), wait_ms=30_000
        )
        settlements = []
        for delivery in claimed.deliveries:
            handled.add(decode(delivery.data))
            settlements.append(
                {
                    "job_id": delivery.job_id,
                    "lease_token": delivery.lease_token,
                    "outcome": complete,
                }
            )
        if settlements:
            await settle(settlements=settlements)


async def main(role: str, config: str) -> None:
    async with connect(os.environ["ANVILMQ_URL"]) as channel, asyncio.TaskGroup() as tasks:
        if role == "producer":
            await StubProducer(msgspec.json.decode(config, type=ProducerConfig), channel).produce()
            return
        with open_tally(worker := msgspec.json.decode(config, type=WorkerConfig)):
            working = tasks.create_task(claim_and_settle(worker, channel))
            send(handled.results(await in_daemon_thread(time_worker)))
            working.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
