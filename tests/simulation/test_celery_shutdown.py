"""A warm shutdown of a Celery worker while the broker is down, on a manual clock."""

from unittest import mock

from anvilmq.contrib.celery._bootstep import Feed
from anvilmq_proto.v1 import types_pb2 as types
from tests.simulation.restart_site import Site


async def test_warm_shutdown_waits_for_the_broker_until_its_grace_period_ends():
    async with Site() as site:
        node = await site.start_worker(shutdown_s=3_600)
        # The site has already started the worker, so the step only configures it.
        Feed._start_worker(mock.Mock(), node.worker)
        job_id = await site.add(5)
        await site.crash_broker()
        await node.drain()
        await site.advance(3_000)
        await site.start_broker()
        await site.advance(25)
        job = await site.job(job_id)
        assert (job.state, job.starts) == (types.JOB_STATE_COMPLETED, 1)
