"""Helpers for testing the SDK against a real broker through `FaultyTransport`."""

from anvilmq import Anvil, testing
from anvilmq._producer.client import Client
from anvilmq._transport.iothread import InlineIo
from anvilmq._transport.settings import Settings
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as workers
from tests.support.faulty_transport import run_until_idle


class SdkHarness:
    """An app that is connected to the transport, with retry jitter fixed at one half."""

    def __init__(self, transport, io=None):
        self.transport = transport
        self.admin = transport.admin
        self.clock = transport.clock
        self.advance = transport.advance
        self.app = Anvil()
        self.client = Client(
            Settings(address="test:1"),
            io or InlineIo(self.clock),
            lambda: transport,
            rng=lambda: 0.5,
        )
        self.app.use_client(self.client)

    @property
    def batches(self):
        return [
            call.request
            for call in self.transport.calls
            if call.name in ("AddJobStream", "AddJobBulk")
        ]

    async def jobs(self):
        """Return all stored jobs, oldest first."""
        request = jobs.ListJobsRequest(oldest_first=True, view=types.JOB_VIEW_FULL, page_size=1_000)
        stored = []
        while True:
            page = await self.admin.list_jobs(request)
            stored.extend(page.jobs)
            if not page.next_page_token:
                return stored
            request.page_token = page.next_page_token

    async def payloads(self):
        return [job.data for job in await self.jobs()]

    async def ids(self):
        return [job.job_id for job in await self.jobs()]

    async def claim(self, queue="images"):
        request = workers.ClaimJobsRequest(
            worker={"worker_id": "claimer"}, queues=[queue], max_jobs=1
        )
        (delivery,) = (await self.admin.claim_jobs(request)).deliveries
        return delivery

    async def settle_next(self, outcome="COMPLETE", **fields):
        """Claim the next job in the images queue and settle it."""
        delivery = await self.claim()
        request = workers.SettleJobsRequest()
        request.settlements.add(
            job_id=delivery.job_id,
            lease_token=delivery.lease_token,
            outcome=f"SETTLE_OUTCOME_{outcome}",
            **fields,
        )
        assert not (await self.admin.settle_jobs(request)).errors


class WorkHarness(SdkHarness):
    """Adds jobs for a worker and inspects its stream. Tests refer to jobs by short tags instead of
    IDs.
    """

    def __init__(self, transport):
        super().__init__(transport)
        self.job_ids = {}

    @property
    def stream(self):
        return self.transport.streams[-1]

    @property
    def frames(self):
        return self.stream.frames

    @property
    def settled(self):
        return [settlement for frame in self.frames for settlement in frame.settle.settlements]

    def tags(self, messages):
        by_id = {job_id: tag for tag, job_id in self.job_ids.items()}
        return [by_id[message.job_id] for message in messages]

    async def add(self, *tags, name="resize", **policy):
        specs = [
            types.JobSpec(queue="images", name=name, labels={"tag": tag}, policy=policy)
            for tag in tags
        ]
        response = await self.admin.add_job_bulk(jobs.AddJobBulkRequest(jobs=specs))
        self.job_ids.update(zip(tags, response.job_ids, strict=True))
        await run_until_idle()

    async def cancel(self, tag):
        await self.admin.cancel_job(jobs.CancelJobRequest(job_id=self.job_ids[tag]))
        await run_until_idle()

    async def delete(self, tag):
        await self.admin.delete_job(jobs.DeleteJobRequest(job_id=self.job_ids[tag], force=True))
        await run_until_idle()


def delivery(token="t1", **fields):
    """Build a delivery for components that are tested without a broker."""
    defaults = {"queue": "images", "name": "resize", "attempt": 1, "max_attempts": 3}
    return workers.Delivery(job_id=f"job-{token}", lease_token=token, **defaults | fields)


async def run_handler(app, handler, duration="1h", **options):
    """Run a handler as a job until the test clock has advanced, and return its result."""
    definition = app.job(queue="q", **options)(handler)
    async with testing.env(app) as env:
        handle = await definition.add(None)
        await env.advance(duration)
        return await handle.result()
