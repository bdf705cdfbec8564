"""Every file of examples/kubernetes in one namespace: a Broker with TLS, its worker, schedules, a template and a run of it.

The Broker is changed no more than a small cluster needs, see `samples.broker`; the definitions not at all.
"""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any, Final

import pytest

from tests.e2e.kubernetes import samples
from tests.e2e.kubernetes.kubectl import Done, Kubectl, Object
from tests.e2e.kubernetes.operator_.process import wait_until
from tests.support import certificates

pytestmark = pytest.mark.rung("L4")

DEFINITIONS: Final = samples.definitions()
OURS: Final = [f"{each['kind']}/{each['metadata']['name']}".lower() for each in (samples.broker(), *DEFINITIONS)]
RUN: Final = "flowrun/import-sample"
CODE: Final = Path(__file__).with_name("pods") / "catalogue.py"
NO_SECRET: Final = "Secret anvilmq-tls is missing; create it with tls.crt, tls.key and ca.crt"


@pytest.fixture(scope="module")
def kubectl(operator: Kubectl, shared: Kubectl) -> Kubectl:
    """The namespace. Its Broker turns to TLS when it is at work already, so that the operator has to follow it."""
    wanted = samples.broker()
    plain = {**wanted, "spec": {**wanted["spec"], "tls": {"enabled": False}}}
    sync(shared, plain)
    shared.wait("--for=condition=Ready", "broker/default", seconds=120)
    sync(shared, wanted, *DEFINITIONS)
    shared.wait(f"--for=jsonpath={{.status.conditions[?(@.type=='Ready')].message}}={NO_SECRET}", "broker/default")
    shared.apply(
        tls_secret(shared.namespace), *samples.worker(CODE.read_text(encoding="utf-8"), "catalogue,files,images")
    )
    shared.wait("--for=condition=Ready", "broker/default", seconds=120)
    shared.rolled_out(samples.WORKER)
    return shared


def sync(kubectl: Kubectl, *objects: Object) -> None:
    """Apply them as Argo CD does when it is told `ServerSideApply=true`."""
    content = json.dumps({"apiVersion": "v1", "kind": "List", "items": list(objects)})
    kubectl(*AS_ARGO, "-f", "-", content=content)


AS_ARGO: Final = (
    "apply",
    "--server-side",
    "--field-manager=argocd-controller",
    "--force-conflicts",
    "--validate=strict",
)


def tls_secret(namespace: str) -> Object:
    """What the Certificate of the sample would become."""
    made = certificates.self_signed("anvilmq", "anvilmq", f"anvilmq.{namespace}.svc")
    values = {"tls.crt": made.certificate, "tls.key": made.key, "ca.crt": made.certificate}
    data = {name: base64.b64encode(value).decode() for name, value in values.items()}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "anvilmq-tls"},
        "type": "kubernetes.io/tls",
        "data": data,
    }


def add(kubectl: Kubectl, *environment: str) -> Done:
    """Add a job by the Service, in the worker's pod, and wait for what comes of it."""
    words = ("anvilmq", "add", "images", "thumbnails", "--data", '{"day": "today"}', "--wait", "--timeout", "10s")
    return kubectl.shell(samples.WORKER, "env", *environment, *words)


def test_the_broker_is_what_its_file_says(kubectl: Kubectl) -> None:
    pod = kubectl.get("pod/anvilmq-0")
    (container,) = pod["spec"]["containers"]
    assert {"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"} in container["env"]
    assert pod["metadata"]["labels"]["team"] == "platform"
    assert pod["spec"]["terminationGracePeriodSeconds"] == 90
    assert kubectl.get("pvc/data-anvilmq-0")["status"]["capacity"] == {"storage": "50Gi"}
    policy = kubectl.get("networkpolicy/anvilmq")
    assert [len(rule["from"]) for rule in policy["spec"]["ingress"]] == [3, 1]


def test_a_producer_and_a_worker_meet_over_tls(kubectl: Kubectl) -> None:
    done = add(kubectl)
    assert (done.code, json.loads(done.out or "null")) == (0, {"day": "today"}), done


@pytest.mark.parametrize(
    ("wrong", "said"),
    [("ANVILMQ_URL=anvilmq://anvilmq:50051", "If it requires TLS"), ("ANVILMQ_CA_FILE=", "is not trusted")],
    ids=["without TLS", "by another authority"],
)
def test_who_does_not_ask_for_tls_or_trusts_others_alone_is_told_so(kubectl: Kubectl, wrong: str, said: str) -> None:
    done = add(kubectl, wrong)
    assert (done.code, done.out) == (5, ""), done
    assert said in done.err


def test_the_operator_reaches_the_broker_over_tls(kubectl: Kubectl) -> None:
    definitions = [name for name in OURS if not name.startswith(("broker/", "flowrun/"))]
    kubectl.wait("--for=condition=Ready", *definitions)
    kubectl.wait("--for=condition=Succeeded", RUN, seconds=120)


@pytest.mark.parametrize("what", OURS)
def test_once_converged_a_sync_would_change_nothing(kubectl: Kubectl, what: str) -> None:
    kubectl.wait("--for=condition=Reconciling=False", what, seconds=120)
    (wanted,) = [each for each in (samples.broker(), *DEFINITIONS) if _name(each) == what]
    live = kubectl.get(what)
    dry = json.loads(kubectl(*AS_ARGO, "--dry-run=server", "-o", "json", "-f", "-", content=json.dumps(wanted)))
    assert _bare(dry) == _bare(live)


def test_a_renewed_certificate_and_a_rotated_token_reach_the_broker_and_all_who_connect(kubectl: Kubectl) -> None:
    before = kubectl.get("secret/anvilmq-binding")["data"]
    kubectl.apply(tls_secret(kubectl.namespace))
    kubectl("annotate", "broker/default", "anvilmq.io/rotate-token=1")

    def is_given_out() -> bool:
        now = kubectl.get("secret/anvilmq-binding")["data"]
        return all(now[key] != before[key] for key in ("ca.crt", "token"))

    # The operator gives the token out once it has connected with it, so by the new authority.
    wait_until(is_given_out, "the broker has read its new files", within_s=120)
    wait_until(lambda: add(kubectl).code == 0, "the worker's pod has them too", within_s=120)
    assert kubectl.get("pod/anvilmq-0")["status"]["containerStatuses"][0]["restartCount"] == 0


def _name(each: Object) -> str:
    return f"{each['kind']}/{each['metadata']['name']}".lower()


def _bare(each: Object) -> dict[str, Any]:
    kept = {key: value for key, value in each["metadata"].items() if key not in ("managedFields", "resourceVersion")}
    return {**each, "metadata": kept}
