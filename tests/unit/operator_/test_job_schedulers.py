"""JobSchedulers: from YAML to the broker and back, against an API server and a broker in this process."""

import base64

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_operator.plan.definition import Stored, times_of
from anvilmq_proto.v1 import scheduler_service_pb2, system_service_pb2
from tests.unit.operator_.harness import MANAGER, Harness, make_scheduler


async def test_a_scheduler_of_an_empty_namespace_gets_a_broker_after_the_grace(harness: Harness) -> None:
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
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


async def test_no_broker_is_made_when_the_users_own_comes_within_the_grace(harness: Harness) -> None:
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"durability": "Relaxed"}})
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_no_broker_is_made_when_the_definition_is_gone_by_then(harness: Harness) -> None:
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    await harness.delete("JobScheduler", "nightly")
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_no_broker_is_made_in_a_namespace_that_ends(harness: Harness) -> None:
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    await harness.settle(within_s=5)
    assert "POST Broker" not in harness.api.writes()


async def test_somebody_else_making_the_broker_at_the_same_time_is_no_trouble(harness: Harness) -> None:
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.fail(409, method="POST", kind="Broker")
    await harness.settle(within_s=5)
    assert harness.ctx.telemetry.reconcile_errors.labels("Grace")._value.get() == 0


async def test_a_definition_waits_for_the_broker_and_is_sent_when_it_is_ready(harness: Harness) -> None:
    harness.api.put("Broker", {"metadata": {"name": "default"}})
    await harness.converge("Broker", "default")
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "BrokerNotReady"
    assert "UpsertScheduler" not in harness.link.calls
    await harness.broker_ready()
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
    stored = await harness.scheduler("nightly")
    assert (stored.spec.schedule.cron, stored.spec.schedule.time_zone) == ("30 2 * * *", "Europe/Berlin")
    assert stored.spec.job.data == b'{"format":"pdf"}'
    assert (stored.owner.manager, stored.owner.kind, stored.owner.generation) == (MANAGER, "JobScheduler", 1)


async def test_the_write_that_reports_applied_carries_the_next_time(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    status = harness.status("JobScheduler", "nightly")
    assert status["nextScheduleTime"].endswith(("T00:30:00Z", "T01:30:00Z"))
    assert len(status["appliedHash"]) == 64
    assert status["observedGeneration"] == 1
    assert [call for call in harness.api.writes() if "JobScheduler" in call] == ["PATCH JobScheduler/nightly/status"]


async def test_nothing_is_sent_or_written_for_a_definition_that_the_broker_holds(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.forget()
    harness.link.calls.clear()
    await harness.converge("JobScheduler", "nightly")
    assert harness.api.calls == []
    assert harness.link.calls == []


async def test_an_edit_is_sent_with_its_generation(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("JobScheduler", make_scheduler(schedule="0 3 * * *"))
    await harness.converge("JobScheduler", "nightly")
    stored = await harness.scheduler("nightly")
    assert (stored.spec.schedule.cron, stored.owner.generation) == ("0 3 * * *", 2)
    assert harness.status("JobScheduler", "nightly")["observedGeneration"] == 2


async def test_a_restart_between_the_call_and_the_status_repeats_the_call_and_changes_nothing(harness: Harness) -> None:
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


async def test_a_schedule_that_the_broker_refuses_is_stalled_and_sent_only_once(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(schedule="0 0 31 2 *"))
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly") == {
        "Ready": "False/InvalidSchedule",
        "Reconciling": "False/Done",
        "Stalled": "True/InvalidSchedule",
        "Suspended": "False/Active",
    }
    (stalled,) = [c for c in harness.status("JobScheduler", "nightly")["conditions"] if c["type"] == "Stalled"]
    assert "schedule.cron" in stalled["message"]
    assert harness.api.events() == ["Invalid"]
    harness.link.calls.clear()
    await harness.converge("JobScheduler", "nightly")
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    assert "UpsertScheduler" not in harness.link.calls


async def test_an_unknown_zone_is_stalled(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_an_edit_helps_what_was_refused(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly")["Stalled"] == "False/OK"


async def test_what_was_refused_of_a_former_object_of_that_name_is_sent(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    await harness.converge("JobScheduler", "nightly")
    # While the watch was away: a new listing does not tell of deletions.
    harness.api.drop("JobScheduler", "nightly")
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_a_refusal_that_could_not_be_written_down_is_told_at_the_next_try(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    harness.api.fail(500, kind="JobScheduler", method="PATCH", subresource="status")
    await harness.deliver("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    await harness.settle(within_s=5)
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_a_refusal_comes_back_into_a_status_that_was_wiped(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(timeZone="Mars/Olympus"))
    await harness.converge("JobScheduler", "nightly")
    harness.api.put("JobScheduler", harness.api.get("JobScheduler", "nightly") | {"status": {}})
    await harness.settle()
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "UnknownTimeZone"


async def test_a_definition_of_somebody_else_is_a_conflict_until_it_is_adopted(harness: Harness) -> None:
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


async def test_an_outage_shows_only_on_what_is_not_applied_yet(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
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
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    assert harness.reason("JobScheduler", "hourly") == "Applied"


async def test_a_refused_token_is_read_again(harness: Harness) -> None:
    await harness.broker_ready()
    harness.link.token = "somebody's"
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly") == "BrokerDenied"
    secret = harness.api.get("Secret", "anvilmq-admin")
    secret["data"]["token"] = base64.b64encode(b"somebody's").decode()
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_a_suspended_broker_is_told_on_what_waits_for_it(harness: Harness) -> None:
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    await harness.converge("Broker", "default")
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly") == {
        "Ready": "False/BrokerSuspended",
        "Reconciling": "True/Retrying",
        "Stalled": "False/OK",
        "Suspended": "True/BrokerSuspended",
    }


async def test_a_suspended_scheduler_is_applied_and_says_that_it_is_suspended(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(suspend=True))
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Applied"
    assert harness.conditions("JobScheduler", "nightly")["Suspended"] == "True/SpecSuspended"
    assert (await harness.scheduler("nightly")).spec.suspended
    assert "nextScheduleTime" not in harness.status("JobScheduler", "nightly")


async def test_a_scheduler_without_a_further_tick_is_completed(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(endTime="2020-01-01T00:00:00Z"))
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly")["Ready"] == "True/Completed"
    harness.api.forget()
    await harness.converge("JobScheduler", "nightly")
    assert harness.api.writes() == []


async def test_a_paused_object_is_left_alone_until_the_annotation_goes(harness: Harness) -> None:
    await harness.broker_ready()
    body = make_scheduler()
    body["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    harness.api.put("JobScheduler", body)
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly") == {"Reconciling": "False/Paused"}
    assert await harness.definitions() == []
    del harness.api.get("JobScheduler", "nightly")["metadata"]["annotations"]
    await harness.converge("JobScheduler", "nightly")
    assert harness.conditions("JobScheduler", "nightly")["Reconciling"] == "False/Done"


async def test_a_paused_object_is_taken_out_of_the_broker_when_it_is_deleted(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.api.get("JobScheduler", "nightly")["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    await harness.converge("JobScheduler", "nightly")
    await harness.delete("JobScheduler", "nightly")
    await harness.settle()
    assert await harness.definitions() == []


async def test_a_deleted_scheduler_leaves_the_broker(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    await harness.delete("JobScheduler", "nightly")
    await harness.settle()
    assert await harness.definitions() == []


async def test_a_retained_scheduler_stays_in_the_broker_without_an_owner(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler(deletionPolicy="Retain"))
    await harness.converge("JobScheduler", "nightly")
    await harness.delete("JobScheduler", "nightly")
    await harness.settle()
    assert not (await harness.scheduler("nightly")).HasField("owner")


async def test_a_deletion_that_the_broker_does_not_hear_of_is_swept_later(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    harness.link.is_down = True
    await harness.delete("JobScheduler", "nightly")
    for _ in range(4):
        await harness.settle(within_s=20)
    assert "DeferredToSweep" in harness.api.events()
    harness.link.is_down = False
    await harness.reconciler.resync.sync_namespace("shop")
    assert len(await harness.definitions()) == 1, "before every kind was listed nothing is an orphan"
    await harness.reconciler.resync.audit()
    await harness.reconciler.resync.sync_namespace("shop")
    assert await harness.definitions() == []


async def test_the_sweep_takes_nothing_of_another_installation_or_of_a_living_resource(harness: Harness) -> None:
    await harness.broker_ready()
    admin = Admin(harness.link._loopback)
    ours = harness.api.put("JobScheduler", make_scheduler("unseen"))
    await admin.upsert_scheduler(definitions.scheduler_request(model.resource("JobScheduler", ours), MANAGER))
    theirs = make_scheduler("theirs")
    theirs["metadata"] |= {"namespace": "shop", "uid": "other"}
    await admin.upsert_scheduler(definitions.scheduler_request(model.resource("JobScheduler", theirs), "other/anvilmq"))
    harness.reconciler.resync.is_listed = True
    await harness.reconciler.resync.sync_namespace("shop")
    assert {item.name for item in await harness.definitions()} == {"unseen", "theirs"}


async def test_what_the_broker_lost_is_sent_again_by_the_round(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    owner = definitions.owner(model.resource("JobScheduler", harness.api.get("JobScheduler", "nightly")), MANAGER)
    request = scheduler_service_pb2.DeleteSchedulerRequest(name="nightly", owner=owner)
    await Admin(harness.link._loopback).delete_scheduler(request)
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle()
    assert [item.name for item in await harness.definitions()] == ["nightly"]


async def test_a_round_writes_nothing_when_all_is_as_it_was(harness: Harness) -> None:
    await harness.broker_ready()
    for number in range(5):
        harness.api.put("JobScheduler", make_scheduler(f"s-{number}"))
        await harness.converge("JobScheduler", f"s-{number}")
    harness.api.forget()
    for _ in range(6):
        await harness.reconciler.resync.sync_namespace("shop")
        await harness.settle(within_s=2)
    await harness.reconciler.resync.audit()
    assert harness.api.writes() == []
    assert [call for call in harness.api.calls if call.kind == "JobScheduler" and call.name] == []


async def test_times_follow_from_the_round(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    listed = (await harness.definitions())[0]
    listed.last_tick_at_ms, listed.last_job_id = 1_800_000_000_000, "job-7"
    harness.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(definitions=[listed])
    harness.api.forget()
    await harness.reconciler.resync.sync_namespace("shop")
    await harness.settle(within_s=1)
    status = harness.status("JobScheduler", "nightly")
    assert (status["lastScheduleTime"], status["lastJobId"]) == ("2027-01-15T08:00:00Z", "job-7")
    assert harness.api.writes() == ["PATCH JobScheduler/nightly/status"]
    assert times_of(Stored("", 0, "", 1_800_000_000_000))[0] == "2027-01-15T08:00:00Z"


async def test_a_problem_that_the_broker_lists_is_stalled_and_ends_with_it(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    listed = (await harness.definitions())[0]
    listed.problem_reason, listed.problem_message = "TIME_ZONE_UNKNOWN", "there is no zone Europe/Berlin"
    harness.link.responses["ListDefinitions"] = system_service_pb2.ListDefinitionsResponse(definitions=[listed])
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


async def test_a_feature_that_the_broker_lacks_is_told_without_a_call(harness: Harness) -> None:
    harness.ctx.registry.features["shop"] = frozenset()
    harness.link.responses["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(version="0.0.1")
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"
    assert "UpsertScheduler" not in harness.link.calls


async def test_a_field_that_the_broker_does_not_have_yet_is_too_old(harness: Harness) -> None:
    await harness.broker_ready()
    harness.link.failures["UpsertScheduler"] = [errors.FeatureNotBuilt(fields={"scheduler.spec.job.group_id": ""})]
    harness.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"


async def test_a_busy_api_server_is_asked_again_and_nothing_gets_out(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", make_scheduler())
    harness.api.fail(429, method="PATCH", kind="JobScheduler", subresource="status", times=2)
    await harness.deliver("JobScheduler", "nightly")
    assert harness.status("JobScheduler", "nightly") == {}
    for _ in range(2):
        await harness.settle(within_s=10)
    assert harness.reason("JobScheduler", "nightly") == "Applied"
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 2


async def test_a_status_of_an_object_that_is_gone_or_another_is_dropped(harness: Harness) -> None:
    await harness.broker_ready()
    for code in (404, 410, 409):
        harness.api.put("JobScheduler", make_scheduler(f"gone-{code}"))
        harness.api.fail(code, method="PATCH", kind="JobScheduler", subresource="status")
        await harness.deliver("JobScheduler", f"gone-{code}")
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() == 0


async def test_a_bug_in_a_reconciliation_does_not_reach_kopf(harness: Harness) -> None:
    await harness.broker_ready()
    harness.api.put("JobScheduler", {"metadata": {"name": "odd"}, "spec": {"flow": {"templateRef": 7}}})
    await harness.deliver("JobScheduler", "odd")
    assert harness.ctx.telemetry.reconcile_errors.labels("JobScheduler")._value.get() >= 2
