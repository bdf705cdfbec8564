"""A running broker switches to the operator's certificate, which is then renewed under load."""

import json

import pytest

from tests.e2e.docs import snippets
from tests.e2e.kubernetes import backups, load, plugin, pools, resources
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.deployed, pytest.mark.thorough, pytest.mark.timeout(1500)]

GUIDE = "docs/howto/secure-the-broker.md"
WAIT_S = 400


def job(kubectl, job_id):
    return json.loads(plugin.anvilmq(kubectl, f"job get {job_id} -o json"))


def run_pod(kubectl):
    return plugin.anvilmq(kubectl, "schedule run slow -o name")


def wait_for_state(kubectl, job_id, state):
    wait_until(
        lambda: job(kubectl, job_id)["state"].lower().endswith(state), f"a job is {state}", WAIT_S
    )


def served_expiry(kubectl):
    """Return the expiry of the certificate that the gateway has loaded."""
    path = f"/api/v1/namespaces/{kubectl.namespace}/pods/anvilmq-0:9090/proxy/metrics"
    lines = kubectl("get", f"--raw={path}").splitlines()
    return {line.split()[-1] for line in lines if line.startswith("anvilmq_certificate_expiry")}


def test_switch_and_renewal_neither_lose_nor_repeat_a_job(kubectl):
    pod = {"spec": {"containers": [pools.container("sleep 30")]}}
    scheduler = resources.scheduler("slow", jobTemplate={"pod": pod}, concurrencyPolicy="Allow")
    kubectl.apply(resources.broker(), scheduler, *load.fast_worker())
    kubectl.wait("--for=condition=Ready", BROKER, "jobscheduler/slow")
    kubectl.wait_for_rollout(examples.WORKER)
    running = run_pod(kubectl)
    wait_for_state(kubectl, running, "active")
    waiting = plugin.anvilmq(kubectl, 'add reports note -d "early" --delay 20s')

    (commands,) = snippets.read(GUIDE, "### Switch a running broker", "## See who changed")
    backups.follow(kubectl, commands.text)
    kubectl("rollout", "restart", examples.WORKER)
    kubectl.wait_for_rollout(examples.WORKER)
    pools.only_pod(kubectl, "app.kubernetes.io/name=reports-worker")

    for job_id in (running, waiting, run_pod(kubectl)):
        wait_for_state(kubectl, job_id, "completed")
        assert job(kubectl, job_id)["starts"] == 1

    uid, expiry = kubectl.get(POD)["metadata"]["uid"], served_expiry(kubectl)
    with load.under_load(kubectl, "renewal"):
        (commands,) = snippets.read(GUIDE, "The operator renews", "To use your own certificate")
        backups.follow(kubectl, commands.text)
        wait_until(lambda: served_expiry(kubectl).isdisjoint(expiry), "a renewal", WAIT_S)
    assert kubectl.get(POD)["metadata"]["uid"] == uid
    assert job(kubectl, running)["starts"] == 1
