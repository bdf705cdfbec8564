"""The operator's finalizer does not block namespace deletion."""

import pytest

from tests.e2e.kubernetes.resources import run, template

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]


def test_namespace_with_a_running_flow_and_no_worker_can_be_deleted(kubectl):
    kubectl.apply(template({"name": "root"}), run())
    kubectl.wait("--for=jsonpath={.status.flowId}", "flowrun/example")
    assert kubectl.get("flowrun/example")["metadata"]["finalizers"] == ["anvilmq.io/finalizer"]
    kubectl("delete", "namespace", kubectl.namespace, "--timeout=180s")
    assert not kubectl.exists(f"namespace/{kubectl.namespace}")
