"""A backfill's plan asks the broker about the inputs of several runs at a time."""

import asyncio
from datetime import UTC, datetime

from anvilmq import errors
from anvilmq.management import backfilling
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

SCHEDULER = pb.Scheduler(spec=pb.SchedulerSpec(after=[pb.SchedulerDependency(scheduler="load")]))
RUNS = [backfilling.BackfillRun(datetime.fromtimestamp(second, UTC)) for second in range(60)]


class Broker:
    """Responds with each request's second, to later requests first."""

    def __init__(self, rejected=()):
        self.rejected = rejected
        self.in_flight = 0
        self.most_in_flight = 0

    async def trigger(self, request):
        assert request.dry_run
        second = request.tick_at_ms // 1_000
        if second in self.rejected:
            raise errors.PermissionDenied("not this queue")
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        for _ in range(100 - second):
            await asyncio.sleep(0)
        self.in_flight -= 1
        return pb.TriggerSchedulerResponse(awaited_input=str(second))


async def test_inputs_keep_the_order_of_a_bounded_number_of_requests():
    broker = Broker()

    runs = await backfilling.with_inputs(broker.trigger, SCHEDULER, RUNS)

    assert [int(run.awaited_input) for run in runs] == list(range(60))
    assert broker.most_in_flight == 25


async def test_caller_that_may_not_start_runs_gets_the_plan_without_inputs():
    broker = Broker(rejected=range(60))

    assert await backfilling.with_inputs(broker.trigger, SCHEDULER, RUNS) == RUNS
