"""The operator executes a requested restore once, and a refused one changes nothing."""

import copy

import pytest

from anvilmq import errors
from anvilmq_operator.plan.brokers.restore import MAX_ATTEMPTS, WAIT_MS
from tests.unit.operator_.restores.cluster import BACKUP, CLAIM, IMAGE, POD


async def start_pod(cluster, **request):
    cluster.request(**request)
    await cluster.until("Restoring")
    return cluster.api.get("Pod", POD)["spec"]["containers"][0]


async def finish(cluster, store_id="second", backup="a.db", **info):
    cluster.end_pod(0)
    cluster.serve(store_id, backup, **info)
    await cluster.until("Completed")


async def test_restore_verifies_stops_swaps_starts_and_backs_up(cluster):
    container = await start_pod(cluster, hold=True)
    assert cluster.replicas == 0
    assert cluster.harness.reason("Broker", "default") == "Restoring"
    assert container["image"] == IMAGE
    assert container["args"] == ["--data-dir=/data", "--source=/backups/a.db", "--id=r1", "--hold"]

    await finish(cluster)

    phases = [
        status["restore"]["phase"] for _, status in cluster.api.statuses if "restore" in status
    ]
    assert list(dict.fromkeys(phases)) == [
        "Verifying",
        "Stopping",
        "Restoring",
        "Starting",
        "BackingUp",
        "Completed",
    ]
    status = await cluster.step()
    assert (
        status["DataIntact"]
        == "True/Restored: restored at 1970-01-01T02:00:00Z from a.db, which was 2h old"
    )
    assert status["restore"]["message"] == "restored a.db; the previous database is replaced/r1"
    assert cluster.harness.link.calls.count("CreateBackup") == 1
    assert cluster.created_pods() == 1
    assert not cluster.api.has("Pod", POD)
    assert cluster.api.events() == ["RestoreStarted", "Restored", "RestoreCompleted"]


async def test_serving_broker_refuses_a_bad_backup_without_stopping(cluster):
    failure = errors.FailedPrecondition("a.db is truncated", reason="STORAGE_OPERATION_FAILED")
    cluster.harness.link.failures["VerifyBackup"] = [failure]
    cluster.api.forget()
    cluster.request()
    await cluster.until("Refused")
    assert cluster.restore["message"] == "a.db is truncated"
    assert set(cluster.api.writes()) == {"PATCH Broker/default/status"}


async def test_unreachable_broker_is_refused_after_ten_minutes_without_stopping(cluster):
    cluster.harness.link.failures["VerifyBackup"] = [errors.Unavailable("no route")] * 100
    cluster.request()
    await cluster.step()
    assert cluster.restore["phase"] == "Verifying"
    cluster.harness.clock.advance(WAIT_MS + 1_000)
    await cluster.until("Refused")
    assert cluster.replicas == 1


async def test_older_broker_is_stopped_first_and_restarted_unchanged_if_the_backup_is_bad(cluster):
    cluster.harness.link.failures["VerifyBackup"] = [errors.Unimplemented("unknown method")]
    before = copy.deepcopy(cluster.api.get("StatefulSet", "anvilmq")["spec"])
    await start_pod(cluster)
    cluster.end_pod(3, "a.db is truncated\n")
    await cluster.until("Refused")
    assert cluster.restore["message"] == "a.db is truncated"
    assert cluster.api.get("StatefulSet", "anvilmq")["spec"] == before
    assert not cluster.api.has("Pod", POD)


async def test_return_to_a_replaced_database_is_not_reported_as_a_loss(cluster):
    container = await start_pod(cluster, backup="replaced/r0")
    assert "--source=replaced/r0" in container["args"]
    await finish(cluster, backup=None)
    assert (await cluster.step())["DataIntact"] == "True/Restored: returned to replaced/r0"


async def test_other_data_after_the_swap_is_not_mistaken_for_the_restore(cluster):
    await start_pod(cluster)
    cluster.end_pod(0)
    cluster.serve("empty")
    await cluster.until("Failed")
    assert cluster.harness.reason("Broker", "default", "DataIntact") == "DatabaseReplaced"


@pytest.mark.parametrize("phase", ["Verifying", "Stopping", "Restoring", "Starting", "BackingUp"])
async def test_restarted_operator_continues_without_repeating_the_pod(cluster, phase):
    cluster.request()
    has_restarted = False
    for _ in range(12):
        if cluster.restore.get("phase") == phase:
            await cluster.reconcile_in_new_operator()
            has_restarted = True
        if cluster.api.has("Pod", POD):
            cluster.end_pod(0)
            cluster.serve("second", "a.db")
        cluster.harness.pod_ready()
        await cluster.harness.deliver("Broker", "default")
        if has_restarted or phase != cluster.restore["phase"] == "Verifying":
            await cluster.harness.settle()
    assert has_restarted
    assert cluster.restore["phase"] == "Completed"
    assert cluster.created_pods() == 1


@pytest.mark.parametrize("fault", ["killed", "deleted"])
async def test_lost_pod_is_replaced_while_the_broker_stays_stopped(cluster, fault):
    first = await start_pod(cluster)
    if fault == "killed":
        cluster.end_pod(137)
    else:
        cluster.api.drop("Pod", POD)
    await cluster.step()
    await cluster.step()
    assert cluster.api.get("Pod", POD)["spec"]["containers"][0] == first
    assert cluster.replicas == 0
    await finish(cluster)


async def test_pod_that_keeps_crashing_fails_without_claiming_that_nothing_changed(cluster):
    await start_pod(cluster)
    for _ in range(MAX_ATTEMPTS):
        cluster.end_pod(137)
        await cluster.step()
        await cluster.step()
    assert cluster.restore["phase"] == "Failed"
    assert cluster.created_pods() == MAX_ATTEMPTS


async def test_pod_that_cannot_start_refuses_the_restore_after_ten_minutes(cluster):
    await start_pod(cluster)
    waiting = {"name": "restore", "state": {"waiting": {"reason": "ImagePullBackOff"}}}
    cluster.api.get("Pod", POD)["status"] = {"phase": "Pending", "containerStatuses": [waiting]}
    assert "ImagePullBackOff" in (await cluster.step())["Ready"]
    cluster.harness.clock.advance(WAIT_MS + 1_000)
    await cluster.until("Refused")
    assert not cluster.api.has("Pod", POD)
    assert cluster.replicas == 1


@pytest.mark.parametrize("code", [400, 403])
@pytest.mark.parametrize("backup", ["a.db", "replaced/r0"])
async def test_policy_that_denies_the_pod_refuses_the_restore_without_stopping(
    cluster, code, backup
):
    cluster.api.fail(code, "no such pods", method="PATCH", kind="Pod")
    cluster.request(backup=backup)
    await cluster.until("Refused")
    assert cluster.restore["message"] == "cannot create the pod anvilmq-restore: no such pods"
    phases = {status.get("restore", {}).get("phase") for _, status in cluster.api.statuses}
    assert "Stopping" not in phases


async def test_quota_that_the_broker_fills_does_not_refuse_the_restore(cluster):
    cluster.api.fail(403, "exceeded quota", method="PATCH", kind="Pod")
    await start_pod(cluster)
    await finish(cluster)


async def test_pod_has_the_probes_that_policies_require(cluster):
    assert {"readinessProbe", "livenessProbe"} <= (await start_pod(cluster)).keys()


async def test_quota_that_stays_full_refuses_the_restore(cluster):
    cluster.api.fail(403, "exceeded quota", method="PATCH", kind="Pod", times=2)
    cluster.request()
    await cluster.until("Refused")
    assert cluster.restore["message"] == "cannot create the pod anvilmq-restore: exceeded quota"
    assert cluster.replicas == 1


async def test_edits_during_the_restore_change_neither_its_backup_nor_its_image(cluster):
    first = await start_pod(cluster)
    cluster.request(id="other", backup="b.db")
    cluster.broker["spec"] = {
        "image": "registry.test/broker:2",
        "backup": BACKUP | {"restoreFrom": "latest"},
    }
    cluster.api.drop("Pod", POD)
    status = await cluster.step()
    assert cluster.api.get("Pod", POD)["spec"]["containers"][0] == first
    assert (cluster.image, cluster.replicas) == (IMAGE, 0)
    assert (
        status["UpToDate"]
        == "False/AwaitingTurn: the image does not change until the restore has finished"
    )


async def test_earlier_annotation_is_not_executed_again(cluster):
    await start_pod(cluster)
    await finish(cluster)
    await start_pod(cluster, id="r2", previousId="r1", backup="b.db")
    await finish(cluster, "third", "b.db")
    cluster.request()
    await cluster.step()
    assert (cluster.restore["id"], cluster.restore["phase"]) == ("r2", "Completed")


@pytest.mark.parametrize(
    "fields", [{"brokerUid": "original"}, {"backup": "../a.db"}, {"id": "../r1"}]
)
async def test_copied_or_malformed_request_is_ignored(cluster, fields):
    cluster.request(**fields)
    await cluster.step()
    assert cluster.restore == {}


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"time": "1971-01-01T00:00:00Z"}, "more than an hour old"),
        ({"image": "registry.test/broker:0"}, f"image has changed to {IMAGE}"),
    ],
)
async def test_outdated_request_is_refused(cluster, fields, message):
    cluster.request(**fields)
    await cluster.until("Refused")
    assert message in cluster.restore["message"]


async def test_broker_whose_claim_is_being_deleted_is_not_stopped(cluster):
    cluster.api.get("PersistentVolumeClaim", CLAIM)["metadata"]["deletionTimestamp"] = (
        "2030-01-01T00:00:00Z"
    )
    cluster.request()
    await cluster.until("Refused")
    assert cluster.replicas == 1


async def test_nothing_happens_if_the_crd_cannot_record_the_restore(cluster):
    cluster.api.undeclared = {"restore"}
    cluster.request()
    await cluster.step()
    await cluster.step()
    assert cluster.replicas == 1
    assert "RestoreRefused" in cluster.api.events()


async def test_restore_waits_until_the_brokers_pod_is_gone(cluster):
    pod = {"metadata": {"name": "anvilmq-0"}, "spec": {}, "status": {"phase": "Running"}}
    cluster.api.put("Pod", pod)
    cluster.request()
    await cluster.until("Stopping")
    for _ in range(3):
        await cluster.step()
    assert cluster.replicas == 0
    assert not cluster.api.has("Pod", POD)

    cluster.api.drop("Pod", "anvilmq-0")
    await cluster.until("Restoring")
