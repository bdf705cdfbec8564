"""`kubectl anvilmq` reaches a broker that requires TLS and a token, with no other setup."""

import json
import signal

import pytest

from tests.e2e.cli.commands import APP, Running
from tests.e2e.kubernetes.plugin import run, start
from tests.e2e.kubernetes.resources import BROKER, POD, broker
from tests.e2e.kubernetes.tls import tls_secret

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_plugin_manages_jobs_across_a_broker_restart(kubectl, tmp_path):
    assert "no broker is deployed" in run(kubectl, "job list", code=5)
    kubectl.apply(tls_secret(kubectl.namespace), broker(tls={"enabled": True}))
    kubectl.wait_for_reason(BROKER, "Done", type="Reconciling")
    status = run(kubectl, "status")
    assert all(word in status for word in ("True", "Running", "Bound"))
    assert "0/1 nodes are available" not in status

    job_id = run(kubectl, "add demo fail --max-attempts 1")
    checks = {
        finding["check"]: finding["status"]
        for finding in json.loads(run(kubectl, "doctor -o json"))["checks"]
    }
    assert (checks["connection"], checks["workers"]) == ("ok", "warning")
    assert checks["operator"] == "ok"
    demand = kubectl(
        "get",
        "--raw",
        f"/api/v1/namespaces/{kubectl.namespace}/services/anvilmq-headless:http/proxy/demand?queue=demo",
    )
    assert json.loads(demand)["demand"] == 1

    rules = ("--verb=get,create", "--resource=secrets,pods,pods/portforward")
    kubectl(
        "create",
        "role",
        "developer",
        *rules,
        "--resource-name=anvilmq-binding",
        "--resource-name=anvilmq-0",
    )
    kubectl("create", "rolebinding", "developer", "--role=developer", "--user=developer")
    assert run(kubectl, "--as developer job list -o name") == job_id
    assert "using the application token" in run(kubectl, "--as developer queue pause demo", code=6)
    run(kubectl, "queue set demo --max-active 2")

    (tmp_path / "shop.py").write_text(APP)
    with Running(start(kubectl, "worker run shop:app", tmp_path)) as worker:
        run(kubectl, f"job wait {job_id} --timeout 90s", code=1)
        assert run(kubectl, "job list --state failed -o name") == job_id
        kubectl("delete", POD)
        kubectl.wait("--for=create", POD)
        kubectl.wait("--for=condition=Ready", POD)
        assert "42" in run(kubectl, 'add demo double -d {"n":21} --wait --timeout 90s')
        assert worker.stop(signal.SIGINT).code == 0
