"""The ticks that an earlier release left unfinished run once after the upgrade."""

import asyncio
import base64
import json
import os
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from anvilmq import Anvil, Job
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql import drivers, volume
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from tests.compatibility import released_brokers
from tests.compatibility.broker import HOUR_MS, RECORDED_AT_MS, encode, frozen_clock, running
from tests.compatibility.released_data import drain
from tests.compatibility.stored_schedules import DAY_MS, JANUARY_MS, OUTAGE_MS
from tests.support import databases, postgres
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import until, wait_until

RELEASE = "1c729800"
"""Version 0.8.0."""
LAST_RELEASE_WITH_BACKLOGS = "a6e2566c"
"""Version 0.9.0, which kept a scheduler's cursor at its first waiting tick."""
LAST_RELEASE_WITH_LINKS = "bb9142bb"
"""Version 0.10.0, which matched manual runs with ticks, and moved ticks after an edit."""


@rule("6.17")
async def test_repair_and_its_waiting_tick_continue_after_the_upgrade(tmp_path):
    start = datetime.now(UTC) - timedelta(hours=1)
    with released_brokers.data_writer(RELEASE, tmp_path) as broker:
        async with Anvil(broker.url) as app:
            waiting = await start_repair(app, start)

    ran = []
    with BrokerProcess(tmp_path) as broker:
        app = Anvil(broker.url)

        @app.job(queue="q", name="load")
        async def load(job: Job, _: None) -> None:
            ran.append(job.tick_at)

        async def has_finished():
            return (await app.schedules())[0].repair.state == "completed"

        async with app, app.worker():
            await until(has_finished)
    assert ran == [waiting[0], waiting[-1], *waiting[1:-1]]


async def start_repair(app, start):
    """Repair three skipped ticks without a worker. Return them and the tick that then waits."""
    job = app.ref("q", "load").spec(None)
    options = {
        "every": "1s",
        "concurrency_policy": "forbid",
        "catch_up": "all",
        "max_catch_up_runs": 1_000,
    }
    await app.schedule("s", job, suspended=True, **options)
    await asyncio.sleep(3)
    # An edit records the ticks of the suspension.
    await app.schedule("s", job, suspended=True, description="edited", **options)
    [skipped] = await app.ticks("s")
    ticks = [skipped.tick_at + timedelta(seconds=index) for index in range(3)]
    await app.repair("s", start, ticks[-1] + timedelta(seconds=1), include=["skipped"])

    async def has_run():
        return (await app.schedules())[0].repair.run_id

    await until(has_run)
    # With a limit of one run, the old broker holds the first regular tick and skips none.
    resumed = await app.schedule("s", job, suspended=False, limit=1, **options)
    regular = resumed.next_tick_at

    async def is_waiting():
        return (await app.ticks("s"))[0].tick_at == regular

    await until(is_waiting)
    return [*ticks, regular]


@pytest.fixture
def store_settings():
    if databases.SELECTED != ["postgres"]:
        yield {}
        return
    with postgres.server().schema() as url:
        yield {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}


def settings_of(release, directory, store_settings):
    paths = [frozen_clock(0)["PYTHONPATH"], released_brokers.extract(release, directory)]
    return store_settings | {"PYTHONPATH": os.pathsep.join(paths)}


# Under Forbid, that version skipped the other missed ticks as soon as the first had started.
@rule("6.5")
@pytest.mark.parametrize(
    ("policy", "expected_ticks", "outcomes"),
    [
        ("ALLOW", OUTAGE_MS, ["COMPLETED", "COMPLETED", "COMPLETED"]),
        ("FORBID", OUTAGE_MS[:1], ["SKIPPED", "SKIPPED", "COMPLETED"]),
    ],
)
def test_catch_up_continues_after_the_upgrade(
    tmp_path, store_settings, policy, expected_ticks, outcomes
):
    old_settings = settings_of(RELEASE, tmp_path, store_settings)
    spec = {
        "schedule": {"cron": "20,30,40 13 21 9 *"},
        "catch_up": "CATCH_UP_POLICY_ALL",
        "concurrency_policy": f"CONCURRENCY_POLICY_{policy}",
        "job": {"queue": "q", "name": "load"},
    }
    with running(tmp_path, RECORDED_AT_MS - HOUR_MS, **old_settings) as client:
        client.call("Scheduler/UpsertScheduler", scheduler={"name": "s", "spec": spec})
    with running(tmp_path, RECORDED_AT_MS, **old_settings) as client:
        assert client.call("System/GetServerInfo")["schema_version"] == 32
        wait_until(client.jobs)

    with running(tmp_path, RECORDED_AT_MS + HOUR_MS, **store_settings) as client:
        assert [int(delivery["tick_at_ms"]) for delivery in drain(client, "q")] == expected_ticks
    with running(tmp_path, RECORDED_AT_MS + 2 * HOUR_MS, **store_settings) as client:
        ticks = client.call("Scheduler/ListTicks", name="s")["ticks"]
        assert [tick["outcome"].removeprefix("TICK_OUTCOME_") for tick in ticks] == outcomes
        assert len(client.jobs()) == len(expected_ticks)


def january(day, hour):
    return JANUARY_MS[0] + (day - 1) * DAY_MS + hour * HOUR_MS


def schedule_billing(client, cron):
    step = {"name": "bill", "job": {"queue": "q", "name": "bill", "data": encode("$(run.date)")}}
    template = {"name": "billing", "root": {"graph": {"steps": [step]}}}
    client.call("FlowTemplate/UpsertFlowTemplate", template=template)
    spec = {"schedule": {"cron": cron}, "flow": {"template": "billing"}}
    client.call("Scheduler/UpsertScheduler", scheduler={"name": "s", "spec": spec})


def fail_next(client):
    [delivery] = wait_until(lambda: client.claim("q"))
    client.settle(delivery, "FAIL", non_retryable=True)
    return delivery


def bill_next(client):
    """Complete the next step, and return the date that it billed."""
    [delivery] = wait_until(lambda: client.claim("q"))
    client.settle(delivery)
    return json.loads(base64.b64decode(delivery["data"]))


@rule("6.19")
@pytest.mark.parametrize("has_second_record", [False, True])
def test_dates_with_linked_runs_or_a_moved_tick_are_billed_once(
    tmp_path, store_settings, has_second_record
):
    old_settings = settings_of(LAST_RELEASE_WITH_LINKS, tmp_path, store_settings)
    billed = []
    with running(tmp_path, january(1, 0), **old_settings) as client:
        schedule_billing(client, "0 2 * * *")
    with running(tmp_path, january(1, 3), **old_settings) as client:
        fail_next(client)
        client.call("FlowTemplate/RunFlowTemplate", template="billing", run_time_ms=january(1, 2))
        billed.append(bill_next(client))
    with running(tmp_path, january(2, 3), **old_settings) as client:
        fail_next(client)
        client.call("FlowTemplate/RunFlowTemplate", template="billing")
        fail_next(client)
    with running(tmp_path, january(3, 3), **old_settings) as client:
        fail_next(client)
        schedule_billing(client, "0 22 * * *")
        history = client.call("Scheduler/ListTicks", name="s", include_moves=True)
        assert int(history["ticks"][0]["moved_at_ms"]) == january(3, 22)
        maybe, same = history["manual_runs"]
        assert int(same["tick_at_ms"]) == january(1, 2)
        assert int(maybe["possible_tick_at_ms"]) == january(2, 2)
    if has_second_record:
        with running(tmp_path, january(3, 23), **old_settings) as client:
            billed.append(bill_next(client))

    with running(tmp_path, january(4, 0), **store_settings) as client:
        repair = {"name": "s", "from_at_ms": january(1, 0)}
        plan = client.call("Scheduler/RepairScheduler", **repair, dry_run=True)
        assert plan["selected_count"] == ("0" if has_second_record else "1")
        client.call("Scheduler/MarkTicksDone", **repair, to_at_ms=january(2, 0))
        client.call("Scheduler/RepairScheduler", **repair, include=["REPAIR_INCLUSION_MANUAL"])
        billed.append(bill_next(client))
    if not has_second_record:
        # A repair polls by the wall clock, which only a restart moves here.
        with running(tmp_path, january(4, 1), **store_settings) as client:
            billed.append(bill_next(client))
    with running(tmp_path, january(4, 23), **store_settings) as client:
        billed.append(bill_next(client))
        client.call("Job/RetryJobs", filter={"queue": "q", "scheduler": "s"})
        assert client.claim("q") == []
    assert sorted(billed) == ["2026-01-01", "2026-01-02", "2026-01-03", "2026-01-04"]


def migrate_to(version, directory, store_settings):
    if url := store_settings.get("ANVILMQ_POSTGRES_URL"):
        dialect = "postgres"
        database = PostgresDatabase(url)
        database.connect()
    else:
        dialect = "sqlite"
        database = SqliteDatabase(drivers.connect(directory / "data" / volume.DATABASE))
    with closing(database):
        assert migrations.migrate(database, migrations.load(dialect)[:version]) == version


# Version 0.11.0 failed on such data, and left it at schema 44.
@pytest.mark.parametrize("schema", [41, 44])
def test_schedule_that_was_moved_on_its_last_day_ends(tmp_path, store_settings, schema):
    def schedule(client, cron):
        timing = {"cron": cron, "end_at_ms": january(1, 12)}
        spec = {"schedule": timing, "job": {"queue": "q", "name": "send"}}
        client.call("Scheduler/UpsertScheduler", scheduler={"name": "s", "spec": spec})

    old_settings = settings_of(LAST_RELEASE_WITH_LINKS, tmp_path, store_settings)
    with running(tmp_path, january(1, 0), **old_settings) as client:
        schedule(client, "0 2 * * *")
    with running(tmp_path, january(1, 2), **old_settings) as client:
        client.settle(wait_until(lambda: client.claim("q"))[0])
        schedule(client, "0 4 * * *")
    migrate_to(schema, tmp_path, store_settings)

    with running(tmp_path, january(1, 5), **store_settings) as client:
        assert (
            client.call("Scheduler/GetScheduler", name="s")["scheduler"]["next_tick_at_ms"] == "0"
        )
        assert [int(job["tick_at_ms"]) for job in client.jobs()] == [january(1, 2)]


@rule("6.5")
def test_backlog_that_reaches_the_end_of_its_schedule_runs(tmp_path, store_settings):
    old_settings = settings_of(LAST_RELEASE_WITH_BACKLOGS, tmp_path, store_settings)
    spec = {
        "schedule": {"cron": "20,30,40 13 21 9 *", "end_at_ms": RECORDED_AT_MS + DAY_MS},
        "catch_up": "CATCH_UP_POLICY_ALL",
        "concurrency_policy": "CONCURRENCY_POLICY_FORBID",
        "job": {"queue": "q", "name": "load"},
    }
    with running(tmp_path, RECORDED_AT_MS - HOUR_MS, **old_settings) as client:
        client.call("Scheduler/UpsertScheduler", scheduler={"name": "s", "spec": spec})
    with running(tmp_path, RECORDED_AT_MS, **old_settings) as client:
        wait_until(client.jobs)

    # The next tick of a backlog starts by the wall clock, which only a restart moves here.
    for hours, tick_ms in enumerate(OUTAGE_MS, 1):
        with running(tmp_path, RECORDED_AT_MS + hours * HOUR_MS, **store_settings) as client:
            [delivery] = wait_until(lambda: client.claim("q"))
            assert int(delivery["tick_at_ms"]) == tick_ms
            client.settle(delivery)
