"""Brokers on a real PostgreSQL server: migration, failover, rolling updates and configuration
errors.
"""

import json

import pytest

from tests.e2e.kubernetes import database, load
from tests.e2e.kubernetes.load import ADDS, under_load
from tests.e2e.kubernetes.plugin import anvilmq, run
from tests.e2e.kubernetes.resources import BINDING, BROKER, STATEFULSET, broker
from tests.e2e.kubernetes.tls import tls_secret
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.postgres import PASSWORD
from tools.cluster import chart, examples, images
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl

pytestmark = pytest.mark.deployed

DEPLOYMENT = "deployment/anvilmq"
PODS = "app.kubernetes.io/component=broker"
WRONG_PASSWORD = "wrong-test-password"


def status(kubectl):
    return kubectl.get(BROKER)["status"]


def change(kubectl, **spec):
    """Patch the Broker, wait until the change is complete, and return the status."""
    kubectl.patch(BROKER, {"spec": spec})
    kubectl.wait("--for=condition=Reconciling=False", BROKER)
    assert kubectl.condition(BROKER, "Stalled")["status"] == "False"
    progress(f"Applied {spec}")
    return status(kubectl)


def get_from_pod(kubectl, pod, path):
    return kubectl(
        "get", "--raw", f"/api/v1/namespaces/{kubectl.namespace}/pods/{pod}:9090/proxy{path}"
    )


@pytest.mark.thorough
@pytest.mark.exclusive
def test_no_job_is_lost_across_migration_failover_upgrade_and_migration_back(kubectl):
    postgres = database.expose(kubectl)
    manifest = broker(tls={"enabled": True}, networkPolicy={"enabled": True})
    kubectl.apply(
        database.CA_SECRET, database.url_secret(), tls_secret(kubectl.namespace), manifest
    )
    kubectl.wait("--for=condition=Ready", BROKER)
    kubectl.apply(*load.fast_worker())
    kubectl.wait_for_rollout(examples.WORKER)
    with under_load(kubectl, "postgres") as traffic:
        # Pausing the queue ensures that the migration has unfinished jobs to move.
        anvilmq(kubectl, "queue pause reports")
        traffic.wait_for_adds(ADDS)
        unclaimed = anvilmq(kubectl, "add idle job")
        assert (
            change(kubectl, storage={"postgres": postgres | {"migrateFromVolume": True}})["store"]
            == "Postgres"
        )
        assert not kubectl.exists(STATEFULSET)
        anvilmq(kubectl, "queue resume reports")

        before = change(kubectl, replicas=3)
        columns = kubectl("get", BROKER, "--no-headers", "--output=wide").split()
        assert columns[-7:-3] == ["3", before["leader"], str(before["epoch"]), "Connected"]
        kubectl.wait("--for=jsonpath={.status.disruptionsAllowed}=1", "pdb/anvilmq")
        for pod in (item["metadata"]["name"] for item in kubectl.list("pods", PODS)):
            assert json.loads(get_from_pod(kubectl, pod, "/demand?queue=idle"))["demand"] == 1
            assert ("anvilmq_jobs{" in get_from_pod(kubectl, pod, "/metrics")) == (
                pod == before["leader"]
            )

        token = kubectl.get(BINDING)["data"]["token"]
        kubectl("annotate", BROKER, "anvilmq.io/rotate-token=1")
        kubectl("delete", "pod", before["leader"], "--wait=false")
        wait_until(
            lambda: status(kubectl).get("leader") not in (None, before["leader"]),
            "another replica leads",
        )
        traffic.wait_for_adds(ADDS)
        assert status(kubectl)["epoch"] > before["epoch"]

        image = images.UPGRADE_IMAGE
        ready_since = kubectl.condition(BROKER)["lastTransitionTime"]
        assert change(kubectl, image=image)["readyReplicas"] == 3
        wait_until(lambda: len(kubectl.list("pods", PODS)) == 3, "the old pods have exited")
        traffic.wait_for_adds(ADDS)
        kubectl.wait("--for=condition=Reachable", BROKER)
        assert run(kubectl, "status").count(f"0 restarts, image {image}") == 3
        assert kubectl.condition(BROKER)["lastTransitionTime"] == ready_since
        assert kubectl.get(BINDING)["data"]["token"] != token

        back = {"migrateFromVolume": None, "migrateToVolume": True}
        assert change(kubectl, replicas=None, storage={"postgres": back})["store"] == "Volume"
        change(kubectl, storage=None)
    assert anvilmq(kubectl, "job list --state waiting -o name") == unclaimed
    assert not any(
        map(
            kubectl.exists,
            (DEPLOYMENT, "pdb/anvilmq", "secret/anvilmq-link", "pod/anvilmq-migrate"),
        )
    )
    wait_until(
        lambda: kubectl("events", f"--for={BROKER}").count("MigrationCompleted") == 2,
        "each migration has one Event",
    )


@pytest.mark.thorough
def test_missing_secrets_and_a_wrong_password_are_reported_until_they_are_fixed(kubectl):
    postgres = database.expose(kubectl)
    kubectl.apply(broker(storage={"postgres": postgres}))
    kubectl.wait_for_reason(BROKER, "SecretMissing", "DatabaseAvailable")
    assert (
        'caSecretRef: secret "anvilmq-postgres-ca" not found'
        in kubectl.condition(BROKER)["message"]
    )
    kubectl.apply(database.CA_SECRET)
    missing = 'secretRef: secret "anvilmq-postgres-app" not found'
    wait_until(
        lambda: missing in kubectl.condition(BROKER)["message"], "the missing URL is reported"
    )

    kubectl.apply(database.url_secret(WRONG_PASSWORD))
    kubectl.wait_for_reason(BROKER, "DatabaseAuthFailed", "DatabaseAvailable")
    kubectl.apply(database.url_secret())
    kubectl.wait("--for=condition=Ready", BROKER)
    output = kubectl.diagnostics() + Kubectl(chart.NAMESPACE)("logs", chart.OPERATOR)
    assert "check the user and password in spec.storage.postgres.secretRef" in output
    assert PASSWORD not in output
    assert WRONG_PASSWORD not in output

    # This Broker has never had a volume, so the operator must create the claim.
    job_id = anvilmq(kubectl, "add idle job")
    assert change(kubectl, storage={"postgres": {"migrateToVolume": True}})["store"] == "Volume"
    assert anvilmq(kubectl, "job list -o name") == job_id
