"""The schedule API of the SDK and admin client, including a broker restart."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from anvilmq import Anvil, Job, OwnedByCrd, ScheduleInvalid
from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import read_settings
from anvilmq.admin import Admin
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import system_service_pb2, types_pb2
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule

TIMEOUT_S = 30
OWNER = types_pb2.Owner(
    kind="JobScheduler", namespace="shop", name="report", uid="u-1", generation=2, spec_hash="h"
)


@asynccontextmanager
async def open_admin(broker: BrokerProcess) -> AsyncIterator[Admin]:
    channel = Channel(read_settings(url=broker.url))
    try:
        yield Admin(channel, timeout_s=TIMEOUT_S)
    finally:
        await channel.close()


@rule("6.2")
@rule("6.7")
async def test_each_tick_is_delivered_once_with_its_schedule_name(broker: BrokerProcess) -> None:
    app = Anvil(broker.url)
    seen: list[tuple[str | None, datetime | None, int]] = []
    enough = asyncio.Event()

    @app.job(queue="ticks")
    async def tick(job: Job, args: int) -> None:
        seen.append((job.scheduler, job.tick_at, args))
        if len(seen) >= 4:
            enough.set()

    async with app, app.worker(queues=["ticks"], concurrency=2):
        created = await app.schedule("often", tick.spec(7), every="200ms")
        assert created.outcome == "created"
        assert (await app.schedule("often", tick.spec(7), every="200ms")).outcome == "unchanged"
        async with asyncio.timeout(TIMEOUT_S):
            await enough.wait()
        assert await app.unschedule("often")
        assert not await app.unschedule("often")
    instants = [at for _, at, _ in seen]
    assert {(name, args) for name, _, args in seen} == {("often", 7)}
    assert len(set(instants)) == len(instants)
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    assert all(
        at is not None and (at - epoch) % timedelta(milliseconds=200) == timedelta()
        for at in instants
    )


@rule("6.1")
@rule("6.8")
async def test_invalid_expression_is_rejected_and_valid_one_is_previewed(
    broker: BrokerProcess,
) -> None:
    async with Anvil(broker.url) as app:
        with pytest.raises(ScheduleInvalid, match="22-23,0-2") as caught:
            await app.schedule("wrong", app.ref("q", "n").spec(None), cron="0 22-2 * * *")
        assert list(caught.value.fields) == ["scheduler.spec.schedule.cron"]
        assert await app.schedules(prefix="wrong") == []
        preview = await app.preview(
            cron="30 2 * * *",
            time_zone="Europe/Berlin",
            after=datetime(2027, 3, 27, 12, tzinfo=UTC),
            count=2,
        )
        assert [tick.isoformat() for tick in preview.ticks] == [
            "2027-03-28T03:00:00+02:00",
            "2027-03-29T02:30:00+02:00",
        ]
        assert preview.warnings


@rule("6.7")
async def test_trigger_is_idempotent_and_works_while_suspended(broker: BrokerProcess) -> None:
    async with Anvil(broker.url) as app:
        spec = app.ref("manual", "report").spec({"a": 1})
        await app.schedule("yearly", spec, cron="@yearly", suspended=True)
        first = await app.trigger("yearly", run_key="k")
        again = await app.trigger("yearly", run_key="k")
        other = await app.trigger("yearly")
        assert (first.existing, again.existing, again.id == first.id) == (False, True, True)
        assert other.id != first.id
        [stored] = await app.schedules(prefix="yearly")
        assert (stored.suspended, stored.next_tick_at, stored.run_count, stored.last_job_id) == (
            True,
            None,
            0,
            other.id,
        )


@rule("6.7")
async def test_owned_schedule_is_read_only_until_released(broker: BrokerProcess) -> None:
    schedule = pb.Schedule(cron="0 2 * * *", time_zone="Europe/Berlin")
    job = types_pb2.JobSpec(queue="owned", name="report")
    owned = pb.Scheduler(
        name="report", spec=pb.SchedulerSpec(schedule=schedule, job=job), owner=OWNER
    )
    async with open_admin(broker) as admin, Anvil(broker.url) as app:
        await admin.upsert_scheduler(pb.UpsertSchedulerRequest(scheduler=owned))
        with pytest.raises(OwnedByCrd, match="kubectl -n shop edit jobscheduler report"):
            await app.schedule("report", app.ref("owned", "report").spec(None), cron="@daily")
        with pytest.raises(OwnedByCrd, match="kubectl -n shop delete jobscheduler report"):
            await app.unschedule("report")
        with pytest.raises(OwnedByCrd, match="kubectl -n shop patch jobscheduler report"):
            await admin.set_scheduler_suspended(
                pb.SetSchedulerSuspendedRequest(name="report", suspended=True)
            )
        assert (await app.trigger("report")).id
        owned.owner.generation = 1
        stale = await admin.upsert_scheduler(pb.UpsertSchedulerRequest(scheduler=owned))
        assert stale.outcome == types_pb2.UPSERT_OUTCOME_STALE_GENERATION
        listed = await admin.list_definitions(
            system_service_pb2.ListDefinitionsRequest(owner_namespace="shop")
        )
        assert [(definition.name, definition.owner) for definition in listed.definitions] == [
            ("report", OWNER)
        ]
        release = system_service_pb2.ReleaseDefinitionRequest(
            type=system_service_pb2.DEFINITION_TYPE_SCHEDULER, name="report", owner=OWNER
        )
        assert (await admin.release_definition(release)).released
        listed = await admin.list_definitions(system_service_pb2.ListDefinitionsRequest())
        assert not [definition for definition in listed.definitions if definition.name == "report"]
        assert (
            await app.schedule("report", app.ref("owned", "report").spec(None), cron="@daily")
        ).outcome == "updated"


@rule("6.2")
async def test_schedules_and_run_keys_survive_a_broker_crash(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        async with Anvil(broker.url) as app:
            await app.schedule(
                "far", app.ref("q", "n").spec(1), cron="0 0 1 1 *", description="kept"
            )
            run = await app.trigger("far", run_key="once")
            before = await app.schedules()
        broker.kill_all()
        broker.start()
        async with Anvil(broker.url) as app:
            assert await app.schedules() == before
            again = await app.trigger("far", run_key="once")
            assert (again.id, again.existing) == (run.id, True)
