"""Synchronous calls to the local broker."""

import asyncio

from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from anvilmq.admin import Admin
from anvilmq_proto.v1 import scheduler_service_pb2, worker_service_pb2
from tests.e2e.kubernetes.resources import JOB


def call(broker, method, request):
    async def send():
        channel = Channel(Settings(address=broker.url))
        try:
            return await getattr(Admin(channel), method)(request)
        finally:
            await channel.close()

    return asyncio.run(send())


def schedulers(broker):
    """Return the broker's schedulers by name."""
    response = call(
        broker, "list_schedulers", scheduler_service_pb2.ListSchedulersRequest(page_size=1000)
    )
    return {scheduler.name: scheduler for scheduler in response.schedulers}


def process_jobs(broker, *, fail=False):
    """Claim the ready jobs, complete or fail them, and return how many there were."""
    claim = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "e2e"}, queues=[JOB["queue"]], max_jobs=100
    )
    outcome = (
        worker_service_pb2.SETTLE_OUTCOME_FAIL
        if fail
        else worker_service_pb2.SETTLE_OUTCOME_COMPLETE
    )
    settlements = [
        {
            "job_id": delivery.job_id,
            "lease_token": delivery.lease_token,
            "outcome": outcome,
            "non_retryable": fail,
        }
        for delivery in call(broker, "claim_jobs", claim).deliveries
    ]
    if settlements:
        call(broker, "settle_jobs", worker_service_pb2.SettleJobsRequest(settlements=settlements))
    return len(settlements)
