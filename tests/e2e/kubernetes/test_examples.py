"""Run all of examples/kubernetes in one namespace, on a Broker with TLS."""

import json
from pathlib import Path
from typing import Any, Final

import pytest

from tests.e2e.kubernetes.resources import BINDING, BROKER, CLAIM, POD, reference
from tests.e2e.kubernetes.tls import tls_secret
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples
from tools.cluster.kubectl import Kubectl, Object

pytestmark = pytest.mark.deployed

DEFINITIONS: Final = examples.definitions()
MANIFESTS: Final = {reference(manifest): manifest for manifest in (examples.broker(), *DEFINITIONS)}
RUN: Final = "flowrun/import-example"
CODE: Final = Path(__file__).with_name("pods") / "echo_handlers.py"
ARGO_FLAGS: Final = ("--server-side", "--field-manager=argocd-controller", "--force-conflicts")


@pytest.fixture(scope="module")
def kubectl(shared: Kubectl) -> Kubectl:
    """Enable TLS on a Broker that is already running, so that the operator has to reconnect."""
    manifest = examples.broker()
    plaintext = {**manifest, "spec": {**manifest["spec"], "tls": {"enabled": False}}}
    sync(shared, plaintext)
    shared.wait("--for=condition=Ready", BROKER)
    sync(shared, manifest, *DEFINITIONS)
    wait_until(
        lambda: "anvilmq-tls" in shared.condition(BROKER)["message"],
        "the missing Secret is reported",
    )
    shared.apply(
        tls_secret(shared.namespace),
        *examples.worker(CODE.read_text(encoding="utf-8"), "catalogue,files,images"),
    )
    shared.wait("--for=condition=Ready", BROKER)
    shared.wait_for_rollout(examples.WORKER)
    return shared


def sync(kubectl: Kubectl, *objects: Object) -> None:
    """Apply objects as Argo CD does with `ServerSideApply=true`."""
    kubectl.apply(*objects, flags=ARGO_FLAGS)


def run_job(kubectl: Kubectl, *environment: str):
    """Add a job from the worker's pod and wait for its result."""
    args = (
        "anvilmq",
        "add",
        "images",
        "thumbnails",
        "--data",
        '{"day": "today"}',
        "--wait",
        "--timeout",
        "10s",
    )
    return kubectl.exec(examples.WORKER, "env", *environment, *args)


def test_broker_objects_match_the_manifest(kubectl: Kubectl) -> None:
    pod = kubectl.get(POD)
    (container,) = pod["spec"]["containers"]
    assert {"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"} in container["env"]
    assert pod["metadata"]["labels"]["team"] == "platform"
    assert pod["spec"]["terminationGracePeriodSeconds"] == 90
    assert kubectl.get(CLAIM)["status"]["capacity"] == {"storage": "50Gi"}
    policy = kubectl.get("networkpolicy/anvilmq")
    assert [len(rule["from"]) for rule in policy["spec"]["ingress"]] == [3, 2]


def test_producer_and_worker_connect_over_tls(kubectl: Kubectl) -> None:
    result = run_job(kubectl)
    assert (result.returncode, json.loads(result.stdout or "null")) == (0, {"day": "today"}), result


@pytest.mark.parametrize(
    ("variable", "remedy"),
    [
        ("ANVILMQ_URL=anvilmq://anvilmq:50051", "anvilmqs://"),
        ("ANVILMQ_CA_FILE=", "ANVILMQ_CA_FILE"),
    ],
    ids=["without TLS", "untrusted CA"],
)
def test_tls_misconfiguration_is_reported_with_a_remedy(
    kubectl: Kubectl, variable: str, remedy: str
) -> None:
    result = run_job(kubectl, variable)
    assert (result.returncode, result.stdout) == (5, ""), result
    assert remedy in result.stderr


def test_operator_connects_over_tls(kubectl: Kubectl) -> None:
    definitions = [name for name in MANIFESTS if not name.startswith(("broker/", "flowrun/"))]
    kubectl.wait("--for=condition=Ready", *definitions)
    kubectl.wait("--for=condition=Succeeded", RUN)
    wait_until(
        lambda: "Succeeded" in str(kubectl.get(RUN)["metadata"].get("annotations")),
        "the outcome is recorded",
    )


@pytest.mark.parametrize("resource", MANIFESTS)
def test_sync_changes_nothing_after_convergence(kubectl: Kubectl, resource: str) -> None:
    kubectl.wait("--for=condition=Reconciling=False", resource)
    manifest = MANIFESTS[resource]
    live = kubectl.get(resource)
    dry_run = json.loads(
        kubectl(
            "apply",
            *ARGO_FLAGS,
            "--dry-run=server",
            "-o",
            "json",
            "-f",
            "-",
            stdin=json.dumps(manifest),
        )
    )
    assert _comparable(dry_run) == _comparable(live)


def test_certificate_and_token_rotate_without_a_restart(kubectl: Kubectl) -> None:
    before = kubectl.get(BINDING)["data"]
    kubectl.apply(tls_secret(kubectl.namespace))
    kubectl("annotate", BROKER, "anvilmq.io/rotate-token=1")

    def is_published() -> bool:
        current = kubectl.get(BINDING)["data"]
        return all(current[key] != before[key] for key in ("ca.crt", "token"))

    # The operator publishes the token only after it has connected with the new token and
    # certificate.
    wait_until(is_published, "the binding has the new credentials")
    wait_until(lambda: run_job(kubectl).returncode == 0, "the worker's pod has the new credentials")
    assert kubectl.get(POD)["status"]["containerStatuses"][0]["restartCount"] == 0


def _comparable(manifest: Object) -> dict[str, Any]:
    metadata = {
        key: value
        for key, value in manifest["metadata"].items()
        if key not in ("managedFields", "resourceVersion")
    }
    # The status changes whenever a schedule fires.
    return {**manifest, "metadata": metadata, "status": None}
