"""The operator moves the Brokers to a new default image in turns."""

import copy
import json
import random

from anvilmq._transport import versions
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_operator import conditions, model
from anvilmq_operator.plan.notices import notice_bodies, notice_subjects, notices
from anvilmq_operator.render.names import CLAIM
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.replicas import STORAGE
from tests.unit.operator_.upgrades.fleet import BAD, NEW, OLD


async def test_released_brokers_are_upgraded_in_turns_across_restarts(fleet):
    await fleet.create("alpha", "beta", "gamma", "delta")
    for namespace in fleet.namespaces:
        fleet.make_released(namespace)
    before = copy.deepcopy(fleet.workload("gamma")["spec"])

    await fleet.restart(NEW, max_concurrent_upgrades=2)
    await fleet.restart()
    assert fleet.having(NEW) == ["alpha"]
    assert fleet.workload("gamma")["spec"] == before
    reasons = [
        fleet.reason("gamma", name) for name in ("UpToDate", "Ready", "Reconciling", "Stalled")
    ]
    assert reasons == ["AwaitingTurn", "Available", "Done", "OK"]
    assert fleet.status("gamma")["image"] == OLD
    assert "alpha" not in json.dumps(fleet.status("gamma"))

    await fleet.roll_out("alpha")
    assert fleet.having(OLD) == ["gamma"]
    await fleet.roll_out("alpha", readyReplicas=0)
    await fleet.restart()
    await fleet.roll_out("beta")
    assert fleet.having(OLD) == []
    assert (fleet.status("alpha")["upgrade"]["phase"], fleet.reason("beta")) == (
        "Succeeded",
        "Current",
    )


async def test_failed_first_turn_stops_the_upgrade_until_the_image_changes(fleet):
    await fleet.create("beta", "gamma")
    await fleet.restart(BAD)
    await fleet.roll_out("beta")
    await fleet.let_time_run_out("beta")
    assert fleet.having(BAD) == ["beta"]
    assert (fleet.reason("beta"), fleet.reason("gamma")) == ("UpgradeFailed", "UpgradeStopped")
    assert fleet.api.events().count("UpgradeFailed") == 1
    fleet.harness.reconciler.resync._measure()
    metrics = fleet.harness.ctx.telemetry.text().decode()
    assert 'anvilmq_operator_broker_upgrade{broker_namespace="beta",state="failed"} 1.0' in metrics
    assert (
        'anvilmq_operator_broker_upgrade{broker_namespace="gamma",state="waiting"} 1.0' in metrics
    )

    await fleet.restart(NEW)
    assert (fleet.having(NEW), fleet.reason("gamma")) == (["beta"], "AwaitingTurn")
    await fleet.roll_out("beta")
    assert fleet.having(NEW) == ["beta", "gamma"]


async def test_previous_image_replaces_a_crashing_pod_and_restarts_no_other(pair):
    await pair.restart(BAD)
    labels = {"controller-revision-hash": "crashing"}
    pair.api.put("Pod", {"metadata": {"name": "anvilmq-0", "labels": labels}}, "alpha")
    await pair.roll_out("alpha", updateRevision="crashing")

    await pair.restart(OLD)
    await pair.roll_out("alpha", readyReplicas=0)
    assert ("Pod", "alpha", "anvilmq-0") not in pair.api.objects
    assert (pair.having(OLD), pair.workload("beta")["metadata"]["generation"]) == (
        ["alpha", "beta"],
        1,
    )


async def test_undoing_the_first_upgrade_does_not_expose_the_next_broker(pair):
    await pair.restart(BAD)
    await pair.edit("alpha", suspend=True, image=OLD)
    await pair.restart()
    assert (pair.having(BAD), pair.reason("beta")) == ([], "UpgradeStopped")


async def test_broker_whose_volume_was_replaced_does_not_prove_the_image(pair):
    await pair.restart(NEW)
    await pair.roll_out("alpha", readyReplicas=0)
    await pair.let_time_run_out("alpha")
    metadata = {
        "name": CLAIM,
        "creationTimestamp": conditions.rfc3339(pair.harness.clock.wall_ms()),
    }
    spec = {"resources": {"requests": {"storage": "1Gi"}}}
    pair.api.put("PersistentVolumeClaim", {"metadata": metadata, "spec": spec}, "alpha")
    await pair.edit("alpha", image=NEW)
    await pair.roll_out("alpha")
    assert (pair.image("beta"), pair.reason("beta")) == (OLD, "UpgradeStopped")
    assert "its volume was replaced" in pair.condition("alpha")["message"]

    await pair.edit("beta", image=OLD)
    assert pair.reason("alpha") == "Pinned"


async def test_broker_that_was_restored_does_not_prove_the_image(pair):
    await pair.restart(NEW)
    await pair.roll_out("alpha", readyReplicas=0)
    await pair.let_time_run_out("alpha")
    now = conditions.rfc3339(pair.harness.clock.wall_ms())
    pair.status("alpha")["restore"] = {
        "id": "1",
        "backup": "a.db",
        "image": NEW,
        "phase": "Completed",
        "time": now,
    }
    await pair.roll_out("alpha")
    assert pair.reason("beta") == "UpgradeStopped"


async def test_failure_causes_one_notice(fleet):
    await fleet.create("alpha")
    await fleet.restart(BAD)
    await fleet.roll_out("alpha")
    await fleet.let_time_run_out("alpha")
    broker = model.resource("Broker", fleet.api.get("Broker", "default", "alpha"))
    subject = notice_subjects.Subject(broker.key, broker.uid, notice_subjects.read(broker))
    situation = notices.Situation(subject, fleet.harness.clock.wall_ms(), 300_000, 0)

    change = notices.change_of(notices.Topic.UPGRADE, subject, notices.Record(), situation)
    text = notice_bodies.body(notice_bodies.Notice("alpha", [change], {}), Format.TEXT)["text"]
    assert text.endswith(
        "Broker `default` has failed its upgrade (UpgradeFailed). "
        f"The broker did not become ready with {BAD} during its rollout, so no other broker is upgraded. "
        "Run `kubectl describe brokers.anvilmq.io default -n alpha`."
    )
    assert (
        notices.change_of(
            notices.Topic.UPGRADE, subject, notices.Record(**change.updates), situation
        )
        is None
    )


async def test_waiting_broker_receives_edits_and_a_new_broker_gets_the_new_image(pair):
    await pair.restart(NEW)
    await pair.edit("beta", durability="Relaxed")
    assert "relaxed" in json.dumps(pair.workload("beta"))
    await pair.create("gamma")
    assert pair.having(NEW) == ["alpha", "gamma"]

    await pair.edit("beta", image="registry.test/mine:1")
    assert (pair.image("beta"), pair.reason("beta")) == ("registry.test/mine:1", "Pinned")
    await pair.edit("beta")
    assert pair.image("beta") == NEW


async def test_waiting_broker_keeps_its_image_when_its_statefulset_is_recreated(pair):
    await pair.restart(NEW)
    pair.api.drop("StatefulSet", "anvilmq", "beta")
    await pair.reconcile("beta")
    assert pair.image("beta") == OLD


async def test_image_that_a_webhook_rewrites_is_upgraded_once(fleet):
    def use_mirror(body):
        if body["kind"] == "StatefulSet":
            container = body["spec"]["template"]["spec"]["containers"][0]
            container["image"] = f"mirror.test/{container['image']}"

    fleet.api.mutate = use_mirror
    await fleet.create("alpha", "beta")
    await fleet.restart(NEW)
    assert fleet.image("beta") == f"mirror.test/{OLD}"
    await fleet.roll_out("alpha")
    assert (fleet.reason("alpha"), fleet.image("beta")) == ("Current", f"mirror.test/{NEW}")


async def test_brokers_that_cannot_take_a_turn_do_not_delay_the_others(fleet):
    await fleet.create("a-paused", "b-suspended", "c-unready", "d-terminating", "healthy")
    await fleet.edit("a-paused", annotations={model.PAUSE: "paused"})
    await fleet.edit("b-suspended", suspend=True)
    await fleet.roll_out("c-unready", readyReplicas=0)
    fleet.api.get("Namespace", "d-terminating")["metadata"]["deletionTimestamp"] = (
        "2027-01-15T08:00:00Z"
    )

    await fleet.restart(NEW, max_concurrent_upgrades=1)
    assert fleet.having(NEW) == ["healthy"]
    await fleet.roll_out("healthy")
    assert fleet.having(NEW) == ["b-suspended", "c-unready", "healthy"]
    await fleet.edit("a-paused")
    assert fleet.image("a-paused") == NEW


async def test_turn_on_postgres_needs_every_replica(fleet):
    await fleet.create("alpha", "beta", storage=STORAGE, replicas=3)
    before = copy.deepcopy(fleet.workload("beta")["spec"])
    await fleet.restart(NEW)
    await fleet.roll_out("alpha", updatedReplicas=2)
    assert (fleet.reason("alpha"), fleet.workload("beta")["spec"]) == ("Upgrading", before)
    await fleet.roll_out("alpha")
    assert fleet.having(NEW) == ["alpha", "beta"]


async def test_turn_needs_a_response_from_the_broker(pair):
    await pair.restart(NEW)
    pair.harness.link.is_down = True
    await pair.roll_out("alpha")
    assert pair.having(NEW) == ["alpha"]


async def test_limit_of_zero_upgrades_every_broker_at_once(pair):
    await pair.restart(NEW, max_concurrent_upgrades=0)
    assert pair.having(NEW) == ["alpha", "beta"]


async def test_broker_outside_the_watched_namespaces_is_ignored(pair):
    pair.namespaces.remove("alpha")
    await pair.restart(NEW, watch_namespaces=("beta",))
    assert (pair.image("alpha"), pair.image("beta")) == (OLD, NEW)


async def test_upgrade_is_paced_with_an_outdated_crd(fleet):
    fleet.api.undeclared = {"upgrade", "imageChanges"}
    await fleet.create("alpha", "beta")
    await fleet.restart(NEW)
    assert fleet.having(NEW) == ["alpha"]
    await fleet.roll_out("alpha")
    assert fleet.having(NEW) == ["alpha", "beta"]


async def test_image_does_not_change_until_the_turn_is_recorded(fleet):
    await fleet.create("alpha")
    fleet.api.fail(500, method="PATCH", subresource="status", times=100)
    await fleet.restart(NEW)
    assert fleet.image("alpha") == OLD


async def test_resource_that_needs_the_new_version_is_progressing_and_its_broker_goes_next(
    fleet, monkeypatch
):
    monkeypatch.setitem(versions.NEW_FIELDS, "Schedule.cron", "schedule")
    harness = fleet.harness
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.11.0")
    await fleet.create("alpha", "beta", "shop")
    await fleet.restart(NEW, max_concurrent_upgrades=1)
    fleet.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    states = harness.conditions("JobScheduler", "nightly")
    assert (states["Ready"], states["Reconciling"]) == ("False/BrokerUpgrading", "True/Retrying")
    assert "spec.image" not in json.dumps(harness.status("JobScheduler", "nightly"))

    await fleet.roll_out("alpha")
    assert fleet.having(NEW) == ["alpha", "shop"]
    del harness.link.responses["GetServerInfo"]
    await fleet.roll_out("shop")
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_resources_that_need_the_new_version_stall_once_the_upgrade_has_stopped(fleet):
    harness = fleet.harness
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(version="0.0.1")
    await fleet.create("alpha", "shop")
    await fleet.restart(BAD)
    await fleet.roll_out("alpha")
    await fleet.edit("shop", dashboard={"enabled": True, "api": True})
    fleet.api.put("JobScheduler", make_scheduler())
    await harness.converge("JobScheduler", "nightly")
    assert (fleet.reason("shop", "Stalled"), fleet.reason("shop", "Reconciling")) == (
        "OK",
        "Progressing",
    )

    await fleet.let_time_run_out("alpha")
    assert fleet.reason("shop", "Stalled") == "BrokerTooOld"
    assert harness.reason("JobScheduler", "nightly", "Stalled") == "BrokerTooOld"


async def test_random_restarts_and_rejected_writes_never_spread_a_crashing_image(fleet):
    rng = random.Random(0)
    await fleet.create("alpha", "beta", "gamma")
    fleet.api.fail(500, method="PATCH", kind=rng.choice(["Broker", "StatefulSet"]), times=2)
    await fleet.restart(BAD)
    for _ in range(10):
        namespace = rng.choice(fleet.namespaces)
        match rng.randrange(4):
            case 0:
                await fleet.restart()
            case 1:
                await fleet.let_time_run_out(namespace)
            case 2:
                await fleet.edit(namespace, durability=rng.choice(["Full", "Relaxed"]))
            case 3:
                await fleet.roll_out(namespace)
        assert len(fleet.having(BAD)) <= 1

    fleet.api.stop_failing()
    await fleet.restart(NEW)
    for namespace in fleet.namespaces * 2:
        await fleet.roll_out(namespace)
    assert fleet.having(NEW) == fleet.namespaces
