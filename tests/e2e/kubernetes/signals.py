"""Send signals to processes in the broker's pod."""

from tests.e2e.kubernetes.resources import POD
from tools.cluster import lifecycle, settings

_SIGNAL_ENGINE = """
import os, pathlib, signal, sys
for cmdline in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
    if b"anvilmq_broker.app.engine" in cmdline.read_bytes().split(b"\\0"):
        os.kill(int(cmdline.parent.name), signal.Signals[sys.argv[1]])
        print("sent")
"""


def signal_engine(kubectl, name):
    result = kubectl.exec(POD, "python", "-c", _SIGNAL_ENGINE, name)
    assert result.stdout.split() == ["sent"], result


def kill_container(kubectl, pod=POD):
    """Kill the container from the kind node, because PID 1 ignores a SIGKILL from its own
    namespace.
    """
    # A process can start its work before the kubelet reports its container.
    kubectl.wait("--for=jsonpath={.status.containerStatuses[0].state.running.startedAt}", pod)
    (status,) = kubectl.get(pod)["status"]["containerStatuses"]
    kill = (
        "ctr",
        "--namespace=k8s.io",
        "tasks",
        "kill",
        "--signal=SIGKILL",
        status["containerID"].rpartition("/")[2],
    )
    lifecycle.select_engine()("exec", f"{settings.CLUSTER_NAME}-control-plane", *kill)
