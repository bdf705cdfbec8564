"""The manual's procedures for failures. Each one causes its failure, lets the workload continue,
and follows the manual.
"""

import asyncio
from contextlib import contextmanager

from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.calls.admission import RETRY_WRITES_MS
from tests.simulation import backups
from tests.simulation.specs import GROUPS
from tests.support.durable import COMPENSATED_STEPS

PATCH = {"name": "approval", "kind": "CHECKPOINT_KIND_PATCH", "value": b"true"}


class Procedures:
    """An administrator who follows the guides. Any call can be refused, because other features are
    in use.
    """

    def __init__(self, workload):
        self.workload, self.world, self.specs = workload, workload.world, workload.specs

    async def follow_one(self):
        procedure = self.specs.pick(*(getattr(self, name) for name in NAMES))
        self.world.history.append((procedure.__name__, {}, ""))
        await procedure()

    async def retry_after_an_outage(self):
        """docs/howto/troubleshooting.md and durable-handlers.md"""
        queue = self.specs.queue()
        await self._recover_from_an_outage(queue, "RetryJobs", filter={"queue": queue})

    async def redrive_dead_letters(self):
        """docs/howto/retries.md"""
        queue = self.specs.pick("a", "b")
        await self._call(
            "UpdateQueue", queue=queue, config={"dead_letter_queue": "c", "dead_letter_job": "dead"}
        )
        await self._recover_from_an_outage(
            queue, "RedriveJobs", filter={"queue": "c"}, failed_in=queue
        )

    async def recover_a_halted_group(self):
        """docs/howto/groups.md"""
        specs = self.specs
        group = {"queue": specs.queue(), "group_id": specs.pick(*GROUPS)}
        retention = specs.pick({"defaults": {"retain_failed_ms": 1_000}}, {"max_failed": 1}, {})
        await self._call(
            "UpdateQueue", queue=group["queue"], config={"on_group_failure": 2, **retention}
        )
        for lease in await self._start_jobs(**group):
            await self._settle(lease, "FAIL", non_retryable=True)
        await self._meanwhile()
        if (found := await self._call("GetGroup", **group)) and (
            job_id := found.group.halted_by_job_id
        ):
            if remedy := specs.pick("RetryJob", "RetryJob", "DeleteJob", None):
                await self._call(remedy, job_id=job_id)
            await self._call("ResumeGroup", **group)

    async def free_a_full_disk(self):
        """docs/howto/disk-space.md"""
        world, failures = (
            self.world,
            [StorageFull("the disk is full")] * self.specs.pick(0, 1, 2, 3),
        )
        database = world.store.database
        commit = database.commit

        def commit_unless_full(**options):
            if failures:
                raise failures.pop()
            commit(**options)

        with _replaced(database, has_capacity=lambda: False, commit=commit_unless_full):
            # A settlement waits for space, so time must pass during the call.
            work = asyncio.ensure_future(self.workload.work())
            await world.engine.settle()
            while not work.done():
                await world.advance(RETRY_WRITES_MS)
            await work
            failures.clear()
            await world.advance(RETRY_WRITES_MS)
            assert await world.call("AddJob", job={"queue": "a", "name": "job"}) is None, (
                "a full disk accepted a job"
            )
            await self._meanwhile()
            await self._call("CleanQueue", queue=self.specs.queue(), states=[State.COMPLETED])

    async def restore_a_backup(self):
        """docs/howto/back-up-and-restore.md. The workers keep their leases, which the restore has
        ended.
        """
        world = self.world
        await world.engine.settle()
        world.observe()
        jobs, definitions, rows = (
            world.jobs,
            world.definitions(),
            backups.dump(world.store.database),
        )
        expiries = dict(
            world.select("SELECT id, expires_at FROM jobs WHERE expires_at IS NOT NULL")
        )
        await self._meanwhile()
        hold = self.specs.flip(0.5)
        await world.restore(lambda database: backups.load(database, rows), definitions, hold=hold)
        # Without a hold, a job that has expired meanwhile is cancelled, which can fail its
        # ancestors. Their retention may then delete them.
        ended = set()
        for number, at_ms in expiries.items():
            if at_ms <= world.clock.wall_ms() and not hold:
                ended.update(_with_ancestors(jobs, number))
        kept = (job for job in jobs.values() if job.number not in ended)
        unfinished = {
            job.id for job in kept if job.state < State.COMPLETED and job.state != State.ACTIVE
        }
        assert unfinished <= {job.id for job in world.jobs.values()}, "the restore lost a job"
        if hold:
            await self._meanwhile()
            await self._call("ResumeBroker")

    async def roll_back_a_patch(self):
        """docs/howto/durable-handlers.md"""
        world, queue = self.world, self.specs.queue()
        patched = await self._start_jobs(queue, supports_patches=True)
        for lease in patched:
            await world.call("SaveSteps", steps=[lease | PATCH])
            await self._settle(lease, "RELEASE")
        # The earlier code holds these jobs. If its SDK does not know patches, the broker does that.
        for lease in await self._claim(queue, supports_patches=self.specs.flip(0.5)):
            await self._settle(lease, "RELEASE", hold=True, reason="the job has taken a patch")
        await self._meanwhile()
        for lease in patched:
            method, fields = self.specs.pick(("PromoteJob", {}), ("RetryJob", {"restart": True}))
            await self._call(method, job_id=lease["job_id"], **fields)

    async def _recover_from_an_outage(self, queue, method, **fields):
        """Fail some jobs, with or without compensation. Resume them by filter, and restart those
        that are skipped.
        """
        world = self.world
        for lease in await self._start_jobs(queue):
            if self.specs.flip(0.5):
                await world.call("SaveSteps", steps=[lease | step for step in COMPENSATED_STEPS])
            await self._settle(lease, "FAIL", non_retryable=True, discarded_failures=["charge"])
        await self._meanwhile()
        result = await self._call(method, **fields)
        skipped = set(result.compensated_job_ids if result else ())
        states = {job.state for job in world.jobs.values() if job.id in skipped and not job.flow}
        assert states <= {State.FAILED, State.CANCELLED}
        for job_id in sorted(skipped):
            await self._call("RetryJob", job_id=job_id, restart=True)

    async def _meanwhile(self):
        """Let the workload continue, and let enough time pass for short retention."""
        world = self.world
        world.observe()
        await self.workload.request()
        await world.call("ClaimJobs", **self.workload.builders["ClaimJobs"]())
        await self.workload.work()
        await world.advance(self.specs.pick(10, 2_500, 12_000))
        world.observe()

    async def _start_jobs(self, queue, *, supports_patches=None, **options):
        jobs = [
            {"queue": queue, "name": "job", "policy": self.specs.job()["policy"], **options}
            for _ in range(2)
        ]
        await self.world.call("AddJobBulk", jobs=jobs)
        return await self._claim(queue, supports_patches=supports_patches or self.specs.flip(0.5))

    async def _claim(self, queue, *, supports_patches):
        world, held = self.world, len(self.world.leases)
        worker = {
            "worker_id": "new" if supports_patches else "old",
            "supports_patches": supports_patches,
        }
        await world.call("ClaimJobs", worker=worker, queues=[queue], max_jobs=3)
        leases, world.leases = world.leases[held:], world.leases[:held]
        return leases

    async def _settle(self, lease, outcome, **fields):
        await self.world.call(
            "SettleJobs", settlements=[lease | fields | {"outcome": f"SETTLE_OUTCOME_{outcome}"}]
        )

    async def _call(self, method, **fields):
        self.world.observe()
        response = await self.world.call(method, **fields)
        self.world.observe(method, fields)
        return response


NAMES = (
    "retry_after_an_outage",
    "redrive_dead_letters",
    "recover_a_halted_group",
    "free_a_full_disk",
    "restore_a_backup",
    "roll_back_a_patch",
)


@contextmanager
def _replaced(target, **methods):
    vars(target).update(methods)
    try:
        yield
    finally:
        for name in methods:
            delattr(target, name)


def _with_ancestors(jobs, number):
    while number in jobs:
        yield number
        number = jobs[number].parent
