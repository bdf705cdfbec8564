"""The manual's commands for the objects that remain after `helm uninstall`."""

import re

import pytest

from bench.pod_scale import control_plane
from tests.e2e.kubernetes import resources
from tools.cluster import chart
from tools.cluster.commands import CommandError, run
from tools.cluster.settings import ROOT

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

GUIDE = ROOT / "docs/howto/install-on-kubernetes.md"


def documented(keyword):
    """Return the guide's one shell block that contains the keyword."""
    (block,) = [
        block for block in re.findall(r"(?s)```sh\n(.*?)```", GUIDE.read_text()) if keyword in block
    ]
    return block


def test_leftovers_can_be_deleted_or_adopted_by_another_release(tmp_path):
    with control_plane.running(tmp_path, chart.DIRECTORY, is_measured=False) as plane:
        namespace = control_plane.NAMESPACE

        def shell(script):
            run("sh", "-ec", f"cd {ROOT}\nexport KUBECONFIG={plane.kubeconfig}\n{script}")

        first = f"{chart.RELEASE} --namespace={chart.NAMESPACE}"
        shell(
            f"helm template {first} charts/anvilmq | kubectl delete --namespace={chart.NAMESPACE} -f -"
        )
        shell(f"helm install {first} charts/anvilmq")
        plane.kubectl.wait("--for=condition=Established", "crd", "--all")
        flow_run = resources.run()
        flow_run["metadata"]["finalizers"] = ["anvilmq.io/finalizer"]
        plane.kubectl.apply(flow_run)
        shell(f"helm uninstall {first}")

        plane.kubectl("delete", "flowrun/example", "--wait=false")
        assert plane.kubectl.exists("flowrun/example")
        shell(documented("finalizers").replace("NAMESPACE", namespace).replace("NAME", "example"))
        assert not plane.kubectl.exists("flowrun/example")

        reinstall = f"helm install second --namespace={namespace} charts/anvilmq"
        with pytest.raises(CommandError, match="invalid ownership metadata"):
            shell(reinstall)
        shell(
            documented("meta.helm.sh").replace("NAMESPACE", namespace).replace("RELEASE", "second")
        )
        shell(reinstall)
        assert plane.kubectl.exists(chart.OPERATOR)
