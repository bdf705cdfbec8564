"""The command in the Argo CD guide adds the health checks without erasing other settings."""

import pytest

from tests.support.argocd_guide import add_health_checks
from tools.cluster.settings import ROOT


@pytest.mark.parametrize("flags", [[], ["--server-side"]], ids=["client-side", "server-side"])
def test_documented_command_preserves_existing_argocd_cm(kubectl, flags):
    labels = {"app.kubernetes.io/part-of": "argocd"}
    data = {"url": "https://argocd.example.com", "oidc.config": "name: example\n"}
    metadata = {"name": "argocd-cm", "labels": labels}
    kubectl.apply(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}, flags=flags
    )

    add_health_checks(kubectl.namespace)

    scripts = ROOT / "deploy/argocd/resource_customizations/anvilmq.io"
    health_checks = {
        f"resource.customizations.health.anvilmq.io_{kind}": (
            scripts / kind / "health.lua"
        ).read_text()
        for kind in ("Broker", "JobScheduler", "FlowTemplate", "FlowRun", "Queue", "WorkerPool")
    }
    actions = {
        f"resource.customizations.actions.anvilmq.io_{kind}": (
            scripts / kind / "actions.yaml"
        ).read_text()
        for kind in ("JobScheduler", "FlowTemplate")
    }
    config_map = kubectl.get("configmap/argocd-cm")
    assert config_map["data"] == data | health_checks | actions
    assert config_map["metadata"]["labels"] == labels
