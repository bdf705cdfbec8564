"""One `kubectl apply` runs a scheduled command in a stock image."""

import json

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.test_plugin import anvilmq, run
from tools.cluster import examples, images

pytestmark = pytest.mark.deployed


def test_one_apply_runs_a_scheduled_stock_image(kubectl):
    pools.allow_any_pod(kubectl)
    pool, scheduler = examples.load("hello.yaml")
    pool["spec"]["handlers"][0]["pod"]["spec"]["containers"][0]["image"] = images.STOCK
    scheduler["spec"] |= {"schedule": "*/10 * * * * *", "concurrencyPolicy": "Forbid"}
    kubectl.apply(pool, scheduler)

    kubectl.wait("--for=condition=Ready", "workerpool/hello", timeout=300)
    kubectl.wait("--for=condition=RunsHealthy", "jobscheduler/hello", timeout=300)
    job = json.loads(anvilmq(kubectl, "job list --state completed -o json"))["items"][0]
    assert "Hello from AnvilMQ" in anvilmq(kubectl, f"job logs {job['jobId']}")
    (pod,) = kubectl.list("pods", f"{pools.JOB_PODS}={job['jobId']}")
    assert pod["metadata"]["name"] in anvilmq(kubectl, f"job get {job['jobId']}")
    assert "NoWorker" not in kubectl("events")
    assert "hello: Available, 1/1 replicas ready" in run(kubectl, "status")
    assert "hello: Available" in anvilmq(kubectl, "doctor")
