"""Creating, listing, triggering and previewing schedulers."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from anvilmq import Anvil, Job, errors
from anvilmq.schedules import Owner, Scheduler
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2
from tests.support.faulty_transport import DROP_REQUEST, DROP_RESPONSE
from tests.support.rules import rule
from tests.unit.sdk.harness import SdkHarness

AT = datetime(2027, 3, 28, 1, 0, tzinfo=UTC)
AT_MS = 1_806_195_600_000


def album(app: Anvil) -> Any:

    @app.job(queue="images", name="album", max_attempts=2)
    async def album(job: Job, args: int) -> str:
        return str(args)

    return album


@rule("6.1")
async def test_options_map_to_protobuf_fields(harness: SdkHarness) -> None:
    scheduler = await harness.app.schedule(
        "nightly",
        album(harness.app).spec(7, labels={"a": "b"}, delay="1s"),
        cron="0 2 * * *",
        time_zone="Europe/Berlin",
        start=AT,
        end=AT + timedelta(milliseconds=1),
        limit=3,
        jitter="30s",
        concurrency_policy="forbid",
        catch_up="all",
        max_catch_up_runs=5,
        starting_deadline=timedelta(hours=1),
        suspended=False,
        description="Reports",
        dry_run=True,
    )
    assert scheduler.outcome == "created"
    (request,) = harness.transport.requests("UpsertScheduler")
    assert request == pb.UpsertSchedulerRequest(
        scheduler=pb.Scheduler(
            name="nightly",
            spec=pb.SchedulerSpec(
                schedule=pb.Schedule(
                    cron="0 2 * * *",
                    time_zone="Europe/Berlin",
                    start_at_ms=AT_MS,
                    end_at_ms=AT_MS + 1,
                    limit=3,
                    jitter_ms=30_000,
                ),
                job=types_pb2.JobSpec(
                    queue="images",
                    name="album",
                    data=b"7",
                    labels={"a": "b"},
                    delay_ms=1_000,
                    policy=types_pb2.JobPolicy(max_attempts=2),
                ),
                concurrency_policy="CONCURRENCY_POLICY_FORBID",
                catch_up="CATCH_UP_POLICY_ALL",
                max_catch_up_runs=5,
                starting_deadline_ms=3_600_000,
                suspended=False,
                description="Reports",
            ),
        ),
        dry_run=True,
        reject_mistakes=True,
    )


@rule("6.7")
async def test_unset_options_are_not_sent(harness: SdkHarness) -> None:
    scheduler = await harness.app.schedule(
        "often", album(harness.app).spec(1), every="5m", offset="15s", suspended=None
    )
    assert scheduler.every == timedelta(minutes=5)
    spec = harness.transport.calls[0].request.scheduler.spec
    assert spec.schedule == pb.Schedule(every_ms=300_000, offset_ms=15_000)
    assert not spec.HasField("suspended")
    assert not spec.HasField("max_catch_up_runs")
    assert spec.concurrency_policy == spec.catch_up == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "needs either cron"),
        (
            {"cron": "@daily", "every": "5m"},
            "only one of cron and every, got cron='@daily' and every='5m'",
        ),
        ({"every": 5}, "every: a duration"),
        ({"every": "5"}, "every: a duration"),
        ({"cron": "@daily", "jitter": "x"}, "jitter: "),
        ({"cron": "@daily", "start": AT.replace(tzinfo=None)}, "start: must have a time zone"),
        ({"cron": "@daily", "end": "tomorrow"}, "end: must be a datetime"),
        (
            {"cron": "@daily", "concurrency_policy": "deny"},
            "concurrency_policy: must be one of allow, forbid, replace",
        ),
        ({"cron": "@daily", "catch_up": "some"}, "catch_up: must be one of latest, none, all"),
        ({"cron": "@daily", "starting_deadline": 3}, "starting_deadline: a duration"),
        (
            {"cron": "@daily", "starting_deadline": "0s"},
            "starting_deadline: must be greater than 0",
        ),
        ({"cron": "@daily", "timezone": "Etc/UTC"}, "unknown schedule option 'timezone'"),
        ({"cron": "@daily", "limit": "3"}, "limit: must be an integer, got '3'"),
        ({"cron": "@daily", "limit": 0}, "limit: must be at least 1, got 0"),
        ({"cron": "@daily", "time_zone": UTC}, "time_zone: must be a string"),
        ({"cron": "@daily", "suspended": "no"}, "suspended: must be True or False, got 'no'"),
    ],
)
async def test_invalid_option_error_names_the_option(
    harness: SdkHarness, options: dict[str, Any], message: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        await harness.app.schedule("s", album(harness.app).spec(1), **options)
    assert harness.transport.calls == []


async def test_upsert_retries_connection_errors(harness: SdkHarness) -> None:
    harness.transport.inject("UpsertScheduler", DROP_REQUEST)
    asking = asyncio.create_task(
        harness.app.schedule("nightly", album(harness.app).spec(1), cron="@daily")
    )
    await harness.advance(3)
    assert (await asking).cron == "@daily"
    assert len(harness.transport.calls) == 2


@rule("6.7")
async def test_owned_scheduler_error_names_the_resource(harness: SdkHarness) -> None:
    job = album(harness.app).spec(1)
    owner = {
        "kind": "JobScheduler",
        "namespace": "shop",
        "name": "nightly",
        "uid": "u",
        "generation": 1,
    }
    scheduler = {
        "name": "nightly",
        "spec": {"schedule": {"cron": "@hourly"}, "job": job.wire},
        "owner": owner,
    }
    await harness.admin.upsert_scheduler(pb.UpsertSchedulerRequest(scheduler=scheduler))
    with pytest.raises(errors.OwnedByCrd, match="kubectl -n shop edit jobscheduler nightly"):
        await harness.app.schedule("nightly", job, cron="@daily")


@rule("6.7")
async def test_list_converts_every_field_across_pages(harness: SdkHarness) -> None:
    stored = pb.Scheduler(
        name="nightly",
        spec=pb.SchedulerSpec(
            schedule=pb.Schedule(
                cron="@daily",
                time_zone="Etc/UTC",
                start_at_ms=AT_MS,
                end_at_ms=AT_MS,
                limit=9,
                jitter_ms=5,
            ),
            job=types_pb2.JobSpec(queue="images", name="album"),
            concurrency_policy="CONCURRENCY_POLICY_REPLACE",
            catch_up="CATCH_UP_POLICY_NONE",
            max_catch_up_runs=100,
            starting_deadline_ms=1_000,
            suspended=True,
            description="d",
        ),
        owner=types_pb2.Owner(kind="JobScheduler", namespace="shop", name="nightly", uid="u"),
        uid="uid",
        next_tick_at_ms=AT_MS,
        last_tick_at_ms=AT_MS,
        last_job_id="j",
        last_state="JOB_STATE_FAILED",
        run_count=1,
        skipped_count=2,
        missed_count=3,
        problem_reason="QUEUE_FULL",
        problem_message="full",
        created_at_ms=AT_MS,
        updated_at_ms=AT_MS,
    )
    bare = pb.Scheduler(
        name="often", spec=pb.SchedulerSpec(schedule=pb.Schedule(every_ms=100, offset_ms=1))
    )
    harness.transport.inject(
        "ListSchedulers",
        pb.ListSchedulersResponse(schedulers=[stored], next_page_token="more"),
        pb.ListSchedulersResponse(schedulers=[bare]),
    )
    first, second = await harness.app.schedules(prefix="n", queue="images")
    assert first == Scheduler(
        name="nightly",
        queue="images",
        job_name="album",
        cron="@daily",
        every=None,
        offset=timedelta(),
        time_zone="Etc/UTC",
        start=AT,
        end=AT,
        limit=9,
        jitter=timedelta(milliseconds=5),
        concurrency_policy="replace",
        catch_up="none",
        max_catch_up_runs=100,
        starting_deadline=timedelta(seconds=1),
        suspended=True,
        description="d",
        owner=Owner("JobScheduler", "shop", "nightly"),
        uid="uid",
        next_tick_at=AT,
        last_tick_at=AT,
        last_job_id="j",
        last_state="failed",
        run_count=1,
        skipped_count=2,
        missed_count=3,
        problem_reason="QUEUE_FULL",
        problem_message="full",
        created_at=AT,
        updated_at=AT,
    )
    assert (second.every, second.offset, second.cron) == (
        timedelta(milliseconds=100),
        timedelta(milliseconds=1),
        "",
    )
    assert (
        second.owner,
        second.last_job_id,
        second.last_state,
        second.next_tick_at,
        second.limit,
    ) == (None,) * 5
    assert [
        (request.name_prefix, request.queue)
        for request in harness.transport.requests("ListSchedulers")
    ] == [("n", "images")] * 2


async def test_unschedule_returns_whether_the_scheduler_existed(harness: SdkHarness) -> None:
    await harness.app.schedule("nightly", album(harness.app).spec(1), cron="@daily")
    assert await harness.app.unschedule("nightly")
    assert not await harness.app.unschedule("nightly")
    assert harness.transport.calls[-2].request == pb.DeleteSchedulerRequest(
        name="nightly", allow_missing=True
    )


async def test_trigger_returns_a_handle_and_honours_the_run_key(harness: SdkHarness) -> None:
    await harness.app.schedule("nightly", album(harness.app).spec(7), cron="@daily")
    first = await harness.app.trigger("nightly", run_key="monday")
    repeated = await harness.app.trigger("nightly", run_key="monday")
    assert repr(repeated) == f"<images/album {first.id} existing>"
    await harness.settle_next(result=b'"7"')
    assert await repeated.result() == "7"


async def test_each_trigger_call_adds_one_job_despite_retries(harness: SdkHarness) -> None:
    await harness.app.schedule("nightly", harness.app.ref("mail", "send").spec(1), cron="@daily")
    harness.transport.inject("TriggerScheduler", DROP_RESPONSE)
    triggering = asyncio.create_task(harness.app.trigger("nightly"))
    await harness.advance(3)
    first, second = await triggering, await harness.app.trigger("nightly")
    assert repr(first) == f"<mail/send {first.id}>"
    assert await harness.ids() == [first.id, second.id]


@rule("6.8")
async def test_preview_uses_the_schedule_time_zone(harness: SdkHarness) -> None:
    preview = await harness.app.preview(
        cron="0 2 * * *", time_zone="Europe/Berlin", after=AT - timedelta(hours=1), count=2
    )
    assert [tick.isoformat() for tick in preview.ticks] == [
        "2027-03-28T03:00:00+02:00",
        "2027-03-29T02:00:00+02:00",
    ]
    assert "02:00" in preview.description
    assert len(preview.warnings) == 1
    preview = await harness.app.preview(every="100ms", after=AT, count=1)
    assert preview.ticks == [AT + timedelta(milliseconds=100)]


async def test_catch_up_rejects_none_and_names_the_policy(harness: SdkHarness) -> None:
    spec = harness.app.ref("mail", "digest").spec(None)
    with pytest.raises(TypeError, match='Use "none" to skip missed runs'):
        await harness.app.schedule("digest", spec, every="1h", catch_up=None)  # type: ignore[arg-type]
    assert (await harness.app.schedule("digest", spec, every="1h")).catch_up == "latest"


async def test_preview_rejects_invalid_options(harness: SdkHarness) -> None:
    with pytest.raises(TypeError, match="unknown schedule option 'cuont'"):
        await harness.app.preview(every="5m", cuont=3)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="count: must be an integer"):
        await harness.app.preview(every="5m", count="3")  # type: ignore[arg-type]


async def test_scheduler_errors_have_specific_classes(harness: SdkHarness) -> None:
    with pytest.raises(errors.ScheduleInvalid):
        await harness.app.preview(cron="0 0 32 2 *")
    with pytest.raises(errors.TimeZoneUnknown):
        await harness.app.preview(cron="@daily", time_zone="Europe/Atlantis")
    with pytest.raises(errors.SchedulerNotFound):
        await harness.app.trigger("missing")


async def test_sync_methods_raise_inside_an_event_loop(harness: SdkHarness) -> None:
    app = harness.app
    calls: dict[str, Any] = {
        "schedule": lambda: app.schedule_sync("s", album(app).spec(1), cron="@daily"),
        "unschedule": lambda: app.unschedule_sync("s"),
        "schedules": app.schedules_sync,
        "trigger": lambda: app.trigger_sync("s"),
        "preview": lambda: app.preview_sync(cron="@daily"),
    }
    for name, call in calls.items():
        with pytest.raises(RuntimeError, match=rf"await {name}\(\)"):
            call()
    assert harness.transport.calls == []


async def test_flow_scheduler_can_be_listed_and_triggered(harness: SdkHarness) -> None:
    template = {"name": "import", "root": {"job": album(harness.app).spec(1).wire}}
    await harness.admin.upsert_flow_template(templates.UpsertFlowTemplateRequest(template=template))
    spec = {"schedule": {"every_ms": 1_000}, "flow": {"template": "import"}}
    await harness.admin.upsert_scheduler(
        pb.UpsertSchedulerRequest(scheduler={"name": "n", "spec": spec})
    )
    await harness.advance(1)
    (scheduler,) = await harness.app.schedules()
    assert (scheduler.template, scheduler.last_job_id, scheduler.queue) == ("import", None, "")
    triggered = await harness.app.trigger("n")
    assert await harness.ids() == [scheduler.last_flow_id, triggered.id]
