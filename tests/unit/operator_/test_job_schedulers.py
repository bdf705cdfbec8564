"""Reconciliation of JobScheduler resources."""

import base64

import pytest
import yaml

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_operator.plan.definitions.definition import SCHEDULE_FIELDS
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2
from tests.unit.operator_.builders import make_run
from tests.unit.operator_.harness import MANAGER, OperatorHarness, make_scheduler
from tests.unit.repository.tree import ROOT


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
    assert metadata["annotations"] == {"anvilmq.io/created-without-backups": "true"}
    assert "ownerReferences" not in metadata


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


async def test_first_status_write_includes_the_next_schedule_time(scheduled) -> None:
    status = scheduled.status("JobScheduler", "nightly")
    assert status["nextScheduleTime"].endswith(("T00:30:00Z", "T01:30:00Z"))
    assert len(status["appliedHash"]) == 64
    assert status["observedGeneration"] == 1
    assert [call for call in scheduled.api.writes() if "JobScheduler" in call] == [
        "PATCH JobScheduler/nightly/status"
    ]


async def test_applied_definition_causes_no_requests(scheduled) -> None:
    scheduled.api.forget()
    scheduled.link.calls.clear()
    await scheduled.converge("JobScheduler", "nightly")
    assert scheduled.api.calls == []
    assert scheduled.link.calls == []


async def test_an_edit_is_sent_with_its_generation(scheduled) -> None:
    await scheduled.apply("JobScheduler", make_scheduler(schedule="0 3 * * *"))
    stored = await scheduled.scheduler("nightly")
    assert (stored.spec.schedule.cron, stored.owner.generation) == ("0 3 * * *", 2)
    assert scheduled.status("JobScheduler", "nightly")["observedGeneration"] == 2


async def test_retry_after_a_failed_status_write_is_idempotent(ready: OperatorHarness) -> None:
    ready.api.put("JobScheduler", make_scheduler())
    ready.api.fail(500, method="PATCH", kind="JobScheduler", subresource="status")
    await ready.deliver("JobScheduler", "nightly")
    before = await ready.scheduler("nightly")
    ready.ctx.registry.rejected.clear()
    await ready.converge("JobScheduler", "nightly")
    after = await ready.scheduler("nightly")
    assert (before.uid, before.updated_at_ms) == (after.uid, after.updated_at_ms)
    assert ready.reason("JobScheduler", "nightly") == "Applied"


async def test_rejected_schedule_stalls_and_is_not_resent(ready: OperatorHarness) -> None:
    await ready.apply("JobScheduler", make_scheduler(schedule="0 0 32 2 *"))
    assert ready.conditions("JobScheduler", "nightly") == {
        "Ready": "False/InvalidSchedule",
        "Reconciling": "False/Done",
        "Stalled": "True/InvalidSchedule",
        "Suspended": "False/Active",
    }
    (stalled,) = [
        c for c in ready.status("JobScheduler", "nightly")["conditions"] if c["type"] == "Stalled"
    ]
    assert stalled["message"].startswith("spec.schedule: ")
    assert ready.api.events() == ["Invalid"]
    ready.link.calls.clear()
    await ready.converge("JobScheduler", "nightly")
    await ready.resync()
    assert "UpsertScheduler" not in ready.link.calls


async def test_correcting_the_spec_clears_the_stalled_condition(ready: OperatorHarness) -> None:
    await ready.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    assert ready.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"
    await ready.apply("JobScheduler", make_scheduler())
    assert ready.conditions("JobScheduler", "nightly")["Stalled"] == "False/OK"


async def test_recreated_resource_does_not_inherit_a_rejection(ready: OperatorHarness) -> None:
    await ready.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    # Simulate a deletion that occurs while the watch is disconnected.
    ready.api.drop("JobScheduler", "nightly")
    await ready.apply("JobScheduler", make_scheduler())
    assert ready.reason("JobScheduler", "nightly") == "Applied"


async def test_rejection_is_reported_after_a_failed_status_write(scheduled) -> None:
    scheduled.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    scheduled.api.fail(500, kind="JobScheduler", method="PATCH", subresource="status")
    await scheduled.deliver("JobScheduler", "nightly")
    assert scheduled.reason("JobScheduler", "nightly") == "Applied"
    await scheduled.settle(within_s=5)
    assert scheduled.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_rejection_is_restored_after_the_status_is_cleared(ready: OperatorHarness) -> None:
    await ready.apply("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    ready.api.put("JobScheduler", ready.api.get("JobScheduler", "nightly") | {"status": {}})
    await ready.settle()
    await ready.resync()
    assert ready.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_unowned_definition_conflicts_until_it_is_adopted(ready: OperatorHarness) -> None:
    request = definitions.scheduler_request(
        model.resource("JobScheduler", ready.api.put("JobScheduler", make_scheduler())), MANAGER
    )
    request.scheduler.ClearField("owner")
    await Admin(ready.link._loopback).upsert_scheduler(request)
    await ready.converge("JobScheduler", "nightly")
    assert ready.reason("JobScheduler", "nightly", "Stalled") == "NameConflict"
    body = ready.api.get("JobScheduler", "nightly")
    body["metadata"]["annotations"] = {"anvilmq.io/adopt": "true"}
    await ready.converge("JobScheduler", "nightly")
    assert ready.reason("JobScheduler", "nightly") == "Applied"
    assert (await ready.scheduler("nightly")).owner.kind == "JobScheduler"


async def test_outage_affects_only_unapplied_definitions(scheduled) -> None:
    scheduled.api.put("JobScheduler", make_scheduler("hourly", schedule="0 * * * *"))
    scheduled.link.is_down = True
    await scheduled.converge("JobScheduler", "hourly")
    assert scheduled.reason("JobScheduler", "hourly") == "BrokerNotReady"
    scheduled.api.forget()
    scheduled.link.calls.clear()
    await scheduled.reconciler.resync.sync_namespace("shop")
    assert scheduled.link.calls == ["ListDefinitions"]
    assert scheduled.api.writes() == []
    assert scheduled.reason("JobScheduler", "nightly") == "Applied"
    scheduled.link.is_down = False
    await scheduled.resync()
    assert scheduled.reason("JobScheduler", "hourly") == "Applied"


async def test_rejected_token_is_reloaded(ready: OperatorHarness) -> None:
    ready.link.token = "another-token"
    await ready.apply("JobScheduler", make_scheduler())
    assert ready.reason("JobScheduler", "nightly") == "BrokerDenied"
    secret = ready.api.get("Secret", "anvilmq-admin")
    secret["data"]["token"] = base64.b64encode(b"another-token").decode()
    await ready.resync()
    assert ready.reason("JobScheduler", "nightly") == "Applied"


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
    ready: OperatorHarness,
) -> None:
    await ready.apply("JobScheduler", make_scheduler(suspend=True))
    assert ready.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
    assert ready.conditions("JobScheduler", "nightly")["Suspended"] == "True/SpecSuspended"
    assert (await ready.scheduler("nightly")).spec.suspended
    assert "nextScheduleTime" not in ready.status("JobScheduler", "nightly")


async def test_scheduler_past_its_end_time_is_completed(ready: OperatorHarness) -> None:
    await ready.apply("JobScheduler", make_scheduler(endTime="2020-01-01T00:00:00Z"))
    assert ready.conditions("JobScheduler", "nightly")["Ready"] == "True/Completed"
    ready.api.forget()
    await ready.converge("JobScheduler", "nightly")
    assert ready.api.writes() == []


async def test_paused_resource_is_skipped_until_the_annotation_is_removed(
    ready: OperatorHarness,
) -> None:
    body = make_scheduler()
    body["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    await ready.apply("JobScheduler", body)
    assert ready.conditions("JobScheduler", "nightly") == {"Reconciling": "False/Paused"}
    assert await ready.definitions() == []
    del ready.api.get("JobScheduler", "nightly")["metadata"]["annotations"]
    await ready.converge("JobScheduler", "nightly")
    assert ready.conditions("JobScheduler", "nightly")["Reconciling"] == "False/Done"


async def test_deleting_a_paused_resource_removes_its_definition(scheduled) -> None:
    scheduled.api.get("JobScheduler", "nightly")["metadata"]["annotations"] = {
        "anvilmq.io/reconcile": "paused"
    }
    await scheduled.converge("JobScheduler", "nightly")
    await scheduled.remove("JobScheduler", "nightly")
    assert await scheduled.definitions() == []


async def test_deleted_scheduler_is_removed_from_the_broker(scheduled) -> None:
    await scheduled.remove("JobScheduler", "nightly")
    assert await scheduled.definitions() == []


async def test_a_retained_scheduler_stays_in_the_broker_without_an_owner(
    ready: OperatorHarness,
) -> None:
    await ready.apply("JobScheduler", make_scheduler(deletionPolicy="Retain"))
    await ready.remove("JobScheduler", "nightly")
    assert not (await ready.scheduler("nightly")).HasField("owner")


async def test_deletion_during_a_reconciliation_is_not_an_error(scheduled, monkeypatch) -> None:
    key = model.Key("JobScheduler", "shop", "nightly")
    read_broker = scheduled.ctx.broker

    async def read_during_deletion(namespace):
        monkeypatch.setattr(scheduled.ctx, "broker", read_broker)
        await scheduled.delete("JobScheduler", "nightly")
        return await read_broker(namespace)

    monkeypatch.setattr(scheduled.ctx, "broker", read_during_deletion)
    await scheduled.work(key)
    assert key not in scheduled.waiting()
    await scheduled.settle()
    assert await scheduled.definitions() == []


async def test_deletion_during_an_outage_is_cleaned_up_by_resync(scheduled) -> None:
    scheduled.link.is_down = True
    await scheduled.delete("JobScheduler", "nightly")
    for _ in range(4):
        await scheduled.settle(within_s=20)
    assert "DeferredToSweep" in scheduled.api.events()
    scheduled.link.is_down = False
    await scheduled.reconciler.resync.sync_namespace("shop")
    assert len(await scheduled.definitions()) == 1, "orphan cleanup must wait for the first audit"
    await scheduled.reconciler.resync.audit()
    await scheduled.reconciler.resync.sync_namespace("shop")
    assert await scheduled.definitions() == []


async def test_cleanup_includes_earlier_releases_but_skips_live_resources(
    ready: OperatorHarness,
) -> None:
    admin = Admin(ready.link._loopback)
    ours = ready.api.put("JobScheduler", make_scheduler("unseen"))
    await admin.upsert_scheduler(
        definitions.scheduler_request(model.resource("JobScheduler", ours), MANAGER)
    )
    theirs = make_scheduler("theirs")
    theirs["metadata"] |= {"namespace": "shop", "uid": "other"}
    await admin.upsert_scheduler(
        definitions.scheduler_request(model.resource("JobScheduler", theirs), "other/anvilmq")
    )
    ready.ctx.registry.is_listed = True
    await ready.reconciler.resync.sync_namespace("shop")
    assert {item.name for item in await ready.definitions()} == {"unseen"}


async def test_resync_restores_a_missing_definition(scheduled) -> None:
    owner = definitions.owner(
        model.resource("JobScheduler", scheduled.api.get("JobScheduler", "nightly")), MANAGER
    )
    request = scheduler_service_pb2.DeleteSchedulerRequest(name="nightly", owner=owner)
    await Admin(scheduled.link._loopback).delete_scheduler(request)
    await scheduled.resync()
    assert [item.name for item in await scheduled.definitions()] == ["nightly"]


async def test_resync_without_changes_causes_no_writes(ready: OperatorHarness) -> None:
    for number in range(5):
        await ready.apply("JobScheduler", make_scheduler(f"s-{number}"))
    ready.api.forget()
    for _ in range(6):
        await ready.reconciler.resync.sync_namespace("shop")
        await ready.settle(within_s=2)
    await ready.reconciler.resync.audit()
    assert ready.api.writes() == []
    assert [call for call in ready.api.calls if call.kind == "JobScheduler" and call.name] == []


async def test_resync_updates_schedule_times(scheduled) -> None:
    listed = (await scheduled.definitions())[0]
    listed.last_tick_at_ms, listed.last_job_id = 1_800_000_000_000, "job-7"
    scheduled.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(
        definitions=[listed]
    )
    scheduled.api.forget()
    await scheduled.reconciler.resync.sync_namespace("shop")
    await scheduled.settle(within_s=1)
    status = scheduled.status("JobScheduler", "nightly")
    assert (status["lastScheduleTime"], status["lastJobId"]) == ("2027-01-15T08:00:00Z", "job-7")
    assert scheduled.api.writes() == ["PATCH JobScheduler/nightly/status"]


def test_every_field_that_a_run_changes_is_declared_in_the_crd():
    crd = yaml.load((ROOT / "crds" / "jobschedulers.yaml").read_text(), yaml.CSafeLoader)
    status = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]
    assert set(SCHEDULE_FIELDS) - set(status["properties"]) == set()


async def test_scheduler_is_stalled_while_the_broker_reports_a_problem(scheduled) -> None:
    listed = (await scheduled.definitions())[0]
    listed.problem_reason, listed.problem_message = (
        "TIME_ZONE_UNKNOWN",
        "there is no zone Europe/Berlin",
    )
    scheduled.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(
        definitions=[listed]
    )
    await scheduled.reconciler.resync.sync_namespace("shop")
    await scheduled.settle(within_s=1)
    assert scheduled.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"
    scheduled.api.forget()
    await scheduled.reconciler.resync.sync_namespace("shop")
    await scheduled.settle(within_s=1)
    assert scheduled.api.writes() == []
    del scheduled.link.responses["ListDefinitions"]
    await scheduled.reconciler.resync.sync_namespace("shop")
    await scheduled.settle(within_s=1)
    assert scheduled.reason("JobScheduler", "nightly") == "Applied"


async def test_unsupported_broker_is_reported_without_an_upsert(harness: OperatorHarness) -> None:
    harness.link.responses["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.0.1"
    )
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"
    assert "UpsertScheduler" not in harness.link.calls


async def test_unsupported_field_reports_broker_too_old(ready: OperatorHarness) -> None:
    ready.link.failures["UpsertScheduler"] = [
        errors.FeatureNotBuilt(fields={"scheduler.spec.job.group_id": ""})
    ]
    await ready.apply("JobScheduler", make_scheduler())
    assert ready.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"


async def test_throttled_status_write_is_retried(ready: OperatorHarness) -> None:
    ready.api.put("JobScheduler", make_scheduler())
    ready.api.fail(429, method="PATCH", kind="JobScheduler", subresource="status", times=2)
    await ready.deliver("JobScheduler", "nightly")
    assert ready.status("JobScheduler", "nightly") == {}
    for _ in range(2):
        await ready.settle(within_s=10)
    assert ready.reason("JobScheduler", "nightly") == "Applied"
    assert ready.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 2


async def test_status_write_to_a_deleted_or_replaced_resource_is_ignored(
    ready: OperatorHarness,
) -> None:
    for code in (404, 410, 409):
        ready.api.put("JobScheduler", make_scheduler(f"gone-{code}"))
        ready.api.fail(code, method="PATCH", kind="JobScheduler", subresource="status")
        await ready.deliver("JobScheduler", f"gone-{code}")
    assert ready.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 0


async def test_unexpected_exception_does_not_propagate_to_kopf(ready: OperatorHarness) -> None:
    ready.api.put(
        "JobScheduler", {"metadata": {"name": "odd"}, "spec": {"flow": {"templateRef": 7}}}
    )
    await ready.deliver("JobScheduler", "odd")
    assert ready.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() >= 2


@pytest.mark.parametrize(
    "spec",
    [
        {"schedule": "@manual"},
        {"schedule": "@manual", "limit": 3},
        {"schedule": "0 0 31 2 *"},
        {"schedule": "@every 5m"},
    ],
)
async def test_manual_and_interval_expressions_are_applied_rather_than_completed(ready, spec):
    await ready.apply("JobScheduler", make_scheduler(**spec))
    assert ready.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
