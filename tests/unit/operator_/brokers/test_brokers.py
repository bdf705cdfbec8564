"""Reconciliation of Broker resources."""

import base64
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from structlog.testing import capture_logs

from anvilmq_operator.model import broker_key
from tests.support.certificates import self_signed
from tests.unit.operator_.builders import make_broker, make_claim, message, secret
from tests.unit.operator_.harness import OperatorHarness, make_scheduler, running


def tokens(harness: OperatorHarness) -> dict[str, str]:
    return {
        item["name"]: item["token"]
        for item in yaml.safe_load(secret(harness, "anvilmq-admin", "tokens.yaml"))
    }


def make_tls_secret(**more: str) -> dict[str, Any]:
    values = {"tls.crt": "certificate", "tls.key": "key", **more}
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    return {"metadata": {"name": "anvilmq-tls"}, "data": data}


async def test_objects_are_applied_in_order_before_the_status(harness: OperatorHarness) -> None:
    await harness.apply("Broker", make_broker())
    assert harness.api.writes() == [
        "PATCH ServiceAccount/anvilmq",
        "PATCH Secret/anvilmq-admin",
        "PATCH Secret/anvilmq-binding",
        "PATCH Secret/anvilmq-viewer",
        "PATCH Service/anvilmq",
        "PATCH Service/anvilmq-headless",
        "PATCH StatefulSet/anvilmq",
        "PATCH Broker/default/status",
    ]
    assert harness.conditions("Broker", "default") == {
        "Ready": "False/Provisioning",
        "Reachable": "Unknown/NotServing",
        "UpToDate": "True/Current",
        "DataIntact": "Unknown/NotServing",
        "Reconciling": "True/Progressing",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }


async def test_ready_broker_reports_its_version_and_endpoint(ready: OperatorHarness) -> None:
    status = ready.status("Broker", "default")
    assert status["endpoint"] == "anvilmq.shop.svc:50051"
    assert status["binding"] == {"name": "anvilmq-binding"}
    assert status["version"]
    assert ready.conditions("Broker", "default") == {
        "Ready": "True/Available",
        "Reachable": "True/Responding",
        "UpToDate": "True/Current",
        "DataIntact": "Unknown/NotServing",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }


async def test_terminating_namespace_is_not_counted_as_a_failure(harness: OperatorHarness) -> None:
    harness.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
    harness.api.fail(403, cause="NamespaceTerminating", kind="Service", name="anvilmq", times=10)
    with capture_logs() as lines:
        await harness.converge("Broker", "default")
    assert harness.ctx.telemetry.reconcile_errors.labels("Broker")._value.get() == 0
    assert [line["event"] for line in lines if line["event"] == "reconcile_failed"] == []
    assert harness.waiting() == set()


async def test_converged_broker_causes_no_writes(ready: OperatorHarness) -> None:
    ready.api.forget()
    for _ in range(3):
        await ready.converge("Broker", "default")
    assert ready.api.writes() == []


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("Service", "anvilmq"),
        ("Secret", "anvilmq-binding"),
        ("ServiceAccount", "anvilmq"),
        ("StatefulSet", "anvilmq"),
    ],
)
async def test_resync_restores_deleted_objects(
    ready: OperatorHarness, kind: str, name: str
) -> None:
    ready.api.drop(kind, name)
    await ready.resync()
    assert (
        ready.api.get(kind, name)["metadata"]["labels"]["app.kubernetes.io/managed-by"]
        == "anvilmq-operator"
    )


async def test_recreated_stateful_set_matches_the_existing_claim(ready: OperatorHarness) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim("30Gi"))
    ready.reconciler.handle_event(
        "StatefulSet", "DELETED", ready.api.drop("StatefulSet", "anvilmq")
    )
    await ready.settle()
    (template,) = ready.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"]["requests"]["storage"] == "30Gi"
    assert template["spec"]["storageClassName"] == "fast"


async def test_unmanaged_object_is_not_modified(harness: OperatorHarness) -> None:
    harness.api.put("Service", {"metadata": {"name": "anvilmq"}, "spec": {"ports": []}})
    await harness.apply("Broker", make_broker())
    assert harness.api.writes() == ["PATCH Broker/default/status"]
    assert harness.reason("Broker", "default", "Stalled") == "NameConflict"
    assert "Service anvilmq" in message(harness, "Stalled")


async def test_new_broker_waits_for_previous_objects_to_be_deleted(ready: OperatorHarness) -> None:
    old = ready.api.drop("Broker", "default")
    ready.api.put("Broker", make_broker())
    assert ready.api.get("Broker", "default")["metadata"]["uid"] != old["metadata"]["uid"]
    ready.api.forget()
    await ready.converge("Broker", "default")
    assert [call for call in ready.api.writes() if "Broker/" not in call] == []
    assert ready.reason("Broker", "default") == "Provisioning"
    for kind in ("Secret", "Service", "ServiceAccount", "StatefulSet"):
        for place in [place for place in ready.api.objects if place[0] == kind]:
            del ready.api.objects[place]
    await ready.settle(within_s=5)
    assert ("StatefulSet", "shop", "anvilmq") in ready.api.objects


async def test_invalid_object_stalls_with_the_api_error_message(harness: OperatorHarness) -> None:
    harness.api.fail(
        422,
        "spec.template.spec.priorityClassName: not found",
        kind="StatefulSet",
        method="PATCH",
        times=9,
    )
    await harness.apply("Broker", make_broker())
    assert harness.reason("Broker", "default", "Stalled") == "InvalidSpec"
    assert "priorityClassName" in message(harness, "Stalled")
    assert harness.conditions("Broker", "default")["Reconciling"] == "False/Done"


async def test_conflicts_and_throttling_are_retried(harness: OperatorHarness) -> None:
    harness.api.fail(409, kind="Service", method="PATCH")
    harness.api.fail(429, kind="StatefulSet", method="PATCH")
    await harness.apply("Broker", make_broker())
    for _ in range(3):
        await harness.settle(within_s=10)
    assert ("StatefulSet", "shop", "anvilmq") in harness.api.objects
    assert harness.reason("Broker", "default", "Stalled") == "OK"


async def test_setting_a_spec_removes_the_implicit_label(harness: OperatorHarness) -> None:
    body = make_broker(durability="Relaxed")
    body["metadata"]["labels"] = {"anvilmq.io/implicit": "true", "team": "shop"}
    await harness.apply("Broker", body)
    assert harness.api.get("Broker", "default")["metadata"]["labels"] == {"team": "shop"}


async def test_restore_that_arrives_after_the_default_broker_is_reported(ready):
    body = make_broker(backup={"claimName": "backups", "restoreFrom": "auto"})
    body["metadata"]["labels"] = {"anvilmq.io/implicit": "true"}
    await ready.apply("Broker", body)
    assert "RestoreSkipped" in ready.api.events()


async def test_empty_spec_keeps_the_implicit_label(harness: OperatorHarness) -> None:
    body = make_broker()
    body["metadata"]["labels"] = {"anvilmq.io/implicit": "true"}
    await harness.apply("Broker", body)
    assert "anvilmq.io/implicit" in harness.api.get("Broker", "default")["metadata"]["labels"]


async def test_a_suspended_broker_has_no_pod_and_is_not_ready(ready: OperatorHarness) -> None:
    await ready.apply("Broker", make_broker(suspend=True))
    assert ready.api.get("StatefulSet", "anvilmq")["spec"]["replicas"] == 0
    ready.pod_ready()
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.conditions("Broker", "default") == {
        "Ready": "False/Suspended",
        "Reachable": "Unknown/NotServing",
        "UpToDate": "True/Current",
        "DataIntact": "Unknown/NotServing",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "True/SpecSuspended",
    }


async def test_resumed_broker_receives_pending_definitions(ready: OperatorHarness) -> None:
    await ready.apply("Broker", make_broker(suspend=True))
    ready.pod_ready()
    await ready.converge("StatefulSet", "anvilmq")
    await ready.apply("JobScheduler", make_scheduler())
    await ready.apply("Broker", make_broker())
    ready.pod_ready()
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.reason("JobScheduler", "nightly") == "Applied"


async def test_deleted_broker_is_recreated_while_definitions_exist(scheduled) -> None:
    await scheduled.remove("Broker", "default")
    await scheduled.settle(within_s=5)
    assert scheduled.api.get("Broker", "default")["metadata"]["labels"] == {
        "anvilmq.io/implicit": "true"
    }
    assert scheduled.reason("JobScheduler", "nightly") == "Applied"


async def test_broker_is_not_recreated_in_a_terminating_namespace(scheduled) -> None:
    scheduled.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    await scheduled.remove("Broker", "default")
    await scheduled.settle(within_s=5)
    assert ("Broker", "shop", "default") not in scheduled.api.objects


async def test_paused_broker_is_not_reconciled(harness: OperatorHarness) -> None:
    body = make_broker()
    body["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    await harness.apply("Broker", body)
    assert harness.api.writes() == ["PATCH Broker/default/status"]
    assert harness.conditions("Broker", "default") == {"Reconciling": "False/Paused"}


# --------------------------------------------------------------------------------------------- pods


async def test_unready_pod_with_an_old_revision_is_deleted(ready: OperatorHarness) -> None:
    ready.pod_ready(ready=False)
    ready.api.get("StatefulSet", "anvilmq")["status"]["updateRevision"] = "anvilmq-2"
    ready.api.put(
        "Pod",
        {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}},
    )
    ready.api.forget()
    await ready.converge("StatefulSet", "anvilmq")
    assert "DELETE Pod/anvilmq-0" in ready.api.writes()


async def test_unready_pod_with_the_current_revision_is_kept(ready: OperatorHarness) -> None:
    ready.clock.advance(60_000)
    ready.pod_ready(ready=False)
    ready.api.put(
        "Pod",
        {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}},
    )
    await ready.converge("StatefulSet", "anvilmq")
    assert ("Pod", "shop", "anvilmq-0") in ready.api.objects
    assert ready.reason("Broker", "default") == "PodNotReady"


async def test_missing_pod_message_includes_the_claim_phase(ready: OperatorHarness) -> None:
    ready.clock.advance(60_000)
    ready.pod_ready(ready=False)
    ready.api.put("PersistentVolumeClaim", make_claim() | {"status": {"phase": "Pending"}})
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.reason("Broker", "default") == "PodNotReady"
    assert "Pending" in message(ready, "Ready")
    assert "kubectl describe statefulset anvilmq" in message(ready, "Ready")


@pytest.mark.parametrize(
    ("exit_reason", "reason"),
    [
        ("SettingsInvalid", "InvalidSpec"),
        ("SchemaTooNew", "DowngradeRefused"),
        ("SchemaUpgradeFailed", "DatabaseUnusable"),
    ],
)
async def test_termination_message_is_copied_to_the_status(
    ready: OperatorHarness, exit_reason: str, reason: str
) -> None:
    ready.pod_ready(ready=False)
    words = f'a line before\n{{"reason": "{exit_reason}", "message": "what is wrong"}}'
    pod: dict[str, Any] = {
        "metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}
    }
    pod["status"] = {"containerStatuses": [{"lastState": {"terminated": {"message": words}}}]}
    ready.api.put("Pod", pod)
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.reason("Broker", "default", "Stalled") == reason
    assert message(ready, "Stalled") == f"{exit_reason}: what is wrong"


async def test_broker_exceeds_its_deadline_after_ten_unready_minutes(
    ready: OperatorHarness,
) -> None:
    ready.pod_ready(ready=False)
    ready.api.put(
        "Pod",
        {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}},
    )
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.conditions("Broker", "default")["Reconciling"] == "True/Progressing"
    ready.clock.advance(601_000)
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.conditions("Broker", "default")["Reconciling"] == "False/DeadlineExceeded"
    assert (await ready.broker_status())["Stalled"].startswith("True/DeadlineExceeded")
    await ready.set_broker(image="registry.test/broker:fixed")
    assert (await ready.broker_status())["Stalled"] == "False/OK: "


async def test_time_spent_suspended_does_not_count_against_the_deadline(
    harness: OperatorHarness,
) -> None:
    await harness.set_broker(suspend=True)
    harness.pod_ready()
    await harness.broker_status()
    harness.clock.advance(3_600_000)
    await harness.set_broker()
    assert (await harness.broker_status())["Reconciling"].startswith("True/Progressing")


async def test_new_broker_is_ready_only_after_it_responds(harness: OperatorHarness) -> None:
    harness.link.is_down = True
    await harness.apply("Broker", make_broker())
    harness.pod_ready()
    await harness.converge("StatefulSet", "anvilmq")
    assert harness.conditions("Broker", "default")["Ready"].startswith("False/")
    harness.link.is_down = False
    await harness.settle(within_s=6)
    assert harness.reason("Broker", "default") == "Available"


async def test_failed_call_does_not_make_a_ready_broker_unready(ready: OperatorHarness) -> None:
    ready.link.is_down = True
    ready.api.forget()
    await ready.converge("Broker", "default")
    assert ready.conditions("Broker", "default")["Ready"] == "True/Available"
    assert "cannot reach" in message(ready, "Reachable")
    conditions = ready.conditions("Broker", "default")
    assert (conditions["Reachable"], conditions["Reconciling"]) == (
        "False/Unreachable",
        "True/Retrying",
    )
    assert ready.status("Broker", "default")["reason"] == "Unreachable"
    assert ready.api.events() == ["Unreachable"]
    ready.link.is_down = False
    assert (await ready.broker_status())["reason"] == "Available"


# --------------------------------------------------------------------------------------- the volume


async def test_expansion_patches_the_claim_and_recreates_the_stateful_set(
    ready: OperatorHarness,
) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim())
    ready.api.put("Broker", make_broker(storage={"size": "20Gi"}))
    ready.api.forget()
    await ready.deliver("Broker", "default")
    assert ready.api.writes()[1:3] == [
        "PATCH PersistentVolumeClaim/data-anvilmq-0",
        "DELETE StatefulSet/anvilmq",
    ]
    deletion = next(
        body
        for call, body in zip(ready.api.calls, ready.api.bodies, strict=True)
        if call.method == "DELETE"
    )
    assert deletion["propagationPolicy"] == "Orphan"
    assert deletion["preconditions"]["uid"]
    (template,) = ready.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"]["requests"]["storage"] == "20Gi"
    ready.pod_ready()
    await ready.converge("StatefulSet", "anvilmq")
    assert ready.conditions("Broker", "default")["Reconciling"] == "True/Resizing"
    ready.api.get("PersistentVolumeClaim", "data-anvilmq-0")["status"]["capacity"]["storage"] = (
        "20Gi"
    )
    await ready.resync()
    assert ready.conditions("Broker", "default")["Reconciling"] == "False/Done"
    assert ready.status("Broker", "default")["storage"] == {
        "requested": "20Gi",
        "capacity": "20Gi",
    }
    assert "Resized" in ready.api.events()


async def test_interrupted_expansion_resumes(ready: OperatorHarness) -> None:
    ready.api.put("Broker", make_broker(storage={"size": "20Gi"}))
    ready.api.put("PersistentVolumeClaim", make_claim("20Gi"))
    ready.api.forget()
    await ready.converge("Broker", "default")
    assert ready.api.writes()[:2] == ["PATCH Secret/anvilmq-admin", "DELETE StatefulSet/anvilmq"]


async def test_rbac_denial_during_expansion_is_retried(ready: OperatorHarness) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim())
    ready.api.put("Broker", make_broker(storage={"size": "20Gi"}))
    ready.api.fail(
        403, "cannot patch persistentvolumeclaims", kind="PersistentVolumeClaim", method="PATCH"
    )
    await ready.deliver("Broker", "default")
    assert broker_key("shop") in ready.waiting()
    await ready.settle(within_s=5)
    assert (
        ready.api.get("PersistentVolumeClaim", "data-anvilmq-0")["spec"]["resources"]["requests"][
            "storage"
        ]
        == "20Gi"
    )


async def test_smaller_size_is_reported_without_stalling(ready: OperatorHarness) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim("30Gi"))
    await ready.apply("Broker", make_broker(storage={"size": "20Gi"}))
    ready.pod_ready()
    await ready.converge("StatefulSet", "anvilmq")
    assert "volumes do not shrink" in message(ready, "Ready")
    assert ready.conditions("Broker", "default")["Stalled"] == "False/OK"


async def test_storage_class_mismatch_stalls_the_broker(ready: OperatorHarness) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim())
    await ready.apply("Broker", make_broker(storage={"storageClassName": "slow"}))
    assert ready.reason("Broker", "default", "Stalled") == "StorageClassMismatch"
    assert ready.reason("Broker", "default") == "Available"


async def test_changed_chart_defaults_do_not_cause_a_storage_mismatch(tmp_path: Path) -> None:
    async with running(
        tmp_path, storage={"storageClassName": "slow", "accessMode": "ReadWriteOncePod"}
    ) as harness:
        harness.api.put("PersistentVolumeClaim", make_claim())
        await harness.broker_ready()
        assert harness.conditions("Broker", "default")["Stalled"] == "False/OK"
        (template,) = harness.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
        assert template["spec"]["storageClassName"] == "fast"


async def test_broker_owns_the_claim_only_with_the_delete_policy(ready: OperatorHarness) -> None:
    ready.api.put("PersistentVolumeClaim", make_claim())
    await ready.apply("Broker", make_broker(storage={"deletionPolicy": "Delete"}))
    (owner,) = ready.api.get("PersistentVolumeClaim", "data-anvilmq-0")["metadata"][
        "ownerReferences"
    ]
    assert (owner["kind"], owner["uid"]) == (
        "Broker",
        ready.api.get("Broker", "default")["metadata"]["uid"],
    )
    await ready.apply("Broker", make_broker(storage={"deletionPolicy": "Retain"}))
    assert (
        ready.api.get("PersistentVolumeClaim", "data-anvilmq-0")["metadata"]["ownerReferences"]
        == []
    )


# ------------------------------------------------------------------------------------------- tokens


async def test_tokens_are_generated_once(ready: OperatorHarness) -> None:
    before = tokens(ready)
    assert set(before) == {"admin", "binding", "anvilmq-viewer"}
    assert secret(ready, "anvilmq-admin", "token") == before["admin"] != before["binding"]
    assert secret(ready, "anvilmq-binding", "token") == before["binding"]
    await ready.converge("Broker", "default")
    assert tokens(ready) == before


async def test_rotated_token_is_published_only_after_the_broker_accepts_it(
    ready: OperatorHarness,
) -> None:
    old = tokens(ready)
    ready.api.get("Broker", "default")["metadata"]["annotations"] = {"anvilmq.io/rotate-token": "1"}
    ready.link.token = old["admin"]
    await ready.converge("Broker", "default")
    new = tokens(ready)
    assert (new["binding-previous"], new["admin-previous"]) == (old["binding"], old["admin"])
    assert new["binding"] != old["binding"]
    assert secret(ready, "anvilmq-binding", "token") == old["binding"]
    assert ready.conditions("Broker", "default")["Reconciling"] == "True/Progressing"
    await ready.settle(within_s=6)
    assert secret(ready, "anvilmq-binding", "token") == old["binding"]
    ready.link.token = ""
    await ready.settle(within_s=6)
    assert secret(ready, "anvilmq-binding", "token") == new["binding"]
    assert secret(ready, "anvilmq-admin", "token") == new["admin"]
    assert tokens(ready) == new, "the previous tokens remain valid until the next rotation"
    ready.api.forget()
    await ready.converge("Broker", "default")
    assert ready.api.writes() == []


async def test_second_rotation_revokes_the_original_tokens(ready: OperatorHarness) -> None:
    first = tokens(ready)
    for round_ in ("1", "2"):
        ready.api.get("Broker", "default")["metadata"]["annotations"] = {
            "anvilmq.io/rotate-token": round_
        }
        await ready.converge("Broker", "default")
        await ready.settle(within_s=6)
    assert not set(first.values()) & set(tokens(ready).values())


async def test_operator_reconnects_after_tls_or_ca_changes(ready: OperatorHarness) -> None:
    ready.api.put("Broker", make_broker(tls={"enabled": True}))
    for authority in ("first", "second"):
        ready.api.put("Secret", make_tls_secret(**{"ca.crt": authority}))
        ready.link.tls = (True, authority)
        await ready.converge("Broker", "default")
        ready.pod_ready()
        await ready.settle(within_s=6)
        await ready.apply("JobScheduler", make_scheduler(authority))
        assert ready.reason("JobScheduler", authority) == "Applied"


@pytest.mark.parametrize(("days_left", "reported"), [(1, "tls_ca"), (90, None)])
async def test_authority_that_expires_soon_is_reported(harness, days_left, reported):
    end = datetime.fromtimestamp(harness.clock.wall_ms() / 1_000, UTC) + timedelta(days=days_left)
    pair = self_signed("ca", "localhost", valid=(end - timedelta(days=365), end))
    authority = pair.certificate.decode()
    harness.api.put("Broker", make_broker(tls={"enabled": True}))
    harness.api.put("Secret", make_tls_secret(**{"ca.crt": authority}))
    harness.link.tls = (True, authority)
    await harness.broker_ready()
    status = harness.api.get("Broker", "default")["status"]
    assert status.get("expiringCertificate", {}).get("name") == reported


async def test_tls_is_used_without_a_custom_ca(harness: OperatorHarness) -> None:
    harness.api.put("Broker", make_broker(tls={"enabled": True}))
    harness.api.put("Secret", make_tls_secret())
    harness.link.tls = (True, "")
    await harness.broker_ready()
    assert "ca.crt" not in harness.api.get("Secret", "anvilmq-binding")["data"]


async def test_dependents_are_queued_when_a_read_precedes_the_ready_event(
    harness: OperatorHarness,
) -> None:
    await harness.apply("Broker", make_broker())
    await harness.apply("JobScheduler", make_scheduler())
    harness.pod_ready()
    await harness.work(broker_key("shop"))
    await harness.work(broker_key("shop"))  # Reads the status that the first call wrote.
    await harness.settle()
    assert harness.reason("JobScheduler", "nightly") == "Applied"


async def test_broker_stays_ready_while_its_stateful_set_is_recreated(
    ready: OperatorHarness,
) -> None:
    pod: dict[str, Any] = {
        "metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}
    }
    pod["spec"] = ready.api.get("StatefulSet", "anvilmq")["spec"]["template"]["spec"]
    pod["status"] = {"conditions": [{"type": "Ready", "status": "True"}]}
    ready.api.put("Pod", pod)
    ready.api.put("PersistentVolumeClaim", make_claim())
    await ready.apply("Broker", make_broker(storage={"size": "20Gi"}))
    assert "status" not in ready.api.get("StatefulSet", "anvilmq"), (
        "its controller has not seen it yet"
    )
    assert ready.reason("Broker", "default") == "Available"
