"""A restore that meets an obstacle ends, and is refused only if the data is unchanged."""

import pytest

from anvilmq import errors
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.slow_calls import SlowCalls
from anvilmq_operator.plan.brokers.restore import MAX_ATTEMPTS, Phase, Restore, needs_hold
from anvilmq_proto.v1.system_service_pb2 import CreateBackupRequest
from tests.unit.operator_.replicas import STORAGE, roll_out
from tests.unit.operator_.restores.cluster import CLAIM, POD, Cluster

HOUR_MS = 3_600_000
BROKER_POD = "anvilmq-0"


def put_pod(cluster, name, **metadata):
    body = {"metadata": {"name": name, **metadata}, "spec": {}, "status": {"phase": "Running"}}
    return cluster.api.put("Pod", body)


def mark_deleted(cluster, kind, name):
    now = conditions.rfc3339(cluster.harness.clock.wall_ms())
    cluster.api.get(kind, name)["metadata"]["deletionTimestamp"] = now


async def start(cluster, phase="Restoring"):
    cluster.request()
    await cluster.until(phase)


async def test_claim_without_a_volume_refuses_the_restore(cluster):
    claim = cluster.api.get("PersistentVolumeClaim", CLAIM)
    del claim["spec"]["volumeName"]
    claim["status"] = {"phase": "Pending"}
    await start(cluster, "Refused")
    assert "has no volume" in cluster.restore["message"]
    assert cluster.created_pods() == 0


async def test_migration_refuses_the_restore(cluster):
    postgres = {"secretRef": {"name": "database"}, "migrateFromVolume": True}
    cluster.broker["spec"] = {"storage": {"postgres": postgres}}
    await start(cluster, "Refused")
    assert "migrating between stores" in cluster.restore["message"]
    assert cluster.created_pods() == 0


async def test_broker_that_does_not_stop_refuses_the_restore_and_is_started_again(cluster):
    put_pod(cluster, BROKER_POD)
    await start(cluster, "Stopping")
    cluster.harness.clock.advance(HOUR_MS)
    await cluster.until("Refused")
    assert cluster.created_pods() == 0
    assert cluster.replicas == 1


async def test_claim_that_is_deleted_while_the_broker_stops_refuses_the_restore(cluster):
    put_pod(cluster, BROKER_POD)
    await start(cluster, "Stopping")
    mark_deleted(cluster, "PersistentVolumeClaim", CLAIM)
    cluster.api.drop("Pod", BROKER_POD)
    await cluster.until("Refused")
    assert cluster.created_pods() == 0


async def test_lost_pod_is_not_replaced_on_a_claim_that_is_being_deleted(cluster):
    await start(cluster)
    mark_deleted(cluster, "PersistentVolumeClaim", CLAIM)
    cluster.api.drop("Pod", POD)
    await cluster.until("Failed")
    assert cluster.created_pods() == 1


async def test_users_pod_with_the_same_name_refuses_the_restore_and_is_kept(cluster):
    put_pod(cluster, POD)
    await start(cluster, "Refused")
    await cluster.step()
    assert cluster.api.has("Pod", POD)
    assert cluster.created_pods() == 0
    assert cluster.replicas == 1


async def test_success_of_an_earlier_restores_pod_does_not_count(cluster):
    await start(cluster)
    annotations = cluster.api.get("Pod", POD)["metadata"]["annotations"]
    (request_id,) = [name for name, value in annotations.items() if value == "r1"]
    annotations[request_id] = "r0"
    cluster.end_pod(0)
    await cluster.step()
    await cluster.step()
    assert cluster.restore["phase"] == "Restoring"
    assert cluster.api.get("Pod", POD)["metadata"]["annotations"][request_id] == "r1"


async def test_pod_that_keeps_disappearing_fails_the_restore(cluster):
    await start(cluster)
    for _ in range(MAX_ATTEMPTS):
        cluster.api.drop("Pod", POD)
        await cluster.step()
    assert cluster.restore["phase"] == "Failed"
    assert cluster.created_pods() == MAX_ATTEMPTS


async def test_pod_on_a_lost_node_is_not_replaced_and_fails_the_restore(cluster):
    await start(cluster)
    mark_deleted(cluster, "Pod", POD)
    await cluster.step()
    assert cluster.restore["phase"] == "Restoring"
    assert cluster.replicas == 0

    cluster.harness.clock.advance(HOUR_MS)
    await cluster.until("Failed")
    assert cluster.created_pods() == 1


async def test_running_pod_has_no_time_limit(cluster):
    await start(cluster)
    cluster.api.get("Pod", POD)["status"] = {"phase": "Running"}
    cluster.harness.clock.advance(HOUR_MS)
    await cluster.step()
    assert cluster.restore["phase"] == "Restoring"
    assert cluster.api.has("Pod", POD)
    assert cluster.replicas == 0


@pytest.mark.parametrize("request_name", ["dry run", "creation"])
async def test_outage_of_the_api_server_only_delays_the_pod(cluster, request_name):
    put_pod(cluster, BROKER_POD)
    if request_name == "creation":
        await start(cluster, "Stopping")
    cluster.api.fail(503, method="PATCH", kind="Pod")
    cluster.api.drop("Pod", BROKER_POD)
    await start(cluster)
    await cluster.step()
    assert cluster.restore["phase"] == "Restoring"
    assert cluster.api.has("Pod", POD)


async def test_failed_backup_of_the_restored_data_completes_the_restore_with_a_warning(cluster):
    await start(cluster)
    failure = errors.FailedPrecondition("the bucket is full", reason="STORAGE_OPERATION_FAILED")
    cluster.harness.link.failures["CreateBackup"] = [failure]
    cluster.end_pod(0)
    cluster.serve("second", "a.db")
    await cluster.until("Completed")
    assert "the newest backup still has the discarded data" in cluster.restore["message"]
    assert cluster.created_pods() == 1


async def test_broker_on_postgres_refuses_the_restore(harness):
    await harness.set_broker(storage=STORAGE)
    roll_out(harness)
    cluster = Cluster(harness)
    cluster.request()
    await harness.broker_status()
    assert cluster.restore["phase"] == "Refused"
    assert "restore that database instead" in cluster.restore["message"]


async def test_earlier_pod_that_never_terminates_ends_the_restore(cluster):
    await start(cluster)
    cluster.api.get("Pod", POD)["metadata"]["annotations"] = {}
    mark_deleted(cluster, "Pod", POD)
    cluster.harness.clock.advance(HOUR_MS)
    await cluster.until("Refused")
    assert cluster.created_pods() == 1


async def test_broker_that_is_deleted_during_the_restore_gets_no_other_pod(cluster):
    await start(cluster)
    cluster.api.drop("Pod", POD)
    cluster.api.fail(404, kind="Broker", subresource="status", times=100)
    await cluster.harness.deliver("Broker", "default")
    assert cluster.created_pods() == 1


async def test_return_to_a_replaced_database_needs_no_backup_location(harness):
    cluster = await Cluster(harness).start()
    await harness.set_broker()
    await cluster.step()
    cluster.request(backup="replaced/r0")
    await cluster.until("Restoring")
    cluster.end_pod(0)
    cluster.serve("second", "replaced/r0")
    await cluster.until("Completed")
    assert "CreateBackup" not in harness.link.calls


async def test_slow_call_is_made_once_however_often_it_is_polled(cluster):
    queued = []
    calls = SlowCalls(cluster.harness.ctx.brokers, queued.append)

    def poll():
        request = CreateBackupRequest()
        return calls.poll("shop", "CreateBackup", "r1", lambda admin: admin.create_backup(request))

    assert [poll(), poll(), poll()] == [None, None, None]
    [key] = queued
    await calls.run(key)
    assert poll().path == "new.db"


@pytest.mark.parametrize(("image", "is_held"), [("broker:1", False), ("broker:2", True)])
async def test_hold_depends_on_the_schema_of_the_restoring_image(cluster, image, is_held):
    cluster.broker["status"]["schemas"] = [
        {"image": "broker:3", "version": 40},
        {"image": "broker:1", "version": 22},
        {"image": "broker:2", "version": 23},
    ]
    restore = Restore("r1", "a.db", image, Phase.RESTORING, time="")
    assert needs_hold(restore, model.resource("Broker", cluster.broker), "broker:1") is is_held
