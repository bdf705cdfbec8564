"""The repairs that people make during an incident, each with the checks of its promises (rules 9.9,
9.14 and 9.15).
"""

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.state import AttemptOutcome, State
from anvilmq_broker.store.schema import TIMED_OUT
from tests.simulation.specs import CONCURRENCY, QUEUES, TEMPLATES
from tests.simulation.world import TEAM

RETRIES = ("RetryJob", "RetryFlow")
_TABLES = (
    "jobs",
    "job_bodies",
    "edges",
    "graph_steps",
    "checkpoints",
    "results",
    "slots",
    "template_uses",
    "receipts",
)


class Repairs:
    """Retries runs, edits their limits, and causes the failures that are hardest to repair."""

    def __init__(self, world, specs):
        self.world = world
        self.specs = specs

    def _stored(self):
        return [sorted(self.world.select(f"SELECT * FROM {table}"), key=repr) for table in _TABLES]

    async def retry(self, method, fields):
        """Retry after a dry run, which must predict the outcome. Send some repairs twice."""
        world = self.world
        # A pending trim shares the commit of the next request, which must not be the dry run.
        await world.admin.call("GetServerInfo", metadata={"authorization": f"Bearer {TEAM}"})
        await world.engine.settle()
        world.observe()
        stored, before = self._stored(), world.jobs
        plan = await world.call("PlanRetry", **{"job" if method == "RetryJob" else "flow": fields})
        _, _, predicted_rejection = world.history[-1]
        assert self._stored() == stored, "a dry run changed something"
        response = await world.call(method, **fields)
        _, _, rejection = world.history[-1]
        world.observe(method, fields)
        assert rejection == predicted_rejection, (
            f"the dry run said {predicted_rejection!r} instead of {rejection!r}"
        )
        if response is None:
            assert self._stored() == stored, f"{method} was refused, but changed something"
            return
        self._check_plan(plan, response, before)
        if "done_steps" in fields and self.specs.flip(0.5):
            await world.engine.settle()
            stored = self._stored()
            await world.call(method, **fields)
            assert self._stored() == stored, "a repeated repair changed something"

    def _check_plan(self, plan, response, before):
        world = self.world
        for field in (
            "retried_count",
            "later_steps",
            "pinned_templates",
            "warnings",
            "already_done_steps",
        ):
            if hasattr(response, field):
                assert getattr(plan, field) == getattr(response, field), (
                    f"the dry run has another {field}"
                )
        planned = {ids.decode(step.job_id)[1]: step for step in plan.steps}
        unfinished = {number for number, job in world.jobs.items() if job.state < State.COMPLETED}
        reopened = {
            number for number, job in before.items() if job.state >= State.COMPLETED
        } & unfinished
        assert reopened <= planned.keys(), f"the dry run omits the jobs {reopened - planned.keys()}"
        finished_at = dict(world.select("SELECT id, finished_at FROM jobs"))
        for number, step in planned.items():
            if number not in world.jobs:
                continue
            assert not step.removed, f"job {number} was not removed"
            # A step can be skipped again, or a graph can finish, in the same transaction.
            is_reset = number in unfinished or finished_at[number] == world.clock.wall_ms()
            assert is_reset, f"job {number} is in the dry run, but was not retried"
            assert not step.done or world.jobs[number].state == State.COMPLETED, (
                f"step {number} is not done"
            )

    async def edit_limit(self):
        """Change, add or remove only the concurrency of a template."""
        specs = self.specs
        stored = await self.world.call("GetFlowTemplate", name=specs.pick(*TEMPLATES))
        if stored is None or (template := self.world.upserted.get(stored.template.name)) is None:
            return
        edited = {field: value for field, value in template.items() if field != "concurrency"}
        if specs.flip(0.5):
            edited["concurrency"] = template.get("concurrency", {}) | {"limit": specs.pick(1, 2, 3)}
        elif specs.flip(0.6):
            edited["concurrency"] = specs.some(CONCURRENCY, 0.3)
        await self.world.call("UpsertFlowTemplate", template=edited)

    async def _lease_in_limited_run(self, condition="1 = 1"):
        """Take the lease of a job below a run that holds a slot, and return it with its job and
        that run's job.
        """
        world = self.world
        await world.call(
            "ClaimJobs",
            worker={"worker_id": "k", "supports_patches": True},
            queues=QUEUES,
            max_jobs=5,
        )
        world.observe()
        tokens = dict(
            world.select(f"SELECT token, id FROM jobs WHERE token IS NOT NULL AND {condition}")
        )
        for lease in world.leases:
            job = run = world.jobs.get(tokens.get(lease["lease_token"]))
            while run is not None and run.number not in world.slots.holders():
                run = world.jobs.get(run.parent)
            if run is not None:
                world.leases.remove(lease)
                return lease, job, run
        return None

    async def overrun(self):
        """Let an attempt of a limited run time out. It must stay active until its worker reports,
        in any way.
        """
        world = self.world
        found = await self._lease_in_limited_run(
            f"timeout_at > {world.clock.wall_ms()} AND level > 1"
        )
        if found is None:
            return
        lease, job, _ = found
        await world.call("RenewLeases", leases=[lease])
        await world.advance(3_100)
        attempt = f"SELECT outcome FROM attempts WHERE job_id = {job.number} AND token = '{lease['lease_token']}'"
        assert (AttemptOutcome.TIMED_OUT,) not in world.select(attempt), (
            "a timeout did not wait for its handler"
        )
        is_overdue = world.select(
            f"SELECT 1 FROM jobs WHERE token = '{lease['lease_token']}' AND traits & {TIMED_OUT} <> 0"
        )
        if is_overdue and self.specs.flip(0.7):
            outcome = self.specs.pick("COMPLETE", "FAIL", "RELEASE")
            await world.call(
                "SettleJobs", settlements=[lease | {"outcome": f"SETTLE_OUTCOME_{outcome}"}]
            )
            assert world.select(attempt) in ([], [(AttemptOutcome.TIMED_OUT,)]), (
                "a late report was accepted"
            )
            world.history.append(("overrun", {}, ""))

    async def fail_through_call(self):
        """Fail a step of a limited run through a graph or a job that it called, and retry it behind
        another run.
        """
        world, specs = self.world, self.specs
        if (found := await self._lease_in_limited_run()) is None:
            return
        lease, job, run = found
        child = specs.pick(specs.graph(()), specs.graph(()), specs.tree(1)) | {"key": "call"}
        merged = await world.call("AddFlowMerge", lease=lease, call=True, children=[child])
        if merged is None:
            return
        await world.call("CancelJob", job_id=merged.children[0].job_id, cascade=True, force=True)
        failure = {
            "name": "call",
            "kind": "CHECKPOINT_KIND_CALL",
            "status": 4,
            "error": {"message": "cancelled"},
        }
        await world.call("SaveSteps", steps=[lease | failure])
        ending = {
            "outcome": "SETTLE_OUTCOME_FAIL",
            "non_retryable": True,
            "discarded_failures": ["call"],
        }
        await world.call("SettleJobs", settlements=[lease | ending])
        await world.call("CancelJob", job_id=run.id, force=True)
        for name in TEMPLATES:
            await world.call("RunFlowTemplate", template=name)
        if specs.flip(0.5):
            await self.retry("RetryFlow", {"flow_id": job.flow_id})
        else:
            await self.retry("RetryJob", {"job_id": job.id})
