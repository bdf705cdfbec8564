"""The simulated broker, and the checks that hold after every call."""

import asyncio
import hashlib
import json
from typing import NamedTuple

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Fenced
from anvilmq_broker.domain.state import State, WaitReason
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.gateway import status
from anvilmq_broker.gateway.auth.tokens import SCOPES, Caller, Tokens
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_proto.v1.types_pb2 import CHECKPOINT_KIND_PATCH
from tests.simulation.slots import SlotChecker
from tests.simulation.specs import REPEATABLE
from tests.support.clock import FakeClock
from tests.unit.gateway.harness import GatewayHarness

TEAM = "a"
"""The only queue of the restricted token."""

_JOBS = """
    SELECT j.id, j.created_ms, q.name, j.name, j.state, j.flow_id, j.flow_created_ms, e.parent_id, e.key, j.revision,
        j.cancel_requested
    FROM jobs AS j JOIN queues AS q ON q.id = j.queue_id LEFT JOIN edges AS e ON e.child_id = j.id ORDER BY j.id
"""


class Row(NamedTuple):
    number: int
    created_ms: int
    queue: str
    name: str
    state: int
    flow: int | None
    flow_created_ms: int | None
    parent: int | None
    key: str | None
    revision: int
    cancel_requested: int

    @property
    def id(self):
        return ids.encode(self.created_ms, self.number)

    @property
    def flow_id(self):
        return ids.encode(self.flow_created_ms, self.flow)


class World:
    """A gateway and an engine on a fake clock.

    Attributes:
        jobs: The jobs as of the last `observe`, by number. They are read with SQL, which is much
            cheaper than ListJobs.
        leases: The attempts that the simulated workers have not ended.
        history: Each call, as its method, its fields and the reason for its rejection, if any.
        upserted: The request that last stored each template, by name.
    """

    def __init__(self, open_store):
        self._lease_tokens = set()
        self.slots = SlotChecker()
        self._open_store = lambda: self.slots.attach(open_store())
        self.clock = FakeClock()
        self.jobs, self.leases, self.history = {}, [], []
        self._templates, self._schedulers = {}, {}
        self.upserted = {}

    async def start(self):
        self.store = self._open_store()
        self.engine = InprocEngine(self.store, self.clock, held=True)
        await self.engine.start()
        caller = Caller(
            TEAM, hashlib.sha256(TEAM.encode()).digest(), dict.fromkeys(SCOPES, (TEAM,))
        )
        link = await self.engine.connect()
        self.admin = GatewayHarness(self.engine, link, self.clock)
        self._team = GatewayHarness(
            self.engine, link, self.clock, authenticator=Tokens({caller.digest: caller})
        )

    async def restart(self):
        def stored():
            return (
                self.select(_JOBS),
                self.store.counts(),
                self.select("SELECT * FROM schedulers ORDER BY id"),
            )

        await self.engine.settle()
        self.check_health()
        before = stored()
        await self.engine.stop()
        self.store = self._open_store()
        self.store.start()
        assert stored() == before, "a restart changed the stored state"
        self.store.stop()
        await self.start()
        self.history.append(("restart", {}, ""))

    async def fail_over(self, method, fields, *, is_committed):
        """Depose the broker during a call's commit, which may or may not have been stored, and
        start the next one.
        """
        await self.engine.settle()
        self.check_health()
        database = self.store.database
        commit = database.commit
        if isinstance(database, FileDatabase):
            # A file has no second broker, and stays locked until the failed one's process exits.
            await self.restart()
            return

        def lose_leadership(**options):
            if is_committed:
                commit(**options)
                self.slots.check(database.execute)
            raise Fenced("another broker has taken over this database")

        database.commit = lose_leadership
        call = asyncio.ensure_future(self.admin.call(method, **fields))
        await self.engine.settle()
        del database.commit
        await self.engine.stop()
        call.cancel()
        await asyncio.gather(call, return_exceptions=True)
        await self.start()
        self.history.append(
            ("fail_over", {"method": method, "is_committed": is_committed, **fields}, "")
        )

    def definitions(self):
        """Return what the world knows about the templates, schedulers and slots, for `restore`."""
        return dict(self._templates), dict(self._schedulers), self.slots.state()

    async def restore(self, load, definitions, *, hold, origin=None):
        """Stop the broker, let `load` replace its data with a backup, and start it as restored."""
        await self.engine.settle()
        self.check_health()
        await self.engine.stop()
        self.store = self._open_store()
        self.store.start()
        load(self.store.database)
        self.store.stop()
        self._templates, self._schedulers, slots = definitions
        self.slots.restore(slots)
        self.store = self._open_store()
        self.store.finish_restore(
            self.store.start(recount=True), self.clock.wall_ms(), hold=hold, origin=origin
        )
        assert self.select(f"SELECT id FROM jobs WHERE state = {State.ACTIVE:d}") == []
        self.store.stop()
        self.jobs = {}
        await self.start()
        self.observe()

    async def restore_on_hold(self):
        """Restart on the current data as though it had just been restored with a hold."""
        await self.restore(lambda _: None, self.definitions(), hold=True)
        self.leases = []
        self.history.append(("restore_on_hold", {}, ""))

    async def advance(self, by_ms):
        self.history.append(("advance", {"by_ms": by_ms}, ""))
        await self.engine.advance(by_ms)

    def select(self, sql):
        return self.store.database.execute(sql)

    async def call(self, method, *, as_team=False, **fields):
        """Return the response, or None if the broker refuses the call."""
        self.slots.is_needed |= (
            method == "UpsertFlowTemplate" and "concurrency" in fields["template"]
        )
        try:
            gateway = self._team if as_team else self.admin
            response = await gateway.call(
                method, metadata={"authorization": f"Bearer {TEAM}"}, **fields
            )
        except status.Failure as failure:
            response, code, rejection = None, failure.code, failure.status.message
        else:
            code, rejection = (
                0,
                "; ".join(error.message for error in getattr(response, "errors", ())),
            )
        self.history.append((method, fields, rejection))
        assert self.engine.failure is None, repr(self.engine.failure)
        assert self.slots.faults == [], self.slots.faults
        unslotted, self.slots.unslotted = self.slots.unslotted, []
        is_excused = method != "RetryFlow" and getattr(response, "warnings", None)
        assert is_excused or not unslotted, (
            f"{method} restarted the jobs {unslotted} without their run's slot"
        )
        assert code != status.INTERNAL, rejection
        assert "constraint" not in rejection, rejection
        if response is not None:
            self._record(method, fields, response, as_team)
        return response

    def receive(self, deliveries):
        for sizes in (
            json.loads(one.data) for one in deliveries if one.data.startswith(b'{"field"')
        ):
            assert sizes["field"] == sizes["whole"], (
                f"a job received the wrong field of a parameter: {sizes}"
            )
        self._lease_tokens.update(one.lease_token for one in deliveries)
        self.leases += [
            {"job_id": one.job_id, "lease_token": one.lease_token} for one in deliveries
        ]

    def _record(self, method, fields, response, as_team):
        if method == "ClaimJobs":
            # A restarted gateway repeats its seeded claim IDs, and so returns leases with whatever
            # their holder has saved.
            new = [one for one in response.deliveries if one.lease_token not in self._lease_tokens]
            self.receive(response.deliveries)
            if not fields["worker"].get("supports_patches"):
                saved = [checkpoint for one in new for checkpoint in one.checkpoints]
                assert all(one.kind != CHECKPOINT_KIND_PATCH for one in saved), (
                    "an old worker received a patch"
                )
        elif method.endswith("FlowTemplate"):
            name = (
                response.template.name
                if method.startswith("Upsert")
                else fields.get("name") or fields["template"]
            )
            if as_team and not getattr(response, "existing", False):
                assert self._queues_of(name) <= {TEAM}, (
                    f"{method} accepted a token for another queue"
                )
            if as_team and method.startswith("Upsert"):
                assert not response.template.concurrency.name, (
                    "a restricted token took a shared slot"
                )
            if method.startswith("Upsert"):
                self.upserted[name] = fields["template"]
            if method.startswith(("Upsert", "Delete")):
                self._templates[name] = fields.get("template", {}).get("root")
        elif method == "UpsertScheduler":
            # A token keeps control of its own scheduler, which stops running if its template
            # changes queues.
            self._schedulers[response.scheduler.name] = (
                None if as_team else fields["scheduler"]["spec"]
            )
        elif as_team and "Scheduler" in method:
            queues = self._queues_in(self._schedulers.get(fields.get("name")))
            assert queues <= {TEAM}, f"{method} accepted a token for another queue"

    def _queues_of(self, template):
        return self._queues_in(self._templates.get(template))

    def _queues_in(self, value):
        if isinstance(value, list):
            return set().union(*map(self._queues_in, value))
        if not isinstance(value, dict):
            return set()
        if template := value.get("template"):
            return self._queues_of(template if isinstance(template, str) else template["name"])
        return {value["queue"]} if "queue" in value else self._queues_in(list(value.values()))

    def observe(self, method="", fields=None):
        """Read the jobs, and check that the last call reopened no completed job unless a retry
        asked for that.
        """
        before, self.jobs = self.jobs, {row[0]: Row(*row) for row in self.select(_JOBS)}
        for job in before.values():
            if (
                job.state != State.COMPLETED
                or self.jobs.get(job.number, job).state == State.COMPLETED
            ):
                continue
            if method == "RetryJob" or (method == "RetryFlow" and "done_steps" in fields):
                named_id = fields.get("job_id") or fields["done_steps"][0]
                named = next(other for other in before.values() if other.id == named_id)
                assert (named.flow or named.number) == (job.flow or job.number), (
                    f"a retry reopened {job}"
                )
                continue
            if method == "RedriveJob":
                continue
            path = [job]
            while path[-1].parent:
                path.append(before[path[-1].parent])
            is_repeatable = any((node.key or "").startswith(REPEATABLE) for node in path)
            assert is_repeatable, f"{method} reopened a completed job: {job}"
            assert method in ("RetryJobs", "RetryFlow", "RedriveJobs"), (
                f"{method} reopened a completed job: {job}"
            )

    async def call_as_team(self, method, fields):
        """Call with the restricted token. It may reach other queues only through the flows that it
        has a job in.
        """

        def settings():
            groups = "SELECT q.name, group_id FROM groups AS g JOIN queues AS q ON q.id = queue_id WHERE g.paused_at > 0"
            queues = {
                name: (one.settings, one.paused)
                for name, one in self.store.queue_controls().items()
                # A queue's first job creates it, with the default settings and revision 1.
                if one.revision > 1 or one.paused
            }
            return queues | {TEAM: None}, {row for row in self.select(groups) if row[0] != TEAM}

        await self.engine.settle()
        if self.engine._engine.memory.has_trims:
            # These removals would otherwise share the call's commit, and look like its effects.
            await self.admin.call("ListQueues", metadata={"authorization": f"Bearer {TEAM}"})
        self.observe()
        before, controls, handovers = self.jobs, settings(), self.slots.handovers
        await self.call(method, as_team=True, **fields)
        self.observe(method, fields)
        shared = {job.flow for job in before.values() if job.queue == TEAM and job.flow}
        changed = [job for job in {*before.values()} ^ {*self.jobs.values()} if job.queue != TEAM]
        if self.slots.handovers > handovers:
            # Freeing a slot starts the next run, whatever its queues are.
            changed = [job for job in changed if not job.flow]
        if any(job.flow in shared for job in changed):
            # A job that ends in such a flow can push older ones out of its queue's history.
            changed = [
                job for job in changed if job.flow not in shared and job.number not in before
            ]
        assert [job for job in changed if job.name != "dead"] == [], (
            f"{method} changed another queue"
        )
        assert settings() == controls, f"{method} changed the settings of another queue"

    def check_holder(self, job):
        # A group stays halted after the job that halted it is deleted.
        if (holder := job.wait.holder_job_id) and job.wait.reason != WaitReason.GROUP_PAUSED:
            assert any(row.id == holder for row in self.jobs.values()), (
                f"the holder of a job does not exist: {job}"
            )

    def check_health(self):
        assert (violations := self.store.violations()) == [], violations
        assert self.slots.faults == [], self.slots.faults
        nulls = self.select("SELECT id FROM jobs WHERE finish_message LIKE '%it is null%'")
        assert not nulls, f"null did not select the default of a parameter: {nulls}"
        errors = (
            family
            for family in self.engine.snapshot()
            if family.name == "anvilmq_internal_errors_total"
        )
        assert not any(sample.value for family in errors for sample in family.samples), (
            "the engine logged an error"
        )
