"""Fills a broker with a random mixture of jobs, queues, schedules and runs."""

import json
import math
import random
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

from anvilmq_cli.connections import Connection, open_admin
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support import graphs
from tests.support.sample_shop import Shop, spec

QUEUE: Final = "shipments"
"""Holds most of the jobs, in every state."""
GROUPED_QUEUE: Final = "accounts"
SCHEDULE: Final = "stock-sync"
"""An hourly schedule whose past runs have failed."""

_BATCH: Final = 500
_HOUR_MS: Final = 3_600_000
_CRONS: Final = ["0 3 1 1 *", "15 4 29 2 *", "30 1 24 12 *"]
"""Schedules that rarely fire, so that they add no work during a measurement."""


@dataclass(frozen=True)
class Store:
    """The size of a filled broker, and the IDs and the dashboard's paths that it contains."""

    jobs: int
    seed: int
    tenants: int
    waiting_job: str
    failed_job: str
    large_flow: str
    pages: dict[str, str]


@asynccontextmanager
async def open_shop(url: str) -> AsyncIterator[Shop]:
    async with open_admin(Connection(url=url, timeout_s=120)) as admin:
        yield Shop(admin)


async def fill(url: str, jobs: int, seed: int) -> Store:
    """Add about this many jobs, and one queue and schedule per 200 jobs."""
    print(f"Adding {jobs:,} jobs", file=sys.stderr)
    async with open_shop(url) as shop:
        pages = await shop.populate()
        filler = _Filler(shop, random.Random(seed), jobs)
        failed_job = await filler.add_finished_jobs()
        waiting_job = await filler.add_backlog()
        await filler.add_schedules()
        await filler.add_templates()
    large_flow = pages["large-flow"].rpartition("/")[2]
    return Store(jobs, seed, filler.tenants, waiting_job, failed_job, large_flow, pages)


class _Filler:
    def __init__(self, shop: Shop, generator: random.Random, jobs: int) -> None:
        self._shop = shop
        self._random = generator
        self._jobs = jobs
        self.tenants = max(2, jobs // 200)

    async def add_finished_jobs(self) -> str:
        """Add completed, failed and retrying jobs, and return the ID of a failed one."""
        await self._add([self._job(QUEUE) for _ in self._share(5, 7)])
        await self._settle(QUEUE, outcome=worker_api.SETTLE_OUTCOME_COMPLETE)
        failed_job = await self._add([self._job(QUEUE) for _ in self._share(8, 14)])
        await self._settle(QUEUE, outcome=worker_api.SETTLE_OUTCOME_FAIL, non_retryable=True)
        policy = types.JobPolicy(max_attempts=5)
        await self._add([self._job(QUEUE, policy=policy) for _ in self._share(3, 6)])
        await self._settle(QUEUE, outcome=worker_api.SETTLE_OUTCOME_FAIL, retry_after_ms=_HOUR_MS)
        return failed_job

    async def add_backlog(self) -> str:
        """Add jobs of every kind in a random order, and return the ID of a waiting one."""
        draw = self._random.randrange
        groups = max(1, self._jobs // 30)
        jobs = [self._job(QUEUE) for _ in self._share(15, 25)]
        jobs += [self._job(QUEUE, priority=draw(1, 20)) for _ in self._share(8, 14)]
        jobs += [self._job(QUEUE, delay_ms=draw(2, 200) * _HOUR_MS) for _ in self._share(15, 25)]
        for _ in self._share(10, 16):
            jobs.append(self._job(GROUPED_QUEUE, group_id=f"account-{draw(groups)}"))
        for _ in self._share(10, 16):
            jobs.append(self._job(f"tenant-{draw(self.tenants)}"))
        self._random.shuffle(jobs)
        return await self._add([*jobs, self._job(QUEUE)])

    async def add_schedules(self) -> None:
        for number in range(self.tenants):
            cron = self._random.choice(_CRONS)
            await self._shop.schedule(f"digest-{number}", f"tenant-{number}", cron)
        await self._shop.schedule(SCHEDULE, SCHEDULE, "0 * * * *")
        hour = int(time.time() * 1_000) // _HOUR_MS
        for hours_ago in range(self._jobs // 100, 0, -1):
            request = scheduler_api.TriggerSchedulerRequest(
                name=SCHEDULE, tick_at_ms=(hour - hours_ago) * _HOUR_MS
            )
            await self._shop.admin.trigger_scheduler(request)
        await self._settle(SCHEDULE, outcome=worker_api.SETTLE_OUTCOME_FAIL, non_retryable=True)

    async def add_templates(self) -> None:
        job = {"queue": "pipelines"}
        root = graphs.root(graphs.step("fetch", job=job), graphs.step("load", "fetch", job=job))
        names = [f"pipeline-{number}" for number in range(max(1, self._jobs // 1_000))]
        for name in names:
            await self._shop.store_template(name, root)
        for name in self._random.choices(names, k=self._jobs // 100):
            await self._shop.run_template(name)

    def _share(self, least_percent: int, most_percent: int) -> range:
        percent = self._random.uniform(least_percent, most_percent)
        return range(math.ceil(self._jobs * percent / 100))

    def _job(self, queue: str, **fields: Any) -> types.JobSpec:
        number = self._random.randrange(10**7)
        payload = {
            "parcel": number,
            "recipient": f"customer{number}@example.com",
            "notes": "n" * int(self._random.lognormvariate(5, 1)),
        }
        return spec(
            queue,
            self._random.choice(["pack", "label", "dispatch", "track"]),
            data=json.dumps(payload).encode(),
            labels={"region": f"region-{number % 12}"},
            **fields,
        )

    async def _add(self, jobs: list[types.JobSpec]) -> str:
        for first in range(0, len(jobs), _BATCH):
            request = job_api.AddJobBulkRequest(jobs=jobs[first : first + _BATCH])
            response = await self._shop.admin.add_job_bulk(request)
        return response.job_ids[-1]

    async def _settle(self, queue: str, **outcome: Any) -> None:
        """Give this outcome to every waiting job of a queue."""
        while deliveries := await self._shop.claim(queue, 250):
            settlements = []
            for job in deliveries:
                settlement = worker_api.Settlement(
                    job_id=job.job_id, lease_token=job.lease_token, **outcome
                )
                if settlement.outcome == worker_api.SETTLE_OUTCOME_FAIL:
                    settlement.error.CopyFrom(self._error())
                settlements.append(settlement)
            request = worker_api.SettleJobsRequest(settlements=settlements)
            response = await self._shop.admin.settle_jobs(request)
            assert not response.errors, response.errors

    def _error(self) -> types.JobError:
        return types.JobError(
            type=self._random.choice(["Timeout", "AddressUnknown", "CarrierError"]),
            message=f"parcel {self._random.randrange(10**7)} was not accepted",
            stack='  File "/app/ship.py", line 10, in send\n' * self._random.randrange(5, 40),
        )
