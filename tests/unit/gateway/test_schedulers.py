"""SchedulerService requests, responses and validation, and ownership by Kubernetes resources."""

from typing import Any

import pytest

from anvilmq_broker.domain import backoff, ids
from anvilmq_broker.domain.messages.adding import NewJob, PolicyPatch
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.gateway.convert.deliveries import append_deliveries
from anvilmq_broker.gateway.convert.jobs import job_message
from anvilmq_broker.gateway.convert.owners import parse_owner
from anvilmq_broker.gateway.convert.schedulers import scheduler_message
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.limits import KIB, Limits
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import system_service_pb2, types_pb2, worker_service_pb2
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.samples import (
    JOB_ID,
    OWNER,
    OWNER_MESSAGE,
    delivery,
    node,
    record,
    scheduler,
    spec,
    upsert,
)

UPSERT = "SchedulerService/UpsertScheduler"
YEARS_100 = 100 * 365 * 86_400_000
LAST_INSTANT = 253_402_300_799_999


async def sent_command(harness, request: pb.UpsertSchedulerRequest) -> UpsertScheduler:
    await harness.call(UPSERT, request)
    return harness.link.of(UpsertScheduler)[-1]


@rule("6.1")
async def test_scheduler_fields_are_preserved(harness) -> None:
    policy = types_pb2.JobPolicy(
        max_attempts=5, backoff=types_pb2.Backoff(delay_ms=10_000, jitter=0.5)
    )
    request = pb.UpsertSchedulerRequest(
        scheduler=pb.Scheduler(
            name="nightly",
            spec=pb.SchedulerSpec(
                schedule=pb.Schedule(
                    cron=" 0 2 * * MON ",
                    time_zone="Europe/Berlin",
                    start_at_ms=1,
                    end_at_ms=2,
                    limit=3,
                    jitter_ms=4,
                ),
                job=spec(
                    data=b"1",
                    labels={"a": "b"},
                    delay_ms=5,
                    expires_after_ms=6,
                    priority=7,
                    policy=policy,
                ),
                concurrency_policy="CONCURRENCY_POLICY_FORBID",
                catch_up="CATCH_UP_POLICY_ALL",
                max_catch_up_runs=8,
                starting_deadline_ms=9,
                suspended=False,
                description="Reports; see the manual",
            ),
            owner=OWNER_MESSAGE,
        ),
        dry_run=True,
        adopt=True,
    )
    assert await sent_command(harness, request) == UpsertScheduler(
        name="nightly",
        spec=SchedulerSpec(
            cron="0 2 * * MON",
            time_zone="Europe/Berlin",
            start_at_ms=1,
            end_at_ms=2,
            limit=3,
            jitter_ms=4,
            job=NewJob(
                "q",
                "n",
                b"1",
                priority=7,
                delay_ms=5,
                expires_after_ms=6,
                labels={"a": "b"},
                policy=PolicyPatch(
                    max_attempts=5,
                    backoff=backoff.Backoff(backoff.Kind.EXPONENTIAL, 10_000, 300_000, 500),
                ),
            ),
            concurrency_policy=2,
            catch_up=3,
            max_catch_up_runs=8,
            starting_deadline_ms=9,
            suspended=False,
            description="Reports; see the manual",
        ),
        owner=OWNER,
        dry_run=True,
        adopt=True,
    )


@rule("6.7")
async def test_unset_fields_get_defaults(harness) -> None:
    cron = (await sent_command(harness, upsert({"cron": "@daily"}))).spec
    assert (
        cron
        == (
            await sent_command(
                harness, upsert({"cron": "@daily", "time_zone": "Etc/UTC"}, max_catch_up_runs=100)
            )
        ).spec
    )
    assert (cron.time_zone, cron.concurrency_policy, cron.catch_up, cron.max_catch_up_runs) == (
        "Etc/UTC",
        1,
        1,
        100,
    )
    every = (await sent_command(harness, upsert({"every_ms": 100, "offset_ms": 99}))).spec
    assert (every.cron, every.time_zone, every.every_ms, every.offset_ms) == ("", "", 100, 99)


async def test_unknown_policy_uses_default(harness) -> None:
    result = (
        await sent_command(harness, upsert({"cron": "@daily"}, concurrency_policy=99, catch_up=99))
    ).spec
    assert (result.concurrency_policy, result.catch_up) == (1, 1)


async def test_suspended_distinguishes_unset_from_false(harness) -> None:
    assert (await sent_command(harness, upsert({"cron": "@daily"}))).spec.suspended is None
    assert (
        await sent_command(harness, upsert({"cron": "@daily"}, suspended=False))
    ).spec.suspended is False


INVALID, SCHEDULE, ZONE = "INVALID_FIELD", "SCHEDULE_INVALID", "TIME_ZONE_UNKNOWN"
DAILY = {"cron": "@daily"}
TIMINGS: list[tuple[str, str, dict[str, Any], str]] = [
    (SCHEDULE, "", {}, "either cron or every_ms"),
    (SCHEDULE, "cron", {"cron": ""}, "5 fields"),
    (SCHEDULE, "cron", {"cron": "* * * *"}, "minute hour day month weekday"),
    (SCHEDULE, "cron", {"cron": "0 0 0 * * * 2030"}, "year"),
    (SCHEDULE, "cron", {"cron": "0 22-2 * * *"}, "22-23,0-2"),
    (SCHEDULE, "cron", {"cron": "@every 5ms"}, "100"),
    (SCHEDULE, "cron", {"cron": "@reboot"}, "when your application starts"),
    (SCHEDULE, "cron", {"cron": "0 0 15W * *"}, "nearest weekday"),
    (SCHEDULE, "cron", {"cron": "H 2 * * *"}, "jitter"),
    (SCHEDULE, "cron", {"cron": "R R * * *"}, "jitter"),
    (SCHEDULE, "cron", {"cron": "48-48 * * * * *" + " " * 128}, "at most 128"),
    (SCHEDULE, "cron", {"cron": "0 0 32 2 *"}, "31"),
    (SCHEDULE, "cron", {"cron": "TZ=Asia/Tokyo 0 0 * * *"}, "set time_zone"),
    (ZONE, "time_zone", {"cron": "@daily", "time_zone": "Europe/Berln"}, "Europe/Berlin"),
    (ZONE, "time_zone", {"cron": "@daily", "time_zone": "../etc/passwd"}, "IANA"),
    (SCHEDULE, "time_zone", {"every_ms": 1_000, "time_zone": "Etc/UTC"}, "omit time_zone"),
    (SCHEDULE, "every_ms", {"every_ms": 99}, "at least 100"),
    (SCHEDULE, "every_ms", {"every_ms": 0}, "at least 100"),
    (SCHEDULE, "every_ms", {"every_ms": YEARS_100 + 1}, "100 years"),
    (SCHEDULE, "offset_ms", {"every_ms": 100, "offset_ms": 100}, "0 to 99 ms"),
    (SCHEDULE, "offset_ms", {"every_ms": 100, "offset_ms": -1}, "0 to 99 ms"),
    (SCHEDULE, "offset_ms", {"cron": "@daily", "offset_ms": 1}, "omit it"),
    (SCHEDULE, "start_at_ms", {**DAILY, "start_at_ms": -1}, f"between 0 and {LAST_INSTANT}"),
    (
        SCHEDULE,
        "end_at_ms",
        {**DAILY, "end_at_ms": LAST_INSTANT + 1},
        f"between 0 and {LAST_INSTANT}",
    ),
    (SCHEDULE, "end_at_ms", {**DAILY, "start_at_ms": 5, "end_at_ms": 4}, "start_at_ms"),
    (SCHEDULE, "limit", {**DAILY, "limit": -1}, "between 0 and "),
    (SCHEDULE, "jitter_ms", {**DAILY, "jitter_ms": -1}, "between 0 and "),
    (SCHEDULE, "jitter_ms", {**DAILY, "jitter_ms": YEARS_100 + 1}, "between 0 and "),
]


@rule("6.1")
@pytest.mark.parametrize(("reason", "field", "timing", "remedy"), TIMINGS)
async def test_upsert_and_preview_reject_invalid_schedule_with_path_and_remedy(
    harness, reason: str, field: str, timing: dict[str, Any], remedy: str
) -> None:
    below = f".{field}" if field else ""
    error = await harness.rejection(UPSERT, upsert(timing))
    assert (error.code, error.reason, error.field) == (3, reason, f"scheduler.spec.schedule{below}")
    assert remedy in error.message
    preview = pb.PreviewScheduleRequest(schedule=pb.Schedule(**timing))
    error = await harness.rejection("SchedulerService/PreviewSchedule", preview)
    assert (error.code, error.reason, error.field) == (3, reason, f"schedule{below}")
    assert remedy in error.message
    assert harness.link.sent == []


TEMPLATES: list[tuple[str, str, dict[str, Any]]] = [
    (INVALID, "job.idempotency_key", {"idempotency_key": "k"}),
    (INVALID, "job.idempotency_mode", {"idempotency_mode": "IDEMPOTENCY_MODE_RETAIN"}),
    (INVALID, "job.deduplication", {"deduplication": types_pb2.Deduplication(id="d")}),
    (INVALID, "job.run_at_ms", {"run_at_ms": START_MS}),
    (INVALID, "job.expires_at_ms", {"expires_at_ms": START_MS}),
    (INVALID, "job.queue", {"queue": "!"}),
    (INVALID, "job.name", {"name": ""}),
    (INVALID, "job.policy.max_attempts", {"policy": types_pb2.JobPolicy(max_attempts=0)}),
    ("PAYLOAD_TOO_LARGE", "job.data", {"data": b"x" * (KIB + 1)}),
]


@rule("6.1")
@pytest.mark.parametrize(("reason", "field", "job"), TEMPLATES)
async def test_invalid_scheduled_job_is_rejected(
    start, reason: str, field: str, job: dict[str, Any]
) -> None:
    harness = await start(limits=Limits(max_payload_bytes=KIB))
    error = await harness.rejection(UPSERT, upsert(DAILY, job=spec(**job)))
    assert (error.code, error.reason, error.field) == (3, reason, f"scheduler.spec.{field}")
    assert ": " in error.message
    assert harness.link.sent == []


async def test_order_key_in_scheduled_job_is_rejected(harness) -> None:
    error = await harness.rejection(UPSERT, upsert(DAILY, job=spec(group_id="g", order_key=1)))
    assert error.message.startswith("scheduler.spec.job.order_key: is not allowed")


SPECS: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
    ("max_catch_up_runs", {"max_catch_up_runs": 1}, {"max_catch_up_runs": 0}),
    ("max_catch_up_runs", {"max_catch_up_runs": 1_000}, {"max_catch_up_runs": 1_001}),
    (
        "starting_deadline_ms",
        {"starting_deadline_ms": YEARS_100},
        {"starting_deadline_ms": YEARS_100 + 1},
    ),
    ("starting_deadline_ms", {"starting_deadline_ms": 1}, {"starting_deadline_ms": -1}),
    ("description", {"description": "ä" * 512}, {"description": "ä" * 512 + "x"}),
    ("description", {"description": "two\nlines"}, {"description": "\0"}),
    ("job", {}, {"job": None}),
]


@rule("7")
@pytest.mark.parametrize(("field", "good", "bad"), SPECS)
async def test_scheduler_field_limits(
    harness, field: str, good: dict[str, Any], bad: dict[str, Any]
) -> None:
    await harness.admin.call(UPSERT, upsert(DAILY, **good))
    error = await harness.rejection(UPSERT, upsert(DAILY, **bad))
    assert (error.reason, error.field) == (INVALID, f"scheduler.spec.{field}")
    assert harness.link.sent == []


@pytest.mark.parametrize(
    ("field", "request_"),
    [
        ("scheduler", pb.UpsertSchedulerRequest()),
        (
            "scheduler.name",
            pb.UpsertSchedulerRequest(scheduler=pb.Scheduler(spec=pb.SchedulerSpec())),
        ),
        ("scheduler.spec", pb.UpsertSchedulerRequest(scheduler=pb.Scheduler(name="s"))),
    ],
)
async def test_name_and_spec_are_required(
    harness, field: str, request_: pb.UpsertSchedulerRequest
) -> None:
    error = await harness.rejection(UPSERT, request_)
    assert (error.reason, error.field) == (INVALID, field)


async def test_missing_schedule_error_suggests_fields(harness) -> None:
    request = upsert(DAILY)
    request.scheduler.spec.ClearField("schedule")
    error = await harness.rejection(UPSERT, request)
    assert (error.reason, error.field) == (SCHEDULE, "scheduler.spec.schedule")
    assert "cron or every_ms" in error.message


@rule("5.9")
async def test_flow_scheduler_reports_flow_ids(harness) -> None:
    await harness.call(
        "UpsertFlowTemplate",
        template={"name": "import", "root": node(), "parameters": [{"name": "a"}]},
    )
    target = pb.FlowTarget(template="import", parameters_json='{"a":"1"}')
    await harness.call(UPSERT, upsert({"every_ms": 1_000}, flow=target))
    await harness.engine.advance(1_000)

    stored = (await harness.call("GetScheduler", name="nightly")).scheduler
    assert stored.spec.flow == target
    assert (stored.last_job_id, stored.last_flow_id) == ("", ids.encode(START_MS + 1_000, 1))
    run = await harness.call("TriggerScheduler", name="nightly")
    assert (run.job_id, run.flow_id) == ("", ids.encode(START_MS + 1_000, 2))


@pytest.mark.parametrize("text", ["[]", "{", "1", "{} {}"])
async def test_parameters_must_be_json_object(harness, text: str) -> None:
    error = await harness.rejection(
        UPSERT, upsert(DAILY, flow=pb.FlowTarget(template="t", parameters_json=text))
    )
    assert (error.reason, error.field) == (
        "PARAMETER_INVALID",
        "scheduler.spec.flow.parameters_json",
    )


@pytest.mark.parametrize(
    ("field", "wrong"),
    [
        ("kind", ""),
        ("kind", "a b"),
        ("namespace", ""),
        ("namespace", "a; rm"),
        ("name", ""),
        ("name", "-n"),
        ("uid", ""),
        ("uid", "u" * 129),
        ("generation", -1),
        ("spec_hash", "h" * 129),
        ("manager", "m" * 254),
    ],
)
async def test_invalid_owner_field_is_rejected(harness, field: str, wrong: Any) -> None:
    request = upsert(DAILY)
    request.scheduler.owner.CopyFrom(OWNER_MESSAGE)
    setattr(request.scheduler.owner, field, wrong)
    error = await harness.rejection(UPSERT, request)
    assert (error.reason, error.field) == (INVALID, f"scheduler.owner.{field}")


def test_scheduler_message_includes_all_stored_fields() -> None:
    stored = scheduler(
        spec=SchedulerSpec(
            cron="@daily",
            time_zone="Europe/Berlin",
            limit=9,
            job=NewJob(
                "q",
                "n",
                b"{}",
                labels={"a": "b"},
                policy=PolicyPatch(max_attempts=1, backoff=backoff.DEFAULT),
            ),
            concurrency_policy=3,
            suspended=True,
        ),
        owner=OWNER,
        last_run=JobRef(1, START_MS),
        last_state=5,
        next_tick_at_ms=11,
        last_tick_at_ms=10,
        run_count=1,
        skipped_count=2,
        missed_count=3,
        problem_reason="QUEUE_FULL",
        problem_message="full",
    )
    assert scheduler_message(stored) == pb.Scheduler(
        health=types_pb2.RunHealth(active_runs=0),
        name="nightly",
        spec=pb.SchedulerSpec(
            schedule=pb.Schedule(cron="@daily", time_zone="Europe/Berlin", limit=9),
            job=types_pb2.JobSpec(
                queue="q",
                name="n",
                data=b"{}",
                content_type="application/json",
                labels={"a": "b"},
                policy=types_pb2.JobPolicy(
                    max_attempts=1,
                    backoff=types_pb2.Backoff(
                        kind="BACKOFF_KIND_EXPONENTIAL",
                        delay_ms=1_000,
                        max_delay_ms=300_000,
                        jitter=0.25,
                    ),
                ),
            ),
            concurrency_policy="CONCURRENCY_POLICY_REPLACE",
            catch_up="CATCH_UP_POLICY_LATEST",
            max_catch_up_runs=100,
            suspended=True,
        ),
        owner=OWNER_MESSAGE,
        uid="uid-1",
        content_hash="hash",
        next_tick_at_ms=11,
        last_tick_at_ms=10,
        last_job_id=JOB_ID,
        last_state="JOB_STATE_COMPLETED",
        run_count=1,
        skipped_count=2,
        missed_count=3,
        problem_reason="QUEUE_FULL",
        problem_message="full",
        created_at_ms=START_MS,
        updated_at_ms=START_MS + 1,
    )


@rule("6.7")
async def test_upserting_returned_scheduler_changes_nothing(harness) -> None:
    job = spec(headers={"h": "v"}, delay_ms=1, policy=types_pb2.JobPolicy(max_stalled=0))
    created = await harness.call(
        UPSERT,
        upsert({"every_ms": 60_000, "offset_ms": 5, "jitter_ms": 3}, job=job, suspended=False),
    )
    assert (
        await harness.call(UPSERT, scheduler=created.scheduler)
    ).outcome == types_pb2.UPSERT_OUTCOME_UNCHANGED


async def test_upsert_reports_outcome_and_keeps_uid(harness) -> None:
    uids = set()
    for cron, generation, outcome in (
        ("@daily", 2, "CREATED"),
        ("@hourly", 3, "UPDATED"),
        ("@hourly", 3, "UNCHANGED"),
        ("@daily", 2, "STALE_GENERATION"),
    ):
        request = upsert({"cron": cron}, owner=OWNER_MESSAGE)
        request.scheduler.owner.generation = generation
        response = await harness.call(UPSERT, request)
        assert response.outcome == types_pb2.UpsertOutcome.Value(f"UPSERT_OUTCOME_{outcome}")
        uids.add(response.scheduler.uid)
    (uid,) = uids
    assert uid


@rule("6.7")
@pytest.mark.parametrize(
    ("verb", "command"),
    [
        ("edit", "kubectl -n shop edit jobscheduler nightly"),
        ("delete", "kubectl -n shop delete jobscheduler nightly"),
        (
            "suspend",
            """kubectl -n shop patch jobscheduler nightly --type merge -p '{"spec":{"suspend":true}}'""",
        ),
        (
            "resume",
            """kubectl -n shop patch jobscheduler nightly --type merge -p '{"spec":{"suspend":false}}'""",
        ),
    ],
)
async def test_changing_owned_scheduler_suggests_kubectl_command(
    harness, verb: str, command: str
) -> None:
    await harness.call(UPSERT, upsert(DAILY, owner=OWNER_MESSAGE, suspended=verb == "resume"))
    if verb == "edit":
        error = await harness.rejection(UPSERT, upsert({"cron": "@hourly"}))
    elif verb == "delete":
        error = await harness.rejection("DeleteScheduler", name="nightly")
    else:
        error = await harness.rejection(
            "SetSchedulerSuspended", name="nightly", suspended=verb == "suspend"
        )
    assert (error.code, error.reason) == (9, "OWNED_BY_CRD")
    assert error.metadata == {"kind": "JobScheduler", "namespace": "shop", "name": "nightly"}
    assert error.message.endswith(command)
    assert "JobScheduler shop/nightly" in error.message


async def test_name_conflict_identifies_current_owner(harness) -> None:
    await harness.call(UPSERT, upsert(DAILY))
    request = upsert(DAILY, owner=OWNER_MESSAGE)
    error = await harness.rejection(UPSERT, request)
    assert (error.code, error.reason, error.metadata) == (
        6,
        "NAME_CONFLICT",
        {"kind": "", "namespace": "", "name": ""},
    )
    assert "adopt" in error.message

    await harness.call(UPSERT, scheduler=request.scheduler, adopt=True)
    request.scheduler.owner.name = request.scheduler.owner.uid = "other"
    error = await harness.rejection(UPSERT, request)
    assert (error.reason, error.metadata) == (
        "NAME_CONFLICT",
        {"kind": "JobScheduler", "namespace": "shop", "name": "nightly"},
    )


async def test_unknown_scheduler_is_not_found(harness) -> None:
    error = await harness.rejection(
        "SchedulerService/GetScheduler", pb.GetSchedulerRequest(name="x")
    )
    assert (error.code, error.reason, error.metadata) == (5, "SCHEDULER_NOT_FOUND", {"name": "x"})


async def test_list_schedulers_filters_and_paginates(harness) -> None:
    for name, queue in (("n_1", "q"), ("n_2", "r"), ("n_3", "q"), ("other", "q")):
        await harness.call(UPSERT, upsert(DAILY, name=name, job=spec(queue=queue)))
    pages = await harness.pages("ListSchedulers", name_prefix="n_", queue="q")
    assert [item.name for page in pages for item in page.schedulers] == ["n_1", "n_3"]
    assert not (await harness.call("ListSchedulers", flow_template="t")).schedulers
    error = await harness.rejection(
        "ListSchedulers", name_prefix="n_", queue="r", page_token=pages[0].next_page_token
    )
    assert error.reason == "PAGE_TOKEN_INVALID"


@rule("6.7")
async def test_owner_can_delete_or_release_scheduler(harness) -> None:
    await harness.call(UPSERT, upsert(DAILY, owner=OWNER_MESSAGE))
    for deleted in (True, False):
        assert (
            await harness.call(
                "DeleteScheduler", name="nightly", owner=OWNER_MESSAGE, allow_missing=True
            )
        ).deleted is deleted

    await harness.call(UPSERT, upsert(DAILY, owner=OWNER_MESSAGE))
    response = await harness.call(
        "ReleaseDefinition", type="DEFINITION_TYPE_SCHEDULER", name="nightly", owner=OWNER_MESSAGE
    )
    assert response.released
    assert not (await harness.call("GetScheduler", name="nightly")).scheduler.HasField("owner")


@pytest.mark.parametrize(
    ("reason", "field", "fields"),
    [
        (INVALID, "type", {"type": 0}),
        (INVALID, "type", {"type": 9}),
        (INVALID, "name", {"name": ""}),
        (INVALID, "owner", {"owner": None}),
    ],
)
async def test_release_requires_type_name_and_owner(
    harness, reason: str, field: str, fields: dict[str, Any]
) -> None:
    values = {"type": 1, "name": "s", "owner": OWNER_MESSAGE, **fields}
    error = await harness.rejection(
        "SystemService/ReleaseDefinition", system_service_pb2.ReleaseDefinitionRequest(**values)
    )
    assert (error.reason, error.metadata["field"]) == (reason, field)
    assert harness.link.sent == []


@rule("6.7")
async def test_list_definitions_filters_and_paginates(harness) -> None:
    await harness.call(UPSERT, upsert({"every_ms": 1_000}, owner=OWNER_MESSAGE))
    await harness.call(UPSERT, upsert(DAILY, name="other", owner=OWNER_MESSAGE))
    await harness.engine.advance(1_000)
    filters = {
        "owner_namespace": "shop",
        "owner_kind": "JobScheduler",
        "owner_manager": "anvilmq/anvilmq",
    }

    first, second = (
        item
        for page in await harness.pages("ListDefinitions", **filters)
        for item in page.definitions
    )

    assert first == system_service_pb2.Definition(
        health=types_pb2.RunHealth(
            active_runs=1, unserved_queue="q", overdue_at_ms=START_MS + 3_601_000
        ),
        type="DEFINITION_TYPE_SCHEDULER",
        name="nightly",
        owner=OWNER_MESSAGE,
        next_tick_at_ms=START_MS + 2_000,
        last_tick_at_ms=START_MS + 1_000,
        last_job_id=ids.encode(START_MS + 1_000, 1),
    )
    assert second.name == "other"
    for field in filters:
        assert not (await harness.call("ListDefinitions", **{field: "unknown"})).definitions


async def test_suspend_and_resume(harness) -> None:
    await harness.call(UPSERT, upsert(DAILY))
    for suspended in (True, False):
        response = await harness.call("SetSchedulerSuspended", name="nightly", suspended=suspended)
        assert response.scheduler.spec.suspended is suspended


async def test_trigger_is_idempotent_by_run_key(harness) -> None:
    await harness.call(UPSERT, upsert(DAILY))
    for existing in (False, True):
        response = await harness.call("TriggerScheduler", name="nightly", run_key="k" * 120)
        assert response == pb.TriggerSchedulerResponse(job_id=JOB_ID, existing=existing)
    for invalid in ("k" * 121, "a\n"):
        assert (
            await harness.rejection("TriggerScheduler", name="nightly", run_key=invalid)
        ).field == "run_key"


def test_job_and_delivery_include_scheduler_and_tick() -> None:
    created = job_message(record(scheduler="nightly", tick_at_ms=5), START_MS, full=False)
    assert (created.scheduler, created.tick_at_ms) == ("nightly", 5)
    replaced = job_message(record(caused_by=JobRef(1, START_MS)), START_MS, full=False)
    assert replaced.caused_by_job_id == JOB_ID
    sent = worker_service_pb2.ClaimJobsResponse()
    append_deliveries(sent.deliveries, [delivery(scheduler="nightly", tick_at_ms=5), delivery()])
    assert [(item.scheduler, item.tick_at_ms) for item in sent.deliveries] == [
        ("nightly", 5),
        ("", 0),
    ]


def test_owner_is_parsed_and_name_length_is_limited() -> None:
    assert parse_owner(OWNER_MESSAGE, "owner") == OWNER
    with pytest.raises(Rejected):
        parse_owner(
            types_pb2.Owner(kind="K", namespace="n", name="x." * 126 + "xx", uid="u"), "owner"
        )


@rule("6.8")
async def test_preview_returns_ticks_description_and_warnings_without_engine(harness) -> None:
    request = pb.PreviewScheduleRequest(
        schedule=pb.Schedule(cron="30 2 * * *", time_zone="Europe/Berlin"),
        after_at_ms=1_806_102_000_000,
        count=2,
    )
    result = await harness.call("SchedulerService/PreviewSchedule", request)
    assert [tick.local for tick in result.ticks] == [
        "2027-03-27T02:30:00+01:00",
        "2027-03-28T03:00:00+02:00",
    ]
    assert [tick.at_ms for tick in result.ticks] == [1_806_111_000_000, 1_806_195_600_000]
    assert "02:30" in result.description
    assert len(result.warnings) == 1
    assert harness.link.sent == []


@rule("6.8")
async def test_preview_defaults_and_limits(harness) -> None:
    request = pb.PreviewScheduleRequest(schedule=pb.Schedule(every_ms=1_000))
    result = await harness.call("SchedulerService/PreviewSchedule", request)
    assert [tick.at_ms for tick in result.ticks] == [START_MS + 1_000 * n for n in range(1, 6)]
    for field, good, wrong in (
        ("count", 100, 101),
        ("count", 1, -1),
        ("after_at_ms", LAST_INSTANT, -1),
    ):
        setattr(request, field, good)
        await harness.call("SchedulerService/PreviewSchedule", request)
        setattr(request, field, wrong)
        assert (await harness.rejection("SchedulerService/PreviewSchedule", request)).field == field
        request.ClearField(field)
