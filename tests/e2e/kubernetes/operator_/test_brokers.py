"""Reconciliation of a Broker's StatefulSet, Service, Secrets and volume."""

import base64
from contextlib import contextmanager

import pytest

from tests.e2e.kubernetes import tokens
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import (
    ADMIN,
    BINDING,
    BROKER,
    CLAIM,
    POD,
    STATEFULSET,
    broker,
    reference,
    scheduler,
)
from tests.e2e.kubernetes.waiting import wait_until


def uid(kubectl, resource):
    return kubectl.get(resource)["metadata"]["uid"]


def claim_template_size(kubectl):
    return kubectl.get(STATEFULSET)["spec"]["volumeClaimTemplates"][0]["spec"]["resources"][
        "requests"
    ]["storage"]


@contextmanager
def broker_on_static_volume(kubectl, *, expandable):
    """Create a Broker on a 1Gi volume that has no provisioner, so that the test controls its
    expansion.
    """
    name = kubectl.namespace
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name},
        "provisioner": "e2e.local/none",
        "allowVolumeExpansion": expandable,
    }
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": name,
        "hostPath": {"path": "/nowhere"},
    }
    volume = {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": spec,
    }
    kubectl.apply(storage_class, volume, broker(storage={"size": "1Gi", "storageClassName": name}))
    try:
        mark_broker_ready(kubectl)
        kubectl.wait("--for=jsonpath={.status.phase}=Bound", CLAIM)
        yield
    finally:
        kubectl("delete", reference(volume), reference(storage_class), "--wait=false")


def test_managed_objects_do_not_inherit_the_brokers_labels(kubectl, operator):
    manifest = broker()
    manifest["metadata"]["labels"] = {"argocd.argoproj.io/instance": "shop", "team": "shop"}
    kubectl.apply(manifest)
    mark_broker_ready(kubectl)
    for resource in ("service/anvilmq", BINDING, STATEFULSET):
        metadata = kubectl.get(resource)["metadata"]
        assert metadata["labels"]["app.kubernetes.io/managed-by"] == "anvilmq-operator"
        assert not {"argocd.argoproj.io/instance", "team", "app.kubernetes.io/instance"} & set(
            metadata["labels"]
        )
        assert [owner["kind"] for owner in metadata["ownerReferences"]] == ["Broker"]


@pytest.mark.thorough
def test_manual_changes_are_reverted_without_waiting_for_a_resync(kubectl, start_operator):
    operator = start_operator(resync_seconds=3600)
    kubectl.apply(broker())
    mark_broker_ready(kubectl)
    claim = uid(kubectl, CLAIM)
    kubectl("delete", STATEFULSET)
    kubectl.wait("--for=create", STATEFULSET)
    assert uid(kubectl, CLAIM) == claim
    kubectl("delete", BINDING)
    kubectl("scale", STATEFULSET, "--replicas=0")
    kubectl.wait("--for=jsonpath={.spec.replicas}=1", STATEFULSET)
    kubectl.wait("--for=create", BINDING)
    assert operator.denied_requests() == []


def test_correcting_a_bad_image_replaces_the_stuck_pod(kubectl, operator):
    kubectl.apply(broker(image="e2e.local/broker:bad"))
    kubectl.wait("--for=create", POD)
    kubectl.apply(broker(image="e2e.local/broker:good"))
    wait_until(
        lambda: kubectl.get(POD)["spec"]["containers"][0]["image"].endswith(":good"),
        "the pod is replaced",
    )


def test_fields_removed_from_the_spec_are_removed_from_managed_objects(kubectl, operator):
    def variables():
        (container,) = kubectl.get(STATEFULSET)["spec"]["template"]["spec"]["containers"]
        return {variable["name"] for variable in container["env"]}

    kubectl.apply(
        broker(
            env=[{"name": "ANVILMQ_MAX_FLOW_NODES", "value": "7"}], networkPolicy={"enabled": True}
        )
    )
    mark_broker_ready(kubectl)
    assert "ANVILMQ_MAX_FLOW_NODES" in variables()
    assert kubectl.exists("networkpolicy/anvilmq")
    kubectl.apply(broker())
    wait_until(lambda: "ANVILMQ_MAX_FLOW_NODES" not in variables(), "the variable is removed")
    kubectl.wait("--for=delete", "networkpolicy/anvilmq")


def test_user_can_take_over_an_implicit_broker_without_conflicts(kubectl, operator):
    kubectl.apply(scheduler())
    mark_broker_ready(kubectl)
    kubectl.apply(
        broker(durability="Relaxed", suspend=False), flags=["--server-side", "--field-manager=shop"]
    )
    wait_until(
        lambda: "anvilmq.io/implicit" not in kubectl.get(BROKER)["metadata"].get("labels", {}),
        "the label is removed",
    )


def test_volume_expands_without_replacing_the_pod(kubectl, operator):
    with broker_on_static_volume(kubectl, expandable=True):
        pod = uid(kubectl, POD)
        kubectl.patch(BROKER, {"spec": {"storage": {"size": "2Gi"}}})
        wait_until(lambda: claim_template_size(kubectl) == "2Gi", "the StatefulSet is recreated")
        kubectl.wait_for_reason(BROKER, "Resizing", type="Reconciling")
        kubectl.patch(CLAIM, {"status": {"capacity": {"storage": "2Gi"}}}, "--subresource=status")
        kubectl.wait_for_reason(BROKER, "Done", type="Reconciling")
        assert kubectl.get(BROKER)["status"]["storage"] == {"requested": "2Gi", "capacity": "2Gi"}
        assert uid(kubectl, POD) == pod


@pytest.mark.thorough
def test_unsupported_expansion_is_reported(kubectl, operator):
    with broker_on_static_volume(kubectl, expandable=False):
        kubectl.patch(BROKER, {"spec": {"storage": {"size": "2Gi"}}})
        kubectl.wait_for_reason(BROKER, "ExpansionRefused", type="Stalled")
        assert claim_template_size(kubectl) == "1Gi"


@pytest.mark.thorough
def test_deleted_broker_is_recreated_on_its_volume_while_schedulers_remain(kubectl, operator):
    kubectl.apply(broker(), scheduler())
    mark_broker_ready(kubectl)
    original, claim = uid(kubectl, BROKER), uid(kubectl, CLAIM)
    kubectl("delete", BROKER)
    wait_until(lambda: uid(kubectl, BROKER) != original, "the Broker is recreated")
    owner = ("get", STATEFULSET, "-o", "jsonpath={.metadata.ownerReferences[0].uid}")
    wait_until(
        lambda: kubectl(*owner) == uid(kubectl, BROKER), "the new Broker owns the StatefulSet"
    )
    assert uid(kubectl, CLAIM) == claim


@pytest.mark.thorough
def test_commands_in_the_guide_add_a_token_and_keep_the_others(kubectl, operator, tmp_path):
    kubectl.apply(broker())
    mark_broker_ready(kubectl)
    before = kubectl.get(ADMIN)["data"]
    entry = "- {name: importer, token: s3cret, scopes: [{scope: read}]}"
    tokens.add_entry(kubectl, entry, tmp_path)

    expected = base64.b64decode(before["tokens.yaml"]) + f"{entry}\n".encode()
    assert kubectl.get(ADMIN)["data"] == before | {
        "tokens.yaml": base64.b64encode(expected).decode()
    }


@pytest.mark.thorough
def test_tokens_survive_a_syntax_error_and_the_deletion_of_a_configured_broker(kubectl, operator):
    def read():
        return base64.b64decode(kubectl.get(ADMIN)["data"]["tokens.yaml"]).decode()

    protected = broker(networkPolicy={"enabled": True})
    kubectl.apply(protected, scheduler())
    mark_broker_ready(kubectl)
    valid = read() + "- {name: importer, token: s3cret, scopes: [{scope: read}]}\n"
    invalid = valid + "- {name: typo, token: other, scopes: [{scope: read, queues: [*]}]}\n"
    for text, reason in ((invalid, "TokensInvalid"), (valid, "OK")):
        kubectl.patch(ADMIN, {"stringData": {"tokens.yaml": text}})
        kubectl.wait_for_reason(BROKER, reason, type="Stalled")
        assert read() == text

    kubectl("delete", BROKER, "--cascade=foreground")
    kubectl.wait_for_reason("jobscheduler/example", "BrokerRequired")
    assert not kubectl.exists(BROKER)
    kubectl.apply(protected)
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("jobscheduler/example", "Applied")
    assert read() == valid


@pytest.mark.thorough
def test_tokens_follow_a_change_of_the_deletion_policy(kubectl, operator):
    kubectl.apply(broker(storage={"deletionPolicy": "Delete"}))
    wait_until(
        lambda: "ownerReferences" in kubectl.get(ADMIN)["metadata"], "the Broker owns the Secret"
    )
    kubectl.apply(broker(storage={"deletionPolicy": "Retain"}))
    wait_until(
        lambda: "ownerReferences" not in kubectl.get(ADMIN)["metadata"], "the Secret has no owner"
    )


@pytest.mark.thorough
def test_delete_policy_deletes_the_claim_with_the_broker(kubectl, operator):
    kubectl.apply(broker(storage={"deletionPolicy": "Delete"}))
    mark_broker_ready(kubectl)
    kubectl.wait("--for=jsonpath={.metadata.ownerReferences[0].kind}=Broker", CLAIM)
    kubectl("delete", BROKER)
    kubectl.wait("--for=delete", POD)
    kubectl.wait("--for=delete", CLAIM)


def test_token_rotation_updates_the_binding_secret(kubectl, operator):
    kubectl.apply(broker())
    mark_broker_ready(kubectl)
    before = kubectl.get(BINDING)["data"]["token"]
    kubectl("annotate", BROKER, "anvilmq.io/rotate-token=1")
    wait_until(lambda: kubectl.get(BINDING)["data"]["token"] != before, "the token has changed")
    assert (
        kubectl.get("secret/anvilmq-admin")["metadata"]["annotations"]["anvilmq.io/rotated"] == "1"
    )
