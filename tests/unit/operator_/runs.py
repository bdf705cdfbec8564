"""Starts and finishes FlowRuns on a real broker."""

from anvilmq_operator import conditions
from anvilmq_proto.v1 import (
    worker_service_pb2,
)
from tests.unit.operator_.builders import make_template

RUN = ("FlowRun", "run-1")
COMPLETE = {"outcome": "SETTLE_OUTCOME_COMPLETE"}


async def work(admin, settlement):
    """Claim the next job and settle it."""
    claim = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["reports"], max_jobs=1
    )
    (delivery,) = (await admin.claim_jobs(claim)).deliveries
    settlements = [{"job_id": delivery.job_id, "lease_token": delivery.lease_token, **settlement}]
    await admin.settle_jobs(worker_service_pb2.SettleJobsRequest(settlements=settlements))


async def poll(harness):
    harness.clock.advance(30_000)
    await harness.reconciler.poller.poll()
    await harness.settle()
    return conditions.find(harness.status(*RUN), "Succeeded")


async def resync(harness):
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=2)


def make_graph(steps):
    template = make_template(steps=steps)
    del template["spec"]["nodes"]
    return template
