"""Install and render the Helm chart from the working tree."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from tools.cluster import images, packages, settings
from tools.cluster.commands import run
from tools.cluster.kubectl import Kubectl

DIRECTORY: Final = settings.ROOT / "charts" / "anvilmq"
RELEASE: Final = "anvilmq"
NAMESPACE: Final = "anvilmq-system"
OPERATOR: Final = "deployment/anvilmq-operator"
OPERATOR_SELECTOR: Final = "app.kubernetes.io/name=anvilmq-operator"


def values(tag: str = images.TAG) -> dict[str, Any]:
    """Return the values that suit the test cluster."""
    # Each build of the working tree has the same tag. After a change of version, the chart would
    # take that unchanged tag for the image of the earlier release.
    is_current = tag == images.TAG
    return {
        "image": {
            "repository": images.REPOSITORY,
            "tag": tag,
            "pullPolicy": "Never",
            "skipVersionCheck": is_current,
        },
        "brokerImage": {"repository": images.REPOSITORY, "tag": tag},
        "brokerDefaults": {
            "imagePullPolicy": "Never",
            "storage": {"size": "1Gi"},
            "resources": settings.POD_REQUESTS,
        },
    }


def install(tag: str = images.TAG) -> None:
    """Install or upgrade the release and wait until the operator is ready."""
    kubectl = create_namespace(NAMESPACE)
    if kubectl.exists(OPERATOR):
        # Helm would report a field conflict if a test had left the operator scaled down.
        kubectl("scale", OPERATOR, "--replicas=1")
    flags = (f"--namespace={NAMESPACE}", "--values=-", "--wait")
    run("helm", "upgrade", "--install", RELEASE, DIRECTORY, *flags, stdin=json.dumps(values(tag)))


@contextmanager
def upgraded(*flags: str) -> Iterator[None]:
    """Change the release's values with these Helm flags, and restore them afterwards."""
    try:
        run(
            "helm",
            "upgrade",
            RELEASE,
            DIRECTORY,
            f"--namespace={NAMESPACE}",
            "--wait",
            "--reuse-values",
            *flags,
        )
        yield
    finally:
        install()


def render(*flags: str, namespace: str = NAMESPACE) -> str:
    """Return the output of `helm template`."""
    # Older versions of Helm would assume a version of Kubernetes that the chart refuses.
    version = f"--kube-version={packages.KUBERNETES_VERSION}"
    return run("helm", "template", RELEASE, DIRECTORY, f"--namespace={namespace}", version, *flags)


def create_namespace(name: str) -> Kubectl:
    """Create a namespace that enforces the restricted Pod Security Standard, unless it exists."""
    metadata = {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    Kubectl().apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}, flags=["--server-side"]
    )
    return Kubectl(name)


def start_operator() -> None:
    """Scale the operator up and wait until it is ready."""
    kubectl = Kubectl(NAMESPACE)
    kubectl("scale", OPERATOR, "--replicas=1")
    kubectl.wait_for_rollout(OPERATOR)


def stop_operator() -> None:
    """Scale the operator down and wait until its pod is deleted."""
    kubectl = Kubectl(NAMESPACE)
    kubectl("scale", OPERATOR, "--replicas=0")
    kubectl.wait("--for=delete", "pod", f"--selector={OPERATOR_SELECTOR}")
