"""Runs one seed: random operations, then only the broker's remedies, and finally retention."""

import asyncio
import re
import shlex

from anvilmq.management import job_reasons
from anvilmq_broker.domain import ids
from anvilmq_broker.domain.jobs.job import CLEANING
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.graphs import DEFAULT_CLEANUP_TIMEOUT_MS
from anvilmq_broker.domain.queues.retention import HISTORY_MS
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.engine.timers.pruner import EMPTY_PASS_DELAY_MS
from anvilmq_broker.store.schema import GRAPH_SHIFT
from anvilmq_broker.store.store import SqlStore
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest
from anvilmq_proto.v1.job_service_pb2 import AddJobStreamRequest
from anvilmq_proto.v1.worker_service_pb2 import WorkRequest
from tests.simulation import backups, requests
from tests.simulation.procedures import Procedures
from tests.simulation.repairs import RETRIES, Repairs
from tests.simulation.specs import KEYS, QUEUES, REPEATABLE, TEMPLATES, Specs
from tests.simulation.world import World
from tests.support import bundles, databases
from tests.support.rng import SeededRandom
from tests.unit.gateway.harness import ErrorDetails, Streaming

OPERATIONS = 120
SALVAGE_EVERY = 8
DAY_MS = 86_400_000
JOB_TABLES = """jobs job_bodies job_progress job_logs attempts results checkpoints edges flows graph_steps
    graph_dependencies template_uses template_revisions groups receipts dedup pending_steps slots
    discarded_jobs old_failures""".split()


async def run(seed, database="memory", calls=None):
    """Raise AssertionError if the seed meets a fault. Every call is appended to `calls`."""
    with databases.temporary(database) as create_database:
        rng = SeededRandom()
        world = World(lambda: SqlStore(create_database(), rng=rng))
        world.history = [] if calls is None else calls
        await world.start()
        try:
            async with asyncio.timeout(300):
                await Workload(seed, world).run()
                await visit_stored_names(world)
                await world.engine.settle()
                backups.check_backup(world, with_salvage=seed % SALVAGE_EVERY == 0)
                await finish(world)
        finally:
            await world.engine.stop()


async def visit_stored_names(world):
    """Make the calls that need an existing deduplication ID or scheduler, which few random calls
    find.
    """
    for queue, held in world.select(
        "SELECT q.name, dedup_id FROM dedup JOIN queues AS q ON q.id = queue_id ORDER BY 1, 2"
    ):
        await world.call("GetDeduplication", queue=queue, deduplication_id=held)
    for (name,) in world.select("SELECT name FROM schedulers ORDER BY id"):
        await world.call("ListTicks", name=name, day_count=400)
        await world.call("CancelRepair", name=name)
        await world.call("MarkTicksDone", name=name, to_at_ms=1)


class Workload:
    """The producers, workers and administrators."""

    def __init__(self, seed, world):
        self.world, self.specs = world, Specs(seed, world.clock)
        self.builders = requests.builders(self.specs, world)
        self.repairs = Repairs(world, self.specs)
        enabled = [
            name
            for name in self.builders
            if self.specs.use(name) or name in ("AddJob", "ClaimJobs")
        ]
        self.methods = [name for name in enabled for _ in range(requests.WEIGHTS.get(name, 1))]

    async def run(self):
        world, specs = self.world, self.specs
        for name in TEMPLATES:
            await world.call("UpsertFlowTemplate", template=specs.template(name))
        weights = {
            self.request: 50,
            self.work: 35,
            self.wait: 8,
            self.batch: 4,
            self.stream: 2,
            world.restart: 0.7,
        }
        weights[self.inspect_restore] = 0.5
        weights[self.fail_over] = 0.7
        weights[self.contend] = 4 * specs.use("run limits")
        weights[self.repairs.edit_limit] = 2 * specs.use("run limits")
        weights[self.repairs.overrun] = 1.5 * specs.use("run limits")
        weights[self.repairs.fail_through_call] = 1.5 * specs.use("run limits")
        weights[Procedures(self).follow_one] = 2.5
        for count, operation in enumerate(
            specs.rng.choices(list(weights), list(weights.values()), k=OPERATIONS)
        ):
            await operation()
            if operation != self.request:
                world.observe()
            if count % 20 == 0:
                assert (violations := world.store.violations()) == [], violations

    async def request(self):
        world, method = self.world, self.specs.pick(*self.methods)
        if (fields := self.builders[method]()) is None:
            return
        # A lease token authorizes its own calls.
        if self.specs.flip(0.15) and "lease_token" not in fields:
            await world.call_as_team(method, fields)
            return
        if method in RETRIES:
            await self.repairs.retry(method, fields)
            return
        response = await world.call(method, **fields)
        world.observe(method, fields)
        if method == "GetJob" and response:
            world.check_holder(response.job)

    async def batch(self):
        """Put several commands in one transaction. One that violates a constraint makes the store
        replay the others.
        """
        methods = [
            name
            for name in self.specs.rng.sample(self.methods, 3)
            if not name.startswith(("Retry", "Redrive", "Upsert"))
        ]
        calls = [
            self.world.call(name, **fields) for name in methods if (fields := self.builders[name]())
        ]
        if self.specs.flip():
            calls.append(self.world.admin.link.submit(AddJobs([bundles.new_job("a", priority=-1)])))
        await asyncio.gather(self.work(), *calls, self.work())

    async def contend(self):
        """Start several runs in one transaction, so that they compete for slots."""
        names = [self.specs.pick(*TEMPLATES) for _ in range(self.specs.pick(1, 2, 3))]
        await asyncio.gather(*(self.world.call("RunFlowTemplate", template=name) for name in names))

    async def fail_over(self):
        """Lose the leader while it commits a change that can take or free a slot."""
        world, method = (
            self.world,
            self.specs.pick("RunFlowTemplate", "CancelFlow", "DeleteJob", "SettleJobs"),
        )
        if method == "SettleJobs":
            fields = {
                "settlements": [
                    lease | {"outcome": "SETTLE_OUTCOME_COMPLETE"} for lease in world.leases
                ]
            }
        elif (fields := self.builders[method]()) is None:
            return
        await world.fail_over(method, fields, is_committed=self.specs.flip(0.5))

    async def inspect_restore(self):
        """Restore with a hold, make some requests and resume. Until then, time alone must change no
        unfinished job.
        """
        world = self.world

        def unfinished():
            return world.select(
                f"SELECT id, starts FROM jobs WHERE state < {State.COMPLETED:d} ORDER BY id"
            )

        await world.restore_on_hold()
        await world.advance(10)
        before = unfinished()
        await world.advance(20_000)
        await world.restart()
        await self.work()
        assert unfinished() == before, "a job changed during the hold"
        world.observe()
        for _ in range(5):
            await self.request()
        await world.call("ResumeBroker")

    async def wait(self):
        await self.world.advance(self.specs.pick(10, 600, 1_500, 5_000))

    async def work(self):
        """End one attempt in any way, which includes the death of its worker."""
        world, specs, pick = self.world, self.specs, self.specs.pick
        if not world.leases:
            await world.call("ClaimJobs", **self.builders["ClaimJobs"]())
            return
        lease, name = world.leases.pop(specs.rng.randrange(len(world.leases))), pick(*KEYS)
        is_cleanup = any(
            job.key == REPEATABLE and job.id == lease["job_id"] for job in world.jobs.values()
        )
        if is_cleanup and specs.use("deferred clean-up"):
            await self.defer_cleanup(lease)
        if specs.use("checkpoints", 0.2):
            saved = pick(
                {"name": name},
                {"name": name, "kind": "CHECKPOINT_KIND_PATCH", "value": b"true"},
                {
                    "name": name,
                    "kind": "CHECKPOINT_KIND_STEP_FAILURE",
                    "status": 1,
                    "tries": 1,
                    "error": {"type": "E"},
                },
                {"name": "cancel", "kind": "CHECKPOINT_KIND_COMPENSATION", "duration_ms": 5_000},
                {
                    "name": name,
                    "kind": "CHECKPOINT_KIND_CALL",
                    "status": 4,
                    "error": {"message": "caught"},
                },
            )
            await world.call(
                "SaveSteps",
                steps=[lease | saved, lease | {"value": b"{}", "replaces_payload": True}],
            )
        failure = {
            "outcome": "FAIL",
            "non_retryable": specs.flip(0.7),
            "discarded_failures": pick([], KEYS),
        }
        ending = pick(
            *[{"outcome": "COMPLETE"}] * 4,
            {
                "outcome": "COMPLETE",
                "result": b"it was lost",
                "result_content_type": "text/vnd.anvilmq.unavailable",
            },
            *[failure] * 3,
            {"outcome": "RELEASE", "delay_ms": pick(0, 900), "no_handler": pick(False, True)},
            None,
        )
        if specs.use("calls", 0.25):
            child = pick(specs.tree(1), specs.graph(), {"template": {"name": pick(*TEMPLATES)}}) | {
                "key": name
            }
            if await world.call(
                "AddFlowMerge", lease=lease, call=True, cancel_with_caller=True, children=[child]
            ) and specs.flip(0.7):
                ending = {
                    "outcome": "SUSPEND",
                    "waits": [{"kind": "CHECKPOINT_KIND_CALL", "name": name}],
                }
                ending |= {"cancel_calls": specs.flip(), "delay_ms": 2_000}
        elif specs.use("waits", 0.1):
            wait = pick(
                {"kind": "CHECKPOINT_KIND_SLEEP", "duration_ms": 2_000}, {"kind": 3, "signal": "go"}
            )
            ending = {"outcome": "SUSPEND", "waits": [wait | {"name": name}]}
        elif specs.use("holds", 0.1):
            ending = {"outcome": "RELEASE", "hold": True, "reason": "the code has changed"}
        elif specs.use("merges", 0.05):
            await world.call("AddFlowMerge", lease=lease, children=[specs.tree(1) | {"key": name}])
            ending = {"outcome": "AWAIT_CHILDREN"}
        if ending:
            await world.call(
                "SettleJobs",
                settlements=[lease | ending | {"outcome": f"SETTLE_OUTCOME_{ending['outcome']}"}],
            )

    async def defer_cleanup(self, lease):
        """Report that a clean-up step must wait. Its graph gets its whole time limit again, but no
        more than that.
        """
        world, (_, number) = self.world, ids.decode(lease["job_id"])
        deadline = f"""SELECT g.expires_at FROM edges JOIN jobs AS g ON g.id = parent_id
            WHERE child_id = {number} AND g.state < {State.COMPLETED:d} AND g.traits >> {GRAPH_SHIFT} & {CLEANING} <> 0"""
        await world.advance(600)
        if await world.call("ReportProgress", **lease, blocked={"reason": "CleanupDeferred"}):
            left_ms = {at_ms - world.clock.wall_ms() for (at_ms,) in world.select(deadline)}
            assert left_ms <= {4_000, DEFAULT_CLEANUP_TIMEOUT_MS}, (
                f"deferred clean-up has {left_ms} ms left"
            )
            if 4_000 in left_ms and self.specs.flip(0.7):
                await world.advance(4_000)
                assert not world.select(deadline), "deferred clean-up outlasted its time limit"

    async def stream(self):
        """Keep a stream open during another request, and then drop it."""
        world = self.world
        opening = {
            "worker": {"worker_id": "session"},
            "pools": [{"id": 1, "queues": QUEUES, "concurrency": 4}],
        }
        name, *frames = self.specs.pick(
            ("JobService/AddJobStream", AddJobStreamRequest(jobs=[self.specs.job()])),
            (
                "EventService/WatchEvents",
                WatchEventsRequest(cursor="oldest", queues=["c"], include_payload=True),
            ),
            *[
                (
                    "WorkerService/Work",
                    WorkRequest(open=opening),
                    WorkRequest(credits=[{"pool": 1, "jobs": 4}]),
                )
            ]
            * 3,
        )
        async with Streaming(world.admin, name) as stream:
            for frame in frames:
                stream.wire.send(frame)
                await world.engine.settle()
            await world.call("AddJob", job=self.specs.single_job())
            if self.specs.flip():
                await world.call("DrainWorker", worker_id="session")
                await world.call("Broadcast", topic="events", messages=[b"draining"], queues=QUEUES)
                await world.call("ReadBroadcasts", topic="events", cursor=1)
            await self.work()
            await world.engine.settle()
            rejection = (
                ErrorDetails.of(stream.task.exception()).message if stream.task.done() else ""
            )
            world.history.append((name.partition("/")[2], {}, rejection))
            while stream.wire.unread:
                world.receive(getattr(await stream.wire.receive(), "deliveries", ()))


async def finish(world):
    """Lift the limits, run every job to its end, and check that retention leaves nothing behind."""
    await world.call("SetMaintenance")
    for name in KEYS:
        await world.call("DeleteScheduler", name=name)
    for queue in QUEUES:
        await world.call("ResetQueue", queue=queue)
    for _ in range(100):
        await _complete_ready_jobs(world)
        world.observe()
        if not (unfinished := [job for job in world.jobs.values() if job.state < State.COMPLETED]):
            break
        if not await _follow_remedies(world, unfinished):
            raise AssertionError(f"these jobs never end: {unfinished}")
    assert not unfinished, f"the remedies do not end these jobs: {unfinished}"
    for queue, group_id in world.select(
        "SELECT q.name, group_id FROM groups JOIN queues AS q ON q.id = queue_id"
    ):
        await world.call("ResumeGroup", queue=queue, group_id=group_id)
        await world.call("UpdateGroup", queue=queue, group_id=group_id, concurrency=0)
    world.clock.advance(40 * DAY_MS)
    await world.advance(20_000)
    # Old failures have no time limit, unless their queues set one.
    for (queue,) in world.select("SELECT name FROM queues"):
        config = {"defaults": {"retain_failed_ms": 7 * DAY_MS}}
        await world.call("UpdateQueue", queue=queue, config=config)
    await world.advance(EMPTY_PASS_DELAY_MS + 20_000)
    # Nor has a scheduler's history.
    for number, created_ms in world.select(
        f"SELECT id, created_ms FROM jobs WHERE id = flow_id AND retain_completed_ms = {HISTORY_MS}"
    ):
        await world.call("DeleteJob", job_id=ids.encode(created_ms, number), force=True)
    await world.advance(20_000)
    world.check_health()
    left = [table for table in JOB_TABLES if world.select(f"SELECT 1 FROM {table} LIMIT 1")]
    assert not left, f"retention left rows in {left}"


async def _complete_ready_jobs(world):
    while True:
        await world.call(
            "ClaimJobs",
            worker={"worker_id": "last", "supports_patches": True},
            queues=QUEUES,
            max_jobs=100,
        )
        leases, world.leases = world.leases, []
        if not leases:
            return
        done = await world.call(
            "SettleJobs",
            settlements=[one | {"outcome": "SETTLE_OUTCOME_COMPLETE"} for one in leases],
        )
        if parents := [
            leases[error.index] for error in done.errors if error.reason == "CHILDREN_PENDING"
        ]:
            await world.call(
                "SettleJobs",
                settlements=[one | {"outcome": "SETTLE_OUTCOME_AWAIT_CHILDREN"} for one in parents],
            )


async def _follow_remedies(world, unfinished):
    """Do what `job why` or `doctor` suggests, or wait if a job has a timer. Return whether there
    was anything to do.
    """
    has_acted, deadlines = False, []
    for row in unfinished:
        if response := await world.call("GetJob", job_id=row.id, view="JOB_VIEW_BASIC"):
            job = response.job
            world.check_holder(job)
            deadlines += filter(None, (job.wait.until_at_ms, job.lease_expires_at_ms))
            if await _follow_remedy(world, job):
                has_acted = True
                world.observe()
    if has_acted:
        return True
    if deadlines:
        await world.advance(max(min(deadlines) - world.clock.wall_ms(), 0) + 5_000)
        return True
    # Retries, merges and order keys can close a cycle of groups without a call. The broker must
    # name a holder.
    holders = [queue.group_wait.holder_job_id for queue in (await world.call("ListQueues")).queues]
    return any(
        [await world.call("CancelJob", job_id=holder, force=True) for holder in holders if holder]
    )


async def _follow_remedy(world, job):
    why = job_reasons.explain_state(job, world.clock.wall_ms())
    match shlex.split("".join(re.findall(r"`anvilmq ([^`]+)`", why)[-1:])):
        case ["job", "signal", job_id, name]:
            response = await world.call("SignalJob", job_id=job_id, name=name, value=b"true")
            assert getattr(response, "job_id", "") == job.job_id, (
                f"the remedy does not approve its own step: {why}"
            )
            return response
        case ["queue", "resume", queue]:
            return await world.call("ResumeQueue", queue=queue)
        case ["group", "resume", queue, group_id]:
            return await world.call("ResumeGroup", queue=queue, group_id=group_id)
        case ["job", "rm"]:
            return await world.call("DeleteJob", job_id=job.wait.holder_job_id, force=True)
    if job.wait.reason == WaitReason.SUSPENDED and "the signal 'go'" in why:
        return await world.call("SignalJob", job_id=job.job_id, name="go")
    return None
