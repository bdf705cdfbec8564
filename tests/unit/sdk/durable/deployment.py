"""Switches between versions of a handler."""

import contextlib
from unittest import mock

from anvilmq import Anvil, testing
from anvilmq.admin import Admin
from anvilmq_broker.gateway.convert import checkpoints
from anvilmq_proto.v1.job_service_pb2 import PromoteJobRequest


class Deployment:
    """One handler whose code reads `version`, and the side effects of its jobs."""

    def __init__(self):
        self.app, self.version, self.effects = Anvil(), 1, []

    def step(self, job, name):
        return job.step(name, self.effects.append, name)

    @contextlib.asynccontextmanager
    async def started(self, handler, payload=None, **options):
        self.handler = self.app.job(queue="q", **{"max_attempts": 1} | options)(handler)
        async with testing.env(self.app) as self.env:
            handle = await self.handler.add(payload)
            await self.env.run_until_idle()
            yield handle

    async def resume(self, handle, version, signal="go"):
        """Deploy a version, wake the job, and return why it is held."""
        self.version = version
        await handle.signal(signal)
        await self.env.advance("5m")
        return next(job.blocked.message for job in await self.env.jobs() if job.job_id == handle.id)

    async def held_reason(self):
        """Return why the handler's job is held, or an empty string."""
        return "".join(job.blocked.message for job in await self.env.jobs())

    async def continue_held(self, handle):
        request = PromoteJobRequest(job_id=handle.id, continue_held=True)
        await Admin(self.app.client.transport()).promote_job(request)
        await self.env.run_until_idle()


@contextlib.contextmanager
def saving_as_previous_release():
    """Store checkpoints as version 0.11 did, without the hashes of their arguments."""
    with mock.patch.object(checkpoints, "_parse_arguments_hash", return_value=None, create=True):
        yield
