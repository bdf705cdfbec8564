"""A backfill's plan asks the broker about several runs at a time."""

import asyncio

import pytest

from anvilmq import errors
from anvilmq.management import backfilling
from anvilmq_proto.v1 import scheduler_service_pb2 as pb


class Broker:
    """Responds with each request's tick, to later requests first."""

    def __init__(self, rejected=()):
        self.rejected = rejected
        self.in_flight = 0
        self.most_in_flight = 0

    async def trigger(self, request):
        assert request.dry_run
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        for _ in range(100 - request.tick_at_ms):
            await asyncio.sleep(0)
        self.in_flight -= 1
        if request.tick_at_ms in self.rejected:
            raise errors.PermissionDenied(f"tick {request.tick_at_ms}")
        return pb.TriggerSchedulerResponse(awaited_input=str(request.tick_at_ms))


async def collect(broker, ticks):
    requests = [pb.TriggerSchedulerRequest(tick_at_ms=tick) for tick in range(60)]
    async for response in backfilling.dry_runs(broker.trigger, requests):
        ticks.append(int(response.awaited_input))


async def test_responses_keep_the_order_of_a_bounded_number_of_requests():
    broker, ticks = Broker(), []

    await collect(broker, ticks)

    assert ticks == list(range(60))
    assert broker.most_in_flight == 25


async def test_first_rejection_follows_the_earlier_responses_and_leaves_no_call_open():
    broker, ticks = Broker(rejected=(30, 40)), []

    with pytest.raises(errors.PermissionDenied, match="tick 30"):
        await collect(broker, ticks)

    assert ticks == list(range(30))
    assert broker.in_flight == 0
