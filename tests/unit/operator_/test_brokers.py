"""Brokers: the requests and their order, and what the status says, against an API server in this process."""

import base64
from pathlib import Path
from typing import Any

import pytest
import yaml
from structlog.testing import capture_logs

from anvilmq_operator.controllers import context
from anvilmq_operator.controllers.context import broker_key
from anvilmq_proto.v1 import system_service_pb2
from tests.unit.operator_.bundle import Bundle, a_scheduler, running

POD = {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}}


def a_broker(**spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": "default"}, "spec": spec}


def a_claim(size: str = "10Gi", **more: Any) -> dict[str, Any]:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, "storageClassName": "fast"}
    status = {"phase": "Bound", "capacity": {"storage": size}}
    return {"metadata": {"name": "data-anvilmq-0"}, "spec": spec | more, "status": status}


def secret(bundle: Bundle, name: str, key: str) -> str:
    return base64.b64decode(bundle.api.get("Secret", name)["data"][key]).decode()


def tokens(bundle: Bundle) -> dict[str, str]:
    return {each["name"]: each["token"] for each in yaml.safe_load(secret(bundle, "anvilmq-admin", "tokens.yaml"))}


def a_tls_secret(**more: str) -> dict[str, Any]:
    values = {"tls.crt": "certificate", "tls.key": "key", **more}
    data = {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}
    return {"metadata": {"name": "anvilmq-tls"}, "data": data}


def message(bundle: Bundle, type: str) -> str:
    return next(str(c["message"]) for c in bundle.status("Broker", "default")["conditions"] if c["type"] == type)


async def test_the_objects_are_applied_in_order_and_the_status_last(bundle: Bundle) -> None:
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == [
        "PATCH ServiceAccount/anvilmq",
        "PATCH Secret/anvilmq-admin",
        "PATCH Secret/anvilmq-binding",
        "PATCH Service/anvilmq",
        "PATCH Service/anvilmq-headless",
        "PATCH StatefulSet/anvilmq",
        "PATCH Broker/default/status",
    ]
    assert bundle.conditions("Broker", "default") == {
        "Ready": "False/PodNotReady",
        "Reconciling": "True/Progressing",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }


async def test_a_ready_broker_tells_its_version_and_where_it_is(bundle: Bundle) -> None:
    await bundle.broker_ready()
    status = bundle.status("Broker", "default")
    assert status["endpoint"] == "anvilmq.shop.svc:50051"
    assert status["binding"] == {"name": "anvilmq-binding"}
    assert status["version"]
    assert bundle.conditions("Broker", "default") == {
        "Ready": "True/Available",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }


async def test_a_namespace_that_ends_under_a_reconciliation_is_no_failure(bundle: Bundle) -> None:
    bundle.api.put("Broker", {"metadata": {"name": "default"}, "spec": {}})
    bundle.api.fail(403, cause="NamespaceTerminating", kind="Service", name="anvilmq")
    with capture_logs() as lines:
        await bundle.converge("Broker", "default")
    assert bundle.ctx.telemetry.reconcile_errors.labels("Broker")._value.get() == 0
    assert [line["event"] for line in lines if line["event"] == "reconcile_failed"] == []
    assert bundle.waiting() == set()


async def test_nothing_is_written_once_it_is_as_it_should_be(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.forget()
    for _ in range(3):
        await bundle.converge("Broker", "default")
    assert bundle.api.writes() == []


@pytest.mark.parametrize(
    ("kind", "name"),
    [("Service", "anvilmq"), ("Secret", "anvilmq-binding"), ("ServiceAccount", "anvilmq"), ("StatefulSet", "anvilmq")],
)
async def test_what_was_deleted_comes_back_with_the_round(bundle: Bundle, kind: str, name: str) -> None:
    await bundle.broker_ready()
    bundle.api.drop(kind, name)
    await bundle.reconciler.resync.round("shop")
    await bundle.settle()
    assert bundle.api.get(kind, name)["metadata"]["labels"]["app.kubernetes.io/managed-by"] == "anvilmq-operator"


async def test_a_deleted_stateful_set_leaves_the_claim_and_gets_its_size(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim("30Gi"))
    bundle.reconciler.observed("StatefulSet", "DELETED", bundle.api.drop("StatefulSet", "anvilmq"))
    await bundle.settle()
    (template,) = bundle.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"]["requests"]["storage"] == "30Gi"
    assert template["spec"]["storageClassName"] == "fast"


async def test_an_object_of_somebody_else_is_not_touched(bundle: Bundle) -> None:
    bundle.api.put("Service", {"metadata": {"name": "anvilmq"}, "spec": {"ports": []}})
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == ["PATCH Broker/default/status"]
    assert bundle.reason("Broker", "default", "Stalled") == "NameConflict"
    assert "Service anvilmq" in message(bundle, "Stalled")


async def test_objects_of_a_former_broker_are_waited_for(bundle: Bundle) -> None:
    await bundle.broker_ready()
    old = bundle.api.drop("Broker", "default")
    bundle.api.put("Broker", a_broker())
    assert bundle.api.get("Broker", "default")["metadata"]["uid"] != old["metadata"]["uid"]
    bundle.api.forget()
    await bundle.converge("Broker", "default")
    assert [call for call in bundle.api.writes() if "Broker/" not in call] == []
    assert bundle.reason("Broker", "default") == "Provisioning"
    for kind in ("Secret", "Service", "ServiceAccount", "StatefulSet"):
        for place in [place for place in bundle.api.objects if place[0] == kind]:
            del bundle.api.objects[place]
    await bundle.settle(within_s=5)
    assert ("StatefulSet", "shop", "anvilmq") in bundle.api.objects


async def test_an_invalid_object_is_stalled_with_what_the_api_server_said(bundle: Bundle) -> None:
    bundle.api.fail(422, "spec.template.spec.priorityClassName: not found", kind="StatefulSet", method="PATCH", times=9)
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    assert bundle.reason("Broker", "default", "Stalled") == "InvalidSpec"
    assert "priorityClassName" in message(bundle, "Stalled")
    assert bundle.conditions("Broker", "default")["Reconciling"] == "False/Done"


async def test_a_conflict_or_a_busy_server_is_tried_again(bundle: Bundle) -> None:
    bundle.api.fail(409, kind="Service", method="PATCH")
    bundle.api.fail(429, kind="StatefulSet", method="PATCH")
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    for _ in range(3):
        await bundle.settle(within_s=10)
    assert ("StatefulSet", "shop", "anvilmq") in bundle.api.objects
    assert bundle.reason("Broker", "default", "Stalled") == "OK"


async def test_the_implicit_label_goes_once_there_is_a_spec(bundle: Bundle) -> None:
    body = a_broker(durability="Relaxed")
    body["metadata"]["labels"] = {"anvilmq.io/implicit": "true", "team": "shop"}
    bundle.api.put("Broker", body)
    await bundle.converge("Broker", "default")
    assert bundle.api.get("Broker", "default")["metadata"]["labels"] == {"team": "shop"}


async def test_a_spec_that_is_still_empty_keeps_the_implicit_label(bundle: Bundle) -> None:
    body = a_broker()
    body["metadata"]["labels"] = {"anvilmq.io/implicit": "true"}
    bundle.api.put("Broker", body)
    await bundle.converge("Broker", "default")
    assert "anvilmq.io/implicit" in bundle.api.get("Broker", "default")["metadata"]["labels"]


async def test_a_suspended_broker_has_no_pod_and_is_not_ready(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("Broker", a_broker(suspend=True))
    await bundle.converge("Broker", "default")
    assert bundle.api.get("StatefulSet", "anvilmq")["spec"]["replicas"] == 0
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.conditions("Broker", "default") == {
        "Ready": "False/Suspended",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "True/SpecSuspended",
    }


async def test_a_broker_that_comes_back_gets_what_waited_for_it(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("Broker", a_broker(suspend=True))
    await bundle.converge("Broker", "default")
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.converge("JobScheduler", "nightly")
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.reason("JobScheduler", "nightly") == "Applied"


async def test_a_broker_that_is_deleted_is_made_again_while_definitions_are_left(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.converge("JobScheduler", "nightly")
    await bundle.gone("Broker", "default")
    await bundle.settle()
    await bundle.settle(within_s=5)
    assert bundle.api.get("Broker", "default")["metadata"]["labels"] == {"anvilmq.io/implicit": "true"}
    assert bundle.reason("JobScheduler", "nightly") == "Applied"


async def test_a_broker_that_is_deleted_with_its_namespace_stays_away(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.converge("JobScheduler", "nightly")
    bundle.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    await bundle.gone("Broker", "default")
    await bundle.settle()
    await bundle.settle(within_s=5)
    assert ("Broker", "shop", "default") not in bundle.api.objects


async def test_a_paused_broker_is_left_alone(bundle: Bundle) -> None:
    body = a_broker()
    body["metadata"]["annotations"] = {"anvilmq.io/reconcile": "paused"}
    bundle.api.put("Broker", body)
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == ["PATCH Broker/default/status"]
    assert bundle.conditions("Broker", "default") == {"Reconciling": "False/Paused"}


# ------------------------------------------------------------------------------------------------ pods


async def test_a_pod_of_an_old_revision_that_is_not_ready_is_replaced(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.pod_ready(ready=False)
    bundle.api.get("StatefulSet", "anvilmq")["status"]["updateRevision"] = "anvilmq-2"
    bundle.api.put("Pod", {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}})
    bundle.api.forget()
    await bundle.converge("StatefulSet", "anvilmq")
    assert "DELETE Pod/anvilmq-0" in bundle.api.writes()


async def test_a_pod_of_the_right_revision_is_never_deleted(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.pod_ready(ready=False)
    bundle.api.put("Pod", {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}})
    await bundle.converge("StatefulSet", "anvilmq")
    assert ("Pod", "shop", "anvilmq-0") in bundle.api.objects
    assert bundle.reason("Broker", "default") == "PodNotReady"


async def test_a_missing_pod_is_told_with_the_phase_of_its_claim(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.pod_ready(ready=False)
    bundle.api.put("PersistentVolumeClaim", a_claim() | {"status": {"phase": "Pending"}})
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.reason("Broker", "default") == "PodNotReady"
    assert "Pending" in message(bundle, "Ready")
    assert "kubectl describe statefulset anvilmq" in message(bundle, "Ready")


@pytest.mark.parametrize(("said", "reason"), [("SettingsInvalid", "InvalidSpec"), ("SchemaTooNew", "DowngradeRefused")])
async def test_the_last_words_of_the_broker_are_repeated(bundle: Bundle, said: str, reason: str) -> None:
    await bundle.broker_ready()
    bundle.pod_ready(ready=False)
    words = f'a line before\n{{"reason": "{said}", "message": "what is wrong"}}'
    pod: dict[str, Any] = {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}}
    pod["status"] = {"containerStatuses": [{"lastState": {"terminated": {"message": words}}}]}
    bundle.api.put("Pod", pod)
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.reason("Broker", "default", "Stalled") == reason
    assert message(bundle, "Stalled") == f"{said}: what is wrong"


async def test_a_broker_that_is_not_ready_for_ten_minutes_has_passed_its_deadline(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.pod_ready(ready=False)
    bundle.api.put("Pod", {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}})
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.conditions("Broker", "default")["Reconciling"] == "True/Progressing"
    bundle.clock.advance(601_000)
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.conditions("Broker", "default")["Reconciling"] == "False/DeadlineExceeded"


async def test_a_new_broker_is_ready_only_when_it_answers(bundle: Bundle) -> None:
    bundle.wire.is_cut = True
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.conditions("Broker", "default")["Ready"].startswith("False/")
    bundle.wire.is_cut = False
    await bundle.settle(within_s=6)
    assert bundle.reason("Broker", "default") == "Available"


async def test_a_call_that_fails_later_does_not_make_it_unready(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.wire.is_cut = True
    bundle.api.forget()
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == []


# -------------------------------------------------------------------------------------------- the volume


async def test_a_bigger_volume_is_claimed_and_the_stateful_set_made_anew_around_its_pod(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    bundle.api.forget()
    await bundle.bring("Broker", "default")
    assert bundle.api.writes()[:2] == ["PATCH PersistentVolumeClaim/data-anvilmq-0", "DELETE StatefulSet/anvilmq"]
    deletion = next(
        body for call, body in zip(bundle.api.calls, bundle.api.bodies, strict=True) if call.method == "DELETE"
    )
    assert deletion["propagationPolicy"] == "Orphan"
    assert deletion["preconditions"]["uid"]
    (template,) = bundle.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"]["requests"]["storage"] == "20Gi"
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    assert bundle.conditions("Broker", "default")["Reconciling"] == "True/Resizing"
    bundle.api.get("PersistentVolumeClaim", "data-anvilmq-0")["status"]["capacity"]["storage"] = "20Gi"
    await bundle.reconciler.resync.round("shop")
    await bundle.settle()
    assert bundle.conditions("Broker", "default")["Reconciling"] == "False/Done"
    assert bundle.status("Broker", "default")["storage"] == {"requested": "20Gi", "capacity": "20Gi"}
    assert "Resized" in bundle.api.events()


async def test_growth_goes_on_where_a_restart_has_cut_it_short(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    bundle.api.put("PersistentVolumeClaim", a_claim("20Gi"))
    bundle.api.forget()
    await bundle.converge("Broker", "default")
    assert bundle.api.writes()[0] == "DELETE StatefulSet/anvilmq"


async def test_a_403_that_speaks_of_our_rights_is_tried_again(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    bundle.api.fail(403, "cannot patch persistentvolumeclaims", kind="PersistentVolumeClaim", method="PATCH")
    await bundle.bring("Broker", "default")
    assert context.broker_key("shop") in bundle.waiting()
    await bundle.settle(within_s=5)
    assert (
        bundle.api.get("PersistentVolumeClaim", "data-anvilmq-0")["spec"]["resources"]["requests"]["storage"] == "20Gi"
    )


async def test_a_smaller_size_is_a_message_and_nothing_else(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim("30Gi"))
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    await bundle.converge("Broker", "default")
    bundle.pod_ready()
    await bundle.converge("StatefulSet", "anvilmq")
    assert "volumes do not shrink" in message(bundle, "Ready")
    assert bundle.conditions("Broker", "default")["Stalled"] == "False/OK"


async def test_another_class_than_the_volumes_is_stalled(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"storageClassName": "slow"}))
    await bundle.converge("Broker", "default")
    assert bundle.reason("Broker", "default", "Stalled") == "StorageClassMismatch"
    assert bundle.reason("Broker", "default") == "Available"


async def test_changed_defaults_of_the_chart_are_no_mismatch(tmp_path: Path) -> None:
    async with running(tmp_path, storage={"storageClassName": "slow", "accessMode": "ReadWriteOncePod"}) as bundle:
        bundle.api.put("PersistentVolumeClaim", a_claim())
        await bundle.broker_ready()
        assert bundle.conditions("Broker", "default")["Stalled"] == "False/OK"
        (template,) = bundle.api.get("StatefulSet", "anvilmq")["spec"]["volumeClaimTemplates"]
        assert template["spec"]["storageClassName"] == "fast"


async def test_the_volume_goes_with_the_broker_only_when_the_spec_says_so(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"deletionPolicy": "Delete"}))
    await bundle.converge("Broker", "default")
    (owner,) = bundle.api.get("PersistentVolumeClaim", "data-anvilmq-0")["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["uid"]) == ("Broker", bundle.api.get("Broker", "default")["metadata"]["uid"])
    bundle.api.put("Broker", a_broker(storage={"deletionPolicy": "Retain"}))
    await bundle.converge("Broker", "default")
    assert bundle.api.get("PersistentVolumeClaim", "data-anvilmq-0")["metadata"]["ownerReferences"] == []


# ------------------------------------------------------------------------------------------------ tokens


async def test_tokens_are_made_once_and_kept(bundle: Bundle) -> None:
    await bundle.broker_ready()
    before = tokens(bundle)
    assert set(before) == {"admin", "binding"}
    assert secret(bundle, "anvilmq-admin", "token") == before["admin"] != before["binding"]
    assert secret(bundle, "anvilmq-binding", "token") == before["binding"]
    await bundle.converge("Broker", "default")
    assert tokens(bundle) == before


async def test_a_rotated_token_is_given_out_only_when_the_broker_takes_it(bundle: Bundle) -> None:
    await bundle.broker_ready()
    old = tokens(bundle)
    bundle.api.get("Broker", "default")["metadata"]["annotations"] = {"anvilmq.io/rotate-token": "1"}
    bundle.wire.token = old["admin"]
    await bundle.converge("Broker", "default")
    new = tokens(bundle)
    assert (new["binding-previous"], new["admin-previous"]) == (old["binding"], old["admin"])
    assert new["binding"] != old["binding"]
    assert secret(bundle, "anvilmq-binding", "token") == old["binding"]
    assert bundle.conditions("Broker", "default")["Reconciling"] == "True/Progressing"
    await bundle.settle(within_s=6)
    assert secret(bundle, "anvilmq-binding", "token") == old["binding"]
    bundle.wire.token = ""
    await bundle.settle(within_s=6)
    assert secret(bundle, "anvilmq-binding", "token") == new["binding"]
    assert secret(bundle, "anvilmq-admin", "token") == new["admin"]
    assert tokens(bundle) == new, "the former ones stay good until the next rotation"
    bundle.api.forget()
    await bundle.converge("Broker", "default")
    assert bundle.api.writes() == []


async def test_the_next_rotation_ends_the_tokens_of_the_one_before_the_last(bundle: Bundle) -> None:
    await bundle.broker_ready()
    first = tokens(bundle)
    for round_ in ("1", "2"):
        bundle.api.get("Broker", "default")["metadata"]["annotations"] = {"anvilmq.io/rotate-token": round_}
        await bundle.converge("Broker", "default")
        await bundle.settle(within_s=6)
    assert not set(first.values()) & set(tokens(bundle).values())


async def test_tokens_that_somebody_added_are_kept(bundle: Bundle) -> None:
    await bundle.broker_ready()
    mine = {"name": "importer", "token": "t-1", "scopes": [{"scope": "produce", "queues": ["imports"]}]}
    entries = [*yaml.safe_load(secret(bundle, "anvilmq-admin", "tokens.yaml")), mine]
    live = bundle.api.get("Secret", "anvilmq-admin")
    live["data"]["tokens.yaml"] = base64.b64encode(yaml.safe_dump(entries).encode()).decode()
    bundle.api.get("Broker", "default")["metadata"]["annotations"] = {"anvilmq.io/rotate-token": "1"}
    await bundle.converge("Broker", "default")
    await bundle.settle(within_s=6)
    assert mine in yaml.safe_load(secret(bundle, "anvilmq-admin", "tokens.yaml"))


async def test_a_broker_that_turns_to_tls_and_to_another_authority_is_reached_again(bundle: Bundle) -> None:
    await bundle.broker_ready()
    bundle.api.put("Broker", a_broker(tls={"enabled": True}))
    for authority in ("first", "second"):
        bundle.api.put("Secret", a_tls_secret(**{"ca.crt": authority}))
        bundle.wire.tls = (True, authority)
        await bundle.converge("Broker", "default")
        bundle.pod_ready()
        await bundle.settle(within_s=6)
        bundle.api.put("JobScheduler", a_scheduler(authority))
        await bundle.converge("JobScheduler", authority)
        assert bundle.reason("JobScheduler", authority) == "Applied"


async def test_without_an_authority_of_its_own_a_broker_is_reached_over_tls_all_the_same(bundle: Bundle) -> None:
    bundle.api.put("Broker", a_broker(tls={"enabled": True}))
    bundle.api.put("Secret", a_tls_secret())
    bundle.wire.tls = (True, "")
    await bundle.broker_ready()
    assert "ca.crt" not in bundle.api.get("Secret", "anvilmq-binding")["data"]


async def test_the_features_of_the_broker_are_remembered(bundle: Bundle) -> None:
    info = system_service_pb2.GetServerInfoResponse(version="9.9", features=["schedulers", "templates"])
    bundle.wire.answers["GetServerInfo"] = info
    await bundle.broker_ready()
    assert bundle.ctx.registry.brokers["shop"].features == frozenset({"schedulers", "templates"})
    assert bundle.status("Broker", "default")["version"] == "9.9"


async def test_a_read_before_the_event_does_not_swallow_that_the_broker_turned_ready(bundle: Bundle) -> None:
    bundle.api.put("Broker", a_broker())
    await bundle.converge("Broker", "default")
    bundle.api.put("JobScheduler", a_scheduler())
    await bundle.converge("JobScheduler", "nightly")
    bundle.pod_ready()
    await bundle.work(broker_key("shop"))
    await bundle.work(broker_key("shop"))  # reads what the first has written
    await bundle.settle()
    assert bundle.reason("JobScheduler", "nightly") == "Applied"


async def test_a_stateful_set_that_is_made_anew_around_its_pod_leaves_the_broker_ready(bundle: Bundle) -> None:
    await bundle.broker_ready()
    pod: dict[str, Any] = {"metadata": {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}}
    pod["status"] = {"conditions": [{"type": "Ready", "status": "True"}]}
    bundle.api.put("Pod", pod)
    bundle.api.put("PersistentVolumeClaim", a_claim())
    bundle.api.put("Broker", a_broker(storage={"size": "20Gi"}))
    await bundle.converge("Broker", "default")
    assert "status" not in bundle.api.get("StatefulSet", "anvilmq"), "its controller has not seen it yet"
    assert bundle.reason("Broker", "default") == "Available"
