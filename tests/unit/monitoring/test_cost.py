"""The number of calls that the list of problems takes."""

from anvilmq.admin import Admin
from anvilmq_monitoring.problems import listing, snapshot
from anvilmq_proto.v1.job_service_pb2 import AddJobBulkRequest
from anvilmq_proto.v1.worker_service_pb2 import ClaimJobsRequest, SettleJobsRequest
from tests.support.faulty_transport import FaultyTransport
from tests.support.sample_shop import Shop, spec


async def fail_a_job_in_each(admin, queues):
    await admin.add_job_bulk(AddJobBulkRequest(jobs=[spec(queue) for queue in queues]))
    failure = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True, "error": {"message": "no"}}
    for queue in queues:
        claim = ClaimJobsRequest(worker={"worker_id": "w"}, queues=[queue], max_jobs=1)
        (job,) = (await admin.claim_jobs(claim)).deliveries
        settlement = {"job_id": job.job_id, "lease_token": job.lease_token} | failure
        await admin.settle_jobs(SettleJobsRequest(settlements=[settlement]))


async def test_thousand_failing_queues_and_thousand_schedulers_take_five_calls():
    async with FaultyTransport() as transport:
        queues = [f"tenant-{number}" for number in range(1_000)]
        await fail_a_job_in_each(transport.admin, queues)
        for queue in queues:
            await Shop(transport.admin).schedule(queue, queue)
        problems = listing.find(await snapshot.read(Admin(transport)))
        assert len(transport.calls) == 5
        assert sorted(problem.name for problem in problems) == sorted(queues)


async def test_failures_are_found_if_the_broker_does_not_summarize_them():
    def omit_summaries(response):
        for queue in response.queues:
            queue.ClearField("recent_failures")

    async with FaultyTransport() as transport:
        await fail_a_job_in_each(transport.admin, ["old"])
        await transport.advance(86_400)
        queues = [f"tenant-{number:02}" for number in range(25)]
        await fail_a_job_in_each(transport.admin, queues)
        transport.inject("ListQueues", omit_summaries)
        problems = listing.find(await snapshot.read(Admin(transport)))
        assert [problem.name for problem in problems] == queues
        assert len(transport.requests("GetQueueDetails")) == 2
