"""Teams that share a broker. A team's name is also its queue and its token."""

import hashlib
import json

from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from anvilmq_common.tokens_file import SCOPES

HOUR_MS = 3_600_000


def authenticator():
    callers = [
        Caller(name, hashlib.sha256(name.encode()).digest(), dict.fromkeys(SCOPES, (pattern,)))
        for name, pattern in {"team-a": "team-a", "team-b": "team-b", "root": "*"}.items()
    ]
    return Tokens({caller.digest: caller for caller in callers})


class Team:
    """A client that has every scope for one queue, and marks its private data with `secret`."""

    def __init__(self, harness, name):
        self.harness = harness
        self.name = name
        self.secret = f"secret-of-{name}"
        self.metadata = {"authorization": f"Bearer {name}"}
        self.owner = {"kind": "JobScheduler", "namespace": "shop", "name": name, "uid": name}
        self.definitions = [f"{name}-{kind}" for kind in ("plain", "flow", "orphan", "owned")]
        self.job_ids = []
        self.leases = []

    async def call(self, method, **fields):
        return await self.harness.call(method, metadata=self.metadata, **fields)

    async def rejection(self, method, **fields):
        return await self.harness.rejection(method, metadata=self.metadata, **fields)

    async def jobs(self):
        return (await self.call("ListJobs", filter={"queue": self.name}, view="JOB_VIEW_FULL")).jobs

    def job(self, **fields):
        data, labels = json.dumps(self.secret).encode(), {"note": self.secret}
        return {"queue": self.name, "name": "shared", "data": data, "labels": labels, **fields}

    def template(self, name, **fields):
        return {"name": name, "description": self.secret, "root": {"job": self.job()}, **fields}

    def scheduler(self, name, every_ms=1_000, **spec):
        return {
            "name": name,
            "spec": {"schedule": {"every_ms": every_ms}, "description": self.secret, **spec},
        }

    async def schedule_flow(self, name, every_ms=1_000):
        """Create a template and a scheduler that runs it, both with this name."""
        await self.call("UpsertFlowTemplate", template=self.template(name))
        await self.call(
            "UpsertScheduler", scheduler=self.scheduler(name, every_ms, flow={"template": name})
        )

    async def populate(self):
        """Create one of everything. Both teams use "shared" for the IDs that clients choose."""
        await self._add_started_jobs()
        jobs = [
            self.job(group_id="shared"),
            *[self.job(delay_ms=HOUR_MS)] * 3,
            self.job(deduplication={"id": "shared"}),
        ]
        await self.call("AddJobBulk", jobs=jobs, producer_id="shared", seq=1)
        child = {"job": self.job(), "key": "shared"}
        await self.call(
            "AddFlow", root={"job": self.job(idempotency_key="shared"), "children": [child]}
        )
        steps = [
            {"name": "shared", "signal": {}},
            {"name": "next", "depends_on": ["shared"], "job": self.job()},
        ]
        await self.call(
            "AddFlow", root={"graph": {"steps": steps, "labels": {"note": self.secret}}}
        )
        await self._add_definitions()
        self.job_ids = [job.job_id for job in await self.jobs()]

    async def _add_started_jobs(self):
        config = {"dead_letter_job": "shared"}
        await self.call("UpdateQueue", queue=self.name, config=config)
        await self.call("AddJobBulk", jobs=[self.job()] * 4)
        for worker_id in ("shared", self.secret):
            claim = {"worker": {"worker_id": worker_id}, "claim_id": "shared", "max_jobs": 2}
            active, finished = [
                {"job_id": delivery.job_id, "lease_token": delivery.lease_token}
                for delivery in (
                    await self.call("ClaimJobs", queues=[self.name], **claim)
                ).deliveries
            ]
            failure = {
                "outcome": "SETTLE_OUTCOME_FAIL",
                "non_retryable": True,
                "error": {"message": self.secret},
            }
            await self.call("SettleJobs", settlements=[finished | failure])
            await self.call("AppendJobLogs", lines=[{"line": self.secret}], **active)
            self.leases.append(active)

    async def _add_definitions(self):
        plain, flow, orphan, owned = self.definitions
        for name in (flow, orphan):
            await self.schedule_flow(name, 1_000 * HOUR_MS)
            await self.call("RunFlowTemplate", template=name, run_key="shared")
        await self.call("DeleteFlowTemplate", name=orphan, force=True)
        for name, owner in ((plain, None), (owned, self.owner | {"spec_hash": self.secret})):
            scheduler = self.scheduler(name, 1_000 * HOUR_MS, job=self.job())
            await self.call("UpsertScheduler", scheduler=scheduler | {"owner": owner})
            await self.call("UpsertFlowTemplate", template=self.template(name, owner=owner))
        await self.call("TriggerScheduler", name=plain, run_key="shared")
