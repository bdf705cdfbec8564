"""The steps of a migration between a volume and PostgreSQL, including failures and cancellation."""

import json

import pytest

from anvilmq_operator.render import names as n
from anvilmq_operator.render.statefulset import Volume, claim_template
from tests.unit.operator_.replicas import POSTGRES, STORAGE, add_pod, exited, roll_out

TO_POSTGRES = {"postgres": POSTGRES | {"migrateFromVolume": True}}
TO_VOLUME = {"postgres": POSTGRES | {"migrateToVolume": True}}


@pytest.fixture
async def on_volume(harness):
    claim = claim_template(Volume("10Gi", "ReadWriteOnce")) | {"status": {"phase": "Bound"}}
    claim["metadata"]["name"] = n.CLAIM
    harness.api.put("PersistentVolumeClaim", claim)
    await harness.broker_ready()
    return harness


def running(harness):
    """Return the kinds of the broker's workloads, and the arguments of the migration pod."""
    result = [kind for kind in ("StatefulSet", "Deployment") if harness.api.has(kind, "anvilmq")]
    if harness.api.has("Pod", n.MIGRATION):
        result.append(
            " ".join(harness.api.get("Pod", n.MIGRATION)["spec"]["containers"][0]["args"])
        )
    return result


async def finish_pod(harness, code=0, reason="Migrated"):
    harness.api.get("Pod", n.MIGRATION)["status"] = exited(code, reason, "migrate")
    return await harness.broker_status()


async def recreate_broker(harness, **spec):
    for kind, _, name in list(harness.api.objects):
        if kind not in ("Namespace", "PersistentVolumeClaim"):
            harness.api.drop(kind, name)
    await harness.set_broker(**spec)
    return await harness.broker_status()


async def test_broker_is_checked_stopped_copied_and_started_in_order(on_volume):
    add_pod(on_volume, n.POD, {"phase": "Running"})
    await on_volume.set_broker(storage=TO_POSTGRES)
    assert running(on_volume) == ["StatefulSet", "migrate --to postgres --check"]
    assert (await finish_pod(on_volume))["migration"]["phase"] == "Stopping"
    assert running(on_volume) == []

    on_volume.api.drop("Pod", n.POD)
    await on_volume.broker_status()
    assert running(on_volume) == ["migrate --to postgres"]
    on_volume.api.get("Pod", n.MIGRATION)["status"] = {
        "conditions": [{"type": "Ready", "status": "True"}]
    }
    on_volume.api.pod_log = json.dumps(
        {"event": "migration_progress", "phase": "copy", "done": 5, "total": 20}
    )
    on_volume.clock.advance(3_600_000)
    status = await on_volume.broker_status()
    assert status["migration"] == {"target": "Postgres", "phase": "Copying", "progress": "5/20"}
    assert status["Reconciling"] == "True/Migrating: copying the data: 5/20 rows"

    status = await finish_pod(on_volume)
    assert (status["store"], status["migration"]["phase"]) == ("Postgres", "Completed")
    assert running(on_volume) == ["Deployment"]
    assert on_volume.api.events() == ["MigrationStarted", "MigrationCompleted"]


@pytest.mark.parametrize(("code", "phase"), [(78, "Failed"), (1, "Checking")])
async def test_failed_check_leaves_the_broker_running(on_volume, code, phase):
    await on_volume.set_broker(storage=TO_POSTGRES)
    status = await finish_pod(on_volume, code, "Cause")
    assert status["migration"]["phase"] == phase
    assert "Cause: details" in status["Stalled" if phase == "Failed" else "Reconciling"]
    assert status["Ready"].startswith("True")
    await on_volume.set_broker()
    assert running(on_volume) == ["StatefulSet"]
    assert "BrokerUnavailable" not in on_volume.api.events()


async def test_quota_error_is_reported(on_volume):
    on_volume.api.fail(403, "exceeded quota", method="PATCH", kind="Pod", times=100)
    await on_volume.set_broker(storage=TO_POSTGRES)
    assert (await on_volume.broker_status())[
        "Stalled"
    ] == "True/MigrationFailed: cannot apply Pod anvilmq-migrate: exceeded quota"


async def test_evicted_pod_is_replaced(on_volume):
    await on_volume.set_broker(storage=TO_POSTGRES)
    await finish_pod(on_volume)
    evicted = on_volume.api.get("Pod", n.MIGRATION)
    evicted["status"] = {"phase": "Failed"}
    await on_volume.broker_status()
    assert on_volume.api.get("Pod", n.MIGRATION)["metadata"]["uid"] != evicted["metadata"]["uid"]


async def test_migration_that_was_cancelled_too_late_can_be_completed(on_volume):
    await on_volume.set_broker(storage=TO_POSTGRES)
    await finish_pod(on_volume)
    await on_volume.set_broker()
    assert running(on_volume) == ["StatefulSet"]
    add_pod(on_volume, n.POD, exited(78, "StoreMigrated"))
    assert (await on_volume.broker_status())["Stalled"].startswith("True/MigrationRequired")
    await on_volume.set_broker(storage=TO_POSTGRES)
    on_volume.api.drop("Pod", n.POD)
    await on_volume.broker_status()
    assert running(on_volume) == ["migrate --to postgres"]


async def test_recreated_broker_starts_only_on_the_store_that_has_the_data(on_volume):
    assert "migrateFromVolume" in (await recreate_broker(on_volume, storage=STORAGE))["Stalled"]
    assert running(on_volume) == []
    await recreate_broker(on_volume, storage=TO_POSTGRES)
    await finish_pod(on_volume)
    for storage in (STORAGE, TO_POSTGRES):
        await recreate_broker(on_volume, storage=storage)
        assert running(on_volume) == ["Deployment"]
    assert "the jobs are in PostgreSQL" in (await recreate_broker(on_volume))["Stalled"]
    assert running(on_volume) == []


async def test_migration_to_a_new_volume_removes_the_postgres_objects_and_status(harness):
    await harness.set_broker(storage=STORAGE, replicas=3)
    roll_out(harness)
    await harness.set_broker(storage=TO_VOLUME)
    harness.api.get("PersistentVolumeClaim", n.CLAIM)["status"] = {"phase": "Bound"}
    assert (await harness.broker_status())["store"] == "Postgres"
    assert running(harness) == ["migrate --to libsql"]
    status = await finish_pod(harness)
    assert running(harness) == ["StatefulSet"]
    assert not status.keys() & {"readyReplicas", "DatabaseAvailable"}
    assert not harness.api.has("Secret", n.LINK)
    assert not harness.api.has("PodDisruptionBudget", "anvilmq")
    harness.api.forget()
    await harness.set_broker()
    assert harness.api.writes() == ["PATCH Secret/anvilmq-admin", "PATCH Broker/default/status"]


async def test_claim_that_never_had_a_volume_needs_no_migration(harness):
    claim = claim_template(Volume("10Gi", "ReadWriteOnce")) | {"status": {"phase": "Pending"}}
    claim["metadata"]["name"] = n.CLAIM
    harness.api.put("PersistentVolumeClaim", claim)
    await harness.set_broker(storage=STORAGE)
    assert running(harness) == ["Deployment"]


async def test_claim_that_is_being_deleted_is_not_the_target_of_a_copy(harness):
    await harness.set_broker(storage=STORAGE)
    roll_out(harness)
    await harness.set_broker(storage=TO_VOLUME)
    claim = harness.api.get("PersistentVolumeClaim", n.CLAIM)
    claim["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    claim["status"] = {"phase": "Bound"}
    assert (await harness.broker_status())["store"] == "Postgres"
    assert running(harness) == []


async def test_existing_claim_is_not_served_before_the_data_has_been_copied_to_it(harness):
    await harness.set_broker(storage=STORAGE)
    roll_out(harness)
    claim = claim_template(Volume("10Gi", "ReadWriteOnce")) | {"status": {"phase": "Bound"}}
    claim["metadata"]["name"] = n.CLAIM
    harness.api.put("PersistentVolumeClaim", claim)
    await harness.set_broker(storage=TO_VOLUME)
    assert (await harness.broker_status())["store"] == "Postgres"
    assert running(harness) == ["migrate --to libsql"]
