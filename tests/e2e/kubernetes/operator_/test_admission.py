"""A write that the API server denies appears in the owner's status until it is allowed."""

import pytest

from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import (
    BROKER,
    CLAIM,
    broker,
    reference,
    run,
    scheduler,
    template,
)
from tests.e2e.kubernetes.waiting import wait_until

ENABLED = {"enabled": True}
POSTGRES = {"secretRef": {"name": "anvilmq-postgres-app"}}
OPERATOR = "system:serviceaccount:default:anvilmq-operator"


class Policy:
    """Denies the operator's writes to each resource for which the namespace has a label."""

    def __init__(self, kubectl):
        self._kubectl = kubectl

    def deny(self, *resources):
        labels = (f"deny-{resource}=true" for resource in ("services", *resources))
        self._kubectl("label", "--overwrite", "namespace", self._kubectl.namespace, *labels)
        probe = (
            "create",
            "service",
            "clusterip",
            "probe",
            "--tcp=1",
            "--dry-run=server",
            f"--as={OPERATOR}",
        )
        wait_until(lambda: "frozen" in self._kubectl.run(*probe).stderr, "the policy is in effect")
        if "services" not in resources:
            self.allow("services")

    def allow(self, resource):
        self._kubectl("label", "namespace", self._kubectl.namespace, f"deny-{resource}-")

    def allow_once_reported(self, resource, owner=BROKER, condition="Stalled"):
        def is_reported():
            conditions = self._kubectl.get(owner)["status"].get("conditions", ())
            return any(
                item["type"] == condition and f"{resource} are frozen" in item["message"]
                for item in conditions
            )

        wait_until(is_reported, f"{owner} reports that {resource} are denied")
        self.allow(resource)


@pytest.fixture
def policy(kubectl, credentials):
    header = {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "metadata": {"name": kubectl.namespace},
    }
    rule = {
        "apiGroups": ["*"],
        "apiVersions": ["*"],
        "operations": ["CREATE", "UPDATE", "DELETE"],
        "resources": ["*"],
    }
    spec = {
        "matchConstraints": {
            "namespaceSelector": {
                "matchLabels": {"kubernetes.io/metadata.name": kubectl.namespace}
            },
            "resourceRules": [rule | {"scope": "Namespaced"}],
        },
        "matchConditions": [
            {"name": "operator", "expression": f"request.userInfo.username == '{OPERATOR}'"}
        ],
        "validations": [
            {
                "expression": "!(('deny-' + request.resource.resource) in namespaceObject.metadata.labels)",
                "messageExpression": "request.resource.resource + ' are frozen'",
            }
        ],
    }
    binding = {"policyName": kubectl.namespace, "validationActions": ["Deny"]}
    objects = [
        header | {"kind": "ValidatingAdmissionPolicy", "spec": spec},
        header | {"kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    ]
    kubectl.apply(*objects)
    yield Policy(kubectl)
    kubectl("delete", *map(reference, objects))


def test_objects_of_a_broker_on_a_volume(kubectl, policy, start_operator):
    first = ("serviceaccounts", "secrets", "services", "statefulsets")
    later = ("networkpolicies", "persistentvolumeclaims")
    policy.deny("brokers", *first, *later, "pods")
    start_operator(resync_seconds=1)
    kubectl.apply(scheduler())
    policy.allow_once_reported("brokers", "jobscheduler/example", "Ready")
    for resource in first:
        policy.allow_once_reported(resource)
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("jobscheduler/example", "Applied")

    kubectl.patch(
        BROKER, {"spec": {"networkPolicy": ENABLED, "storage": {"deletionPolicy": "Delete"}}}
    )
    for resource in later:
        policy.allow_once_reported(resource)
    kubectl.wait("--for=jsonpath={.metadata.ownerReferences[0].kind}=Broker", CLAIM)

    kubectl.patch(
        BROKER, {"spec": {"storage": {"postgres": POSTGRES | {"migrateFromVolume": True}}}}
    )
    policy.allow_once_reported("pods")
    kubectl.wait("--for=create", "pod/anvilmq-migrate")
    kubectl.wait_for_reason(BROKER, "OK", type="Stalled")


@pytest.mark.thorough
def test_objects_of_a_broker_on_postgres(kubectl, policy, start_operator):
    policy.deny("poddisruptionbudgets", "deployments")
    start_operator(resync_seconds=1)
    kubectl.apply(broker(storage={"postgres": POSTGRES}, replicas=2))
    for resource in ("poddisruptionbudgets", "deployments"):
        policy.allow_once_reported(resource)
    kubectl.wait_for_reason(BROKER, "OK", type="Stalled")
    assert kubectl.exists("deployment/anvilmq")


@pytest.mark.thorough
def test_deletion_of_an_expired_run(kubectl, policy, start_operator, broker):
    policy.deny("flowruns")
    start_operator()
    kubectl.apply(template({"name": "root"}), run(ttlSecondsAfterFinished=0))
    mark_broker_ready(kubectl)
    wait_until(lambda: rpc.process_jobs(broker), "the flow has run")
    policy.allow_once_reported("flowruns", "flowrun/example", "Reconciling")
    kubectl.wait("--for=delete", "flowrun/example")


@pytest.mark.thorough
def test_quota_appears_in_kubectl_get_and_as_an_event(kubectl, start_operator):
    kubectl("create", "quota", "services", "--hard=services=1")
    start_operator()
    kubectl.apply(scheduler())
    wait_until(lambda: "RequestDenied" in kubectl("get", BROKER), "the Broker reports the denial")
    wait_until(
        lambda: "exceeded quota" in kubectl("events", f"--for={BROKER}"), "the Broker has an Event"
    )
    kubectl("delete", "quota", "services")
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("jobscheduler/example", "Applied")
