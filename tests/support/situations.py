"""Unhealthy situations, and what every tool must report for each.

Each situation has a queue and a scheduler with its name. The tests of the CLI, the dashboard,
resource status and the alerts all read this table.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support.sample_shop import spec

ERROR = "ValueError: no such account"


class Situation(NamedTuple):
    """`doctor` lists the checks that name it, and `run_reason` is the RunsHealthy reason."""

    name: str
    arrange: Callable
    queue_list: str
    doctor: set[str]
    dashboard_queue: str
    dashboard_scheduler: str
    run_reason: str
    alerts: set[str]

    async def create(self, shop):
        """Create the queue and its scheduler, both still healthy."""
        config = {"on_group_failure": "GROUP_FAILURE_POLICY_HALT" if self.name == "halted" else 0}
        await shop.admin.update_queue(queue_api.UpdateQueueRequest(queue=self.name, config=config))
        job = spec(self.name, group_id="g" if self.name == "halted" else "")
        scheduler = {"name": self.name, "spec": {"schedule": {"cron": "@manual"}, "job": job}}
        await shop.admin.upsert_scheduler(scheduler_api.UpsertSchedulerRequest(scheduler=scheduler))


async def run(shop, name):
    return (
        await shop.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name=name))
    ).job_id


async def _succeed(shop, name):
    await run(shop, name)
    await shop.work(name)


async def _fail(shop, name):
    for _ in range(20):
        await run(shop, name)
    await shop.work(name, 20, ERROR)


async def _halt(shop, name):
    await shop.add(name, group_id="g")
    await shop.work(name, 1, ERROR)
    await run(shop, name)


async def _pause(shop, name):
    await shop.admin.pause_queue(queue_api.PauseQueueRequest(queue=name))
    await run(shop, name)


async def _hold(shop, name):
    await shop.admin.rate_limit_for(
        queue_api.RateLimitForRequest(queue=name, duration_ms=3_600_000)
    )
    await run(shop, name)


async def _fill(shop, name):
    await shop.admin.update_queue(
        queue_api.UpdateQueueRequest(queue=name, config={"max_active": 1})
    )
    await shop.add(name)
    await shop.claim(name)
    await run(shop, name)


async def _block(shop, name):
    job_id = await run(shop, name)
    (delivery,) = await shop.claim(name)
    blocked = {"reason": "JobRefused", "message": "exceeded quota"}
    report = worker_api.ReportProgressRequest(
        job_id=job_id, lease_token=delivery.lease_token, blocked=blocked
    )
    await shop.admin.report_progress(report)


async def _hang(shop, name):
    policy = "CONCURRENCY_POLICY_FORBID"
    timed = {
        "schedule": {"every_ms": 1000},
        "job": spec(name),
        "concurrency_policy": policy,
        "overdue_after_ms": 1,
    }
    await shop.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": name, "spec": timed})
    )
    async with asyncio.timeout(30):
        while not await shop.claim(name):  # noqa: ASYNC110 - the broker does not announce a tick
            await asyncio.sleep(0.1)


async def _cancel(shop, name):
    await shop.admin.cancel_job(job_api.CancelJobRequest(job_id=await run(shop, name)))


FAILURE_ALERTS = {"AttemptsFailing", "JobsFailed", "ScheduleFailing"}
SITUATIONS = [
    Situation("healthy", _succeed, "ok", set(), "running", "not_scheduled", "RunSucceeded", set()),
    Situation("failing", _fail, "failing", {"attempts", "failed", "schedules"}, "failing", "failing", "RunFailed", FAILURE_ALERTS),
    Situation("halted", _halt, "group-halted", {"failed", "groups"}, "group_halted", "not_scheduled", "RunBlocked", {"GroupHalted", "JobsFailed"}),
    Situation("unserved", run, "no-workers", {"workers", "schedules"}, "no_worker", "no_worker", "NoWorker", {"NoWorker"}),
    Situation("paused", _pause, "paused", {"pauses"}, "paused", "not_scheduled", "RunBlocked", set()),
    Situation("held", _hold, "rate-limited", set(), "rate_limited", "not_scheduled", "NoResult", set()),
    Situation("full", _fill, "max-active", set(), "max_active", "not_scheduled", "NoResult", set()),
    Situation("blocked", _block, "blocked", {"blocked", "schedules"}, "blocked", "blocked", "RunBlocked", {"JobsBlocked"}),
    Situation("overdue", _hang, "ok", {"schedules"}, "running", "overdue", "Overdue", {"ScheduleOverdue"}),
    Situation("cancelled", _cancel, "ok", {"schedules"}, "idle", "cancelled", "RunCancelled", set()),
]  # fmt: skip
