"""Reconciliation of JobScheduler resources."""

import base64

import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_operator.plan.definitions.definition import Stored, times_of
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2
from tests.unit.operator_.builders import make_run
from tests.unit.operator_.harness import MANAGER, OperatorHarness, make_scheduler


async def test_scheduler_in_an_empty_namespace_creates_an_implicit_broker(
    harness: OperatorHarness,
) -> None:
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.conditions("JobScheduler", "nightly") == {
        "Ready": "False/BrokerMissing",
        "Reconciling": "True/Retrying",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }
    assert "POST Broker" not in harness.api.writes()
    await harness.settle(within_s=5)
    actual = harness.api.get("Broker", "default")
    assert actual["metadata"]["labels"] == {"anvilmq.io/implicit": "true"}
    assert "spec" not in actual


async def test_implicit_broker_has_no_mark_by_which_a_deployment_tool_would_prune_it(
    harness: OperatorHarness,
) -> None:
    scheduler = make_scheduler()
    scheduler["metadata"] |= {
        "labels": {
            "app.kubernetes.io/instance": "shop",
            "kustomize.toolkit.fluxcd.io/name": "shop",
        },
        "annotations": {
            "argocd.argoproj.io/tracking-id": "shop:anvilmq.io/JobScheduler:shop/nightly"
        },
    }
    await harness.apply("JobScheduler", scheduler)
    await harness.settle(within_s=5)
    metadata = harness.api.get("Broker", "default")["metadata"]
    assert metadata["labels"] == {"anvilmq.io/implicit": "true"}
    assert not metadata.keys() & {"annotations", "ownerReferences"}


async def test_flow_run_from_git_gives_its_broker_half_a_minute_to_arrive(harness):
    run = make_run()
    run["metadata"]["annotations"] = {"argocd.argoproj.io/tracking-id": "shop"}
    await harness.apply("FlowRun", run)
    harness.clock.advance(29_000)
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()
    harness.clock.advance(1_000)
    await harness.settle(within_s=5)
    assert "POST Broker" in harness.api.writes()


async def test_implicit_broker_is_skipped_if_the_user_creates_one(harness: OperatorHarness) -> None:
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"durability": "Relaxed"}})
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_implicit_broker_is_skipped_if_the_definition_is_deleted(
    harness: OperatorHarness,
) -> None:
    await harness.apply("JobScheduler", make_scheduler())
    await harness.delete("JobScheduler", "nightly")
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_implicit_broker_is_skipped_in_a_terminating_namespace(
    harness: OperatorHarness,
) -> None:
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_concurrent_broker_creation_is_not_an_error(harness: OperatorHarness) -> None:
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.fail(409, method="POST", kind="Broker")
    await harness.settle(within_s=5)
    assert harness.ctx.telemetry.reconcile_errors.labels("Grace")._value.get() == 0


async def test_a_definition_waits_for_the_broker_and_is_sent_when_it_is_ready(
    harness: OperatorHarness,
) -> None:
    await harness.apply("Broker", {"metadata": {"name": "default"}})
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly") == "BrokerNotReady"
    assert "UpsertScheduler" not in harness.link.calls
    await harness.broker_ready()
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
    stored = await harness.scheduler("nightly")
    assert (stored.spec.schedule.cron, stored.spec.schedule.time_zone) == (
        "30 2 * * *",
        "Europe/Berlin",
    )
    assert stored.spec.job.data == b'{"format":"pdf"}'
    assert (stored.owner.manager, stored.owner.kind, stored.owner.generation) == (
        MANAGER,
        "JobScheduler",
        1,
    )


async def test_first_status_write_includes_the_next_schedule_time(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    status = harness.status("JobScheduler", "nightly")
    assert status["nextScheduleTime"].endswith(("T00:30:00Z", "T01:30:00Z"))
    assert len(status["appliedHash"]) == 64
    assert status["observedGeneration"] == 1
    assert [call for call in harness.api.writes() if "JobScheduler" in call] == [
        "PATCH JobScheduler/nightly/status"
    ]


async def test_applied_definition_causes_no_requests(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.forget()
    harness.link.calls.clear()
    await harness.converge("JobScheduler", "nightly")
    assert harness.api.calls == []
    assert harness.link.calls == []


async def test_an_edit_is_sent_with_its_generation(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    await harness.apply("JobScheduler", make_scheduler(schedule="0 3 * * *"))
    stored = await harness.scheduler("nightly")
    assert (stored.spec.schedule.cron, stored.owner.generation) == ("0 3 * * *", 2)
    assert harness.status("JobScheduler", "nightly")["observedGeneration"] == 2


async def test_retry_after_a_failed_status_write_is_idempotent(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    harness.api.fail(500, method="PATCH", kind="JobScheduler", subresource="status")
    await harness.deliver("JobScheduler", "nightly")
    before = await harness.scheduler("nightly")
    harness.ctx.registry.rejected.clear()
    await harness.converge("JobScheduler", "nightly")
    after = await harness.scheduler("nightly")
    assert (before.uid, before.updated_at_ms) == (after.uid, after.updated_at_ms)
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_rejected_schedule_stalls_and_is_not_resent(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(schedule="0 0 32 2 *"))
    assert harness.conditions("JobScheduler", "nightly") == {
        "Ready": "False/InvalidSchedule",
        "Reconciling": "False/Done",
        "Stalled": "True/InvalidSchedule",
        "Suspended": "False/Active",
    }
    (stalled,) = [
        c for c in harness.status("JobScheduler", "nightly")["conditions"] if c["type"] == "Stalled"
    ]
    assert stalled["message"].startswith("spec.schedule: ")
    assert harness.api.events() == ["Invalid"]
    harness.link.calls.clear()
    await harness.converge("JobScheduler", "nightly")
    await harness.resync()
    assert "UpsertScheduler" not in harness.link.calls


async def test_unknown_time_zone_stalls_the_scheduler(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_correcting_the_spec_clears_the_stalled_condition(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.conditions("JobScheduler", "nightly")["Stalled"] == "False/OK"


async def test_recreated_resource_does_not_inherit_a_rejection(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    # Simulate a deletion that occurs while the watch is disconnected.
    harness.api.drop("JobScheduler", "nightly")
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_rejection_is_reported_after_a_failed_status_write(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    harness.api.fail(500, kind="JobScheduler", method="PATCH", subresource="status")
    await harness.deliver("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    await harness.settle(within_s=5)
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_rejection_is_restored_after_the_status_is_cleared(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    harness.api.put("JobScheduler", harness.api.get("JobScheduler", "nightly") | {"status": {}})
    await harness.settle()
    await harness.resync()
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_unowned_definition_conflicts_until_it_is_adopted(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    request = definitions.scheduler_request(
        model.resource("JobScheduler", harness.api.put("JobScheduler", make_scheduler())), MANAGER
    )
    request.scheduler.ClearField("owner")
    await Admin(harness.link._loopback).upsert_scheduler(request)
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "NameConflict"
    body = harness.api.get("JobScheduler", "nightly")
    body["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    assert (await harness.scheduler("nightly")).owner.kind == "JobScheduler"


async def test_outage_affects_only_unapplied_definitions(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.put("JobScheduler", make_scheduler("hourly", schedule="0 * * * *"))
    harness.link.is_down = True
    await harness.converge("JobScheduler", "hourly")
    assert harness.reason("JobScheduler", "hourly") == "BrokerNotReady"
    harness.api.forget()
    harness.link.calls.clear()
    await harness.reconciler.resync.sync_namespace("shop")
    assert harness.link.calls == ["ListDefinitions"]
    assert harness.api.writes() == []
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    harness.link.is_down = False
    await harness.resync()
    assert harness.reason("JobScheduler", "hourly") == "Applied"


async def test_rejected_token_is_reloaded(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    harness.link.token = "another-token"
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly") == "BrokerDenied"
    secret = harness.api.get("Secret", "anvilmq-admin")
    secret["data"]["token"] = base64.b64encode(b"another-token").decode()
    await harness.resync()
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_waiting_scheduler_reports_a_suspended_broker(harness: OperatorHarness) -> None:
    await harness.apply("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.conditions("JobScheduler", "nightly") == {
        "Ready": "False/BrokerSuspended",
        "Reconciling": "True/Retrying",
        "Stalled": "False/OK",
        "Suspended": "True/BrokerSuspended",
    }


async def test_suspended_scheduler_is_applied_and_reports_suspension(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(suspend=True))
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
    assert harness.conditions("JobScheduler", "nightly")["Suspended"] == "True/SpecSuspended"
    assert (await harness.scheduler("nightly")).spec.suspended
    assert "nextScheduleTime" not in harness.status("JobScheduler", "nightly")


async def test_scheduler_past_its_end_time_is_completed(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(endTime="2020-01-01T00:00:00Z"))
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Completed"
    harness.api.forget()
    await harness.converge("JobScheduler", "nightly")
    assert harness.api.writes() == []


async def test_paused_resource_is_skipped_until_the_annotation_is_removed(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    body = make_scheduler()
    body["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    await harness.apply("JobScheduler", body)
    assert harness.conditions("JobScheduler", "nightly") == {"Reconciling": "False/Paused"}
    assert await harness.definitions() == []
    del harness.api.get("JobScheduler", "nightly")["metadata"]["annotations"]
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly")["Reconciling"] == "False/Done"


async def test_deleting_a_paused_resource_removes_its_definition(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    harness.api.get("JobScheduler", "nightly")["metadata"]["annotations"] = {
        "anvilmq.io/reconcile": "paused"
    }
    await harness.converge("JobScheduler", "nightly")
    await harness.remove("JobScheduler", "nightly")
    assert await harness.definitions() == []


async def test_deleted_scheduler_is_removed_from_the_broker(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    await harness.remove("JobScheduler", "nightly")
    assert await harness.definitions() == []


async def test_a_retained_scheduler_stays_in_the_broker_without_an_owner(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(deletionPolicy="Retain"))
    await harness.remove("JobScheduler", "nightly")
    assert not (await harness.scheduler("nightly")).HasField("owner")


async def test_deletion_during_an_outage_is_cleaned_up_by_resync(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    harness.link.is_down = True
    await harness.delete("JobScheduler", "nightly")
    for _ in range(4):
        await harness.settle(within_s=20)
    assert "DeferredToSweep" in harness.api.events()
    harness.link.is_down = False
    await harness.reconciler.resync.sync_namespace("shop")
    assert len(await harness.definitions()) == 1, "orphan cleanup must wait for the first audit"
    await harness.reconciler.resync.audit()
    await harness.reconciler.resync.sync_namespace("shop")
    assert await harness.definitions() == []


async def test_cleanup_includes_earlier_releases_but_skips_live_resources(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    admin = Admin(harness.link._loopback)
    ours = harness.api.put("JobScheduler", make_scheduler("unseen"))
    await admin.upsert_scheduler(
        definitions.scheduler_request(model.resource("JobScheduler", ours), MANAGER)
    )
    theirs = make_scheduler("theirs")
    theirs["metadata"] |= {"namespace": "shop", "uid": "other"}
    await admin.upsert_scheduler(
        definitions.scheduler_request(model.resource("JobScheduler", theirs), "other/anvilmq")
    )
    harness.ctx.registry.is_listed = True
    await harness.reconciler.resync.sync_namespace("shop")
    assert {item.name for item in await harness.definitions()} == {"unseen"}


async def test_resync_restores_a_missing_definition(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    owner = definitions.owner(
        model.resource("JobScheduler", harness.api.get("JobScheduler", "nightly")), MANAGER
    )
    request = scheduler_service_pb2.DeleteSchedulerRequest(name="nightly", owner=owner)
    await Admin(harness.link._loopback).delete_scheduler(request)
    await harness.resync()
    assert [item.name for item in await harness.definitions()] == ["nightly"]


async def test_resync_without_changes_causes_no_writes(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    for number in range(5):
        await harness.apply("JobScheduler", make_scheduler(f"s-{number}"))
    harness.api.forget()
    for _ in range(6):
        await harness.reconciler.resync.sync_namespace("shop")
        await harness.settle(within_s=2)
    await harness.reconciler.resync.audit()
    assert harness.api.writes() == []
    assert [call for call in harness.api.calls if call.kind == "JobScheduler" and call.name] == []


async def test_resync_updates_schedule_times(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    listed = (await harness.definitions())[0]
    listed.last_tick_at_ms, listed.last_job_id = 1_800_000_000_000, "job-7"
    harness.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(
        definitions=[listed]
    )
    harness.api.forget()
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=1)
    status = harness.status("JobScheduler", "nightly")
    assert (status["lastScheduleTime"], status["lastJobId"]) == ("2027-01-15T08:00:00Z", "job-7")
    assert harness.api.writes() == ["PATCH JobScheduler/nightly/status"]
    assert times_of(Stored("", "", 1_800_000_000_000))[0] == "2027-01-15T08:00:00Z"


async def test_scheduler_is_stalled_while_the_broker_reports_a_problem(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    listed = (await harness.definitions())[0]
    listed.problem_reason, listed.problem_message = (
        "TIME_ZONE_UNKNOWN",
        "there is no zone Europe/Berlin",
    )
    harness.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(
        definitions=[listed]
    )
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=1)
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"
    harness.api.forget()
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=1)
    assert harness.api.writes() == []
    del harness.link.responses["ListDefinitions"]
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=1)
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_unsupported_broker_is_reported_without_an_upsert(harness: OperatorHarness) -> None:
    harness.link.responses["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.0.1"
    )
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"
    assert "UpsertScheduler" not in harness.link.calls


async def test_unsupported_field_reports_broker_too_old(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    harness.link.failures["UpsertScheduler"] = [
        errors.FeatureNotBuilt(fields={"scheduler.spec.job.group_id": ""})
    ]
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"


async def test_throttled_status_write_is_retried(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    harness.api.fail(429, method="PATCH", kind="JobScheduler", subresource="status", times=2)
    await harness.deliver("JobScheduler", "nightly")
    assert harness.status("JobScheduler", "nightly") == {}
    for _ in range(2):
        await harness.settle(within_s=10)
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 2


async def test_status_write_to_a_deleted_or_replaced_resource_is_ignored(
    harness: OperatorHarness,
) -> None:
    await harness.broker_ready()
    for code in (404, 410, 409):
        harness.api.put("JobScheduler", make_scheduler(f"gone-{code}"))
        harness.api.fail(code, method="PATCH", kind="JobScheduler", subresource="status")
        await harness.deliver("JobScheduler", f"gone-{code}")
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 0


async def test_unexpected_exception_does_not_propagate_to_kopf(harness: OperatorHarness) -> None:
    await harness.broker_ready()
    harness.api.put(
        "JobScheduler", {"metadata": {"name": "odd"}, "spec": {"flow": {"templateRef": 7}}}
    )
    await harness.deliver("JobScheduler", "odd")
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() >= 2


@pytest.mark.parametrize(
    "spec",
    [
        {"schedule": "@manual"},
        {"schedule": "@manual", "limit": 3},
        {"schedule": "0 0 31 2 *"},
        {"schedule": "@every 5m"},
    ],
)
async def test_manual_and_interval_expressions_are_applied_rather_than_completed(harness, spec):
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler(**spec))
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
