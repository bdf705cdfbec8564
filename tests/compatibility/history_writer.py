"""Writes random histories with an earlier release, or opens them with it again.

This file runs as a script, with the release first on the import path. Every import below is then
the release's own, including its simulation, which covers flows, groups and durable jobs. That
simulation lasts only minutes, so each history starts with several days of schedules and edits.

The arguments are `write` or `read`, a file for the report, and a JSON object that maps each seed to
a data directory or a PostgreSQL URL.
"""

import asyncio
import json
import random
import sys
from pathlib import Path

from google.protobuf import json_format

from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from tests.simulation.history import Workload
from tests.simulation.world import World
from tests.support.rng import SeededRandom

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
QUEUE = "calendar"
SCHEDULERS = [f"calendar-{number}" for number in range(10)]
ZONES = ("UTC", "Europe/Berlin", "Pacific/Auckland", "America/St_Johns")
JOB_FIELDS = ("queue", "name", "state", "data", "result", "attempt", "custom_id", "group_id")


def open_database(location):
    if "://" in location:
        return PostgresDatabase(location, durability="relaxed", lock_wait_s=30)
    return FileDatabase(Path(location), durability="relaxed")


def create_world(location, seed):
    rng = SeededRandom(seed)
    return World(lambda: SqlStore(open_database(location), rng=rng))


class Calendar:
    """Creates, edits, backfills and repairs schedules, while days and outages pass."""

    def __init__(self, seed, world):
        self.world = world
        self.rng = random.Random(seed)
        self.specs = {}

    def pick(self, *choices):
        return self.rng.choice(choices)

    async def run(self):
        step = {"name": "load", "job": {"queue": QUEUE, "name": "load", "data": b'"$(run.date)"'}}
        template = {"name": QUEUE, "root": {"graph": {"steps": [step]}}}
        await self.world.call("UpsertFlowTemplate", template=template)
        for name in SCHEDULERS:
            await self.create(name)
        actions = [self.wait, self.work, self.edit, self.operate]
        for action in self.rng.choices(actions, [4, 3, 3, 2], k=self.pick(12, 25, 50)):
            await action()
        # An edit leaves its trace in a scheduler only until the next tick.
        for name in SCHEDULERS:
            await self.edit(name)

    def times(self):
        minute, hour = self.pick(0, 10, 40), self.rng.randrange(24)
        daily = {"cron": f"{minute} {hour} * * *"}
        return self.pick(
            *[daily] * 8,
            {"cron": f"{minute} */6 * * *"},
            {"cron": f"{minute} {hour} * * MON-FRI"},
            {"every_ms": self.pick(4, 24) * HOUR_MS},
        )

    def end(self):
        hours = self.pick(None, 12, 18, 24, 72)
        return {"end_at_ms": self.world.clock.wall_ms() + hours * HOUR_MS if hours else 0}

    async def create(self, name):
        target = self.pick({"job": {"queue": QUEUE, "name": name}}, {"flow": {"template": QUEUE}})
        self.specs[name] = target | {
            "schedule": self.times() | self.pick({}, {}, self.end()),
            "catch_up": self.pick("CATCH_UP_POLICY_ALL", "CATCH_UP_POLICY_LATEST"),
            "concurrency_policy": self.pick(
                "CONCURRENCY_POLICY_ALLOW", "CONCURRENCY_POLICY_FORBID"
            ),
        }
        await self.store(name)

    async def edit(self, name=None):
        name = name or self.pick(*SCHEDULERS)
        schedule = self.specs[name]["schedule"]
        others = {key: schedule[key] for key in schedule.keys() - {"cron", "every_ms"}}
        self.specs[name]["schedule"] = self.pick(
            others | self.times(),
            *[others | self.times() | self.end()] * 3,
            schedule | self.end(),
            schedule | {"time_zone": self.pick(*ZONES)},
        )
        await self.store(name)

    async def store(self, name):
        await self.world.call("UpsertScheduler", scheduler={"name": name, "spec": self.specs[name]})

    async def wait(self):
        """Let the next tick fire on time, or let hours pass as in an outage."""
        world = self.world
        schedulers = (await world.call("ListSchedulers")).schedulers
        ticks_ms = [one.next_tick_at_ms for one in schedulers if one.next_tick_at_ms]
        if ticks_ms and self.rng.random() < 0.7:
            world.clock.advance(max(min(ticks_ms) - world.clock.wall_ms(), 0))
        else:
            world.clock.advance(self.pick(1, 9, 50) * HOUR_MS)
        await world.advance(2_000)

    async def work(self):
        claim = {"worker": {"worker_id": QUEUE}, "queues": [QUEUE], "max_jobs": self.pick(2, 20)}
        await self.world.call("ClaimJobs", **claim)
        leases, self.world.leases = self.world.leases, []
        completion = {"outcome": "SETTLE_OUTCOME_COMPLETE"}
        failure = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True}
        for lease in leases:
            ending = self.pick(completion, completion, failure)
            await self.world.call("SettleJobs", settlements=[lease | ending])

    async def operate(self):
        name = self.pick(*SCHEDULERS)
        ticks = (await self.world.call("ListTicks", name=name)).ticks
        tick_ms = self.pick(*ticks).at_ms if ticks else 0
        method, fields = self.pick(
            ("TriggerScheduler", {"name": name}),
            ("TriggerScheduler", {"name": name, "tick_at_ms": tick_ms}),
            ("RunFlowTemplate", {"template": QUEUE, "run_time_ms": tick_ms}),
            ("RepairScheduler", {"name": name, "from_at_ms": 1}),
            ("MarkTicksDone", {"name": name, "from_at_ms": tick_ms, "to_at_ms": tick_ms + 1}),
            ("SetSchedulerSuspended", {"name": name, "suspended": self.pick(False, True)}),
        )
        await self.world.call(method, **fields)


async def read_contents(world):
    """Return the jobs and the definitions, as the API of every release reports them."""
    jobs, page_token = {}, ""
    while True:
        page = await world.call("ListJobs", view="JOB_VIEW_FULL", page_token=page_token)
        for job in page.jobs:
            fields = json_format.MessageToDict(job, preserving_proto_field_name=True)
            jobs[job.job_id] = {name: fields.get(name) for name in JOB_FIELDS}
        if not (page_token := page.next_page_token):
            break
    schedulers = (await world.call("ListSchedulers")).schedulers
    templates = (await world.call("ListFlowTemplates")).templates
    return {
        "jobs": jobs,
        "schedulers": [scheduler.name for scheduler in schedulers],
        "templates": [template.name for template in templates],
    }


async def write(location, seed):
    world = create_world(location, seed)
    await world.start()
    await Calendar(seed, world).run()
    await Workload(seed, world).run()
    await world.engine.settle()
    await world.engine.stop()
    return world.clock.wall_ms()


async def read(location, seed, now_ms):
    world = create_world(location, seed)
    world.clock.set_wall(now_ms)
    await world.start()
    await world.advance(0)
    contents = await read_contents(world)
    await world.engine.stop()
    return contents


async def main(command, report_path, locations):
    report = json.loads(report_path.read_text()) if command == "read" else {}
    for seed, location in locations.items():
        if command == "write":
            report[seed] = {"now_ms": await write(location, int(seed))}
        else:
            report[seed]["contents"] = await read(location, int(seed), report[seed]["now_ms"])
    report_path.write_text(json.dumps(report))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Path(sys.argv[2]), json.loads(sys.argv[3])))
