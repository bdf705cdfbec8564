"""Paths, names and environment variables of the cluster tools."""

import os
import shutil
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CACHE: Final = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "anvilmq-e2e"
HELM_VERSION: Final = os.environ.get("CLUSTER_HELM") or "4.2.0"
PROGRAMS: Final = CACHE / f"programs-helm-{HELM_VERSION}"
STATE: Final = CACHE / "cluster"
"""Directory for files that are deleted with the cluster."""
KUBECONFIG: Final = STATE / "kubeconfig"
AUDIT_LOG: Final = STATE / "audit" / "audit.log"
VOLUMES: Final = STATE / "volumes"

PYTHON_VERSION: Final = "3.14"
"""The Python version of the images."""

CLUSTER_NAME: Final = "anvilmq-e2e"
CONTROL_PLANE: Final = f"{CLUSTER_NAME}-control-plane"
ON_CONTROL_PLANE: Final = {
    "nodeSelector": {"kubernetes.io/hostname": CONTROL_PLANE},
    "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
}
"""Pod settings for the pods that must outlive any worker node."""
STORAGE_CLASS: Final = "e2e-local"
POD_REQUESTS: Final = {"requests": {"cpu": "50m"}}
"""Resources for test pods. A pod without a CPU request is starved on a busy machine."""
DOCKER_SOCKET: Final = Path("/var/run/docker.sock")
CGROUP_V2: Final = Path("/sys/fs/cgroup/cgroup.controllers")
"""A file that exists only with cgroup v2."""


def engine_name() -> str:
    """Return "docker", "podman" or "offline". The choice never depends on a network request."""
    if name := os.environ.get("CLUSTER_ENGINE"):
        if name not in ("docker", "podman", "offline"):
            raise SystemExit(
                f"error: CLUSTER_ENGINE must be docker, podman or offline, got {name!r}"
            )
        return name
    if has_docker():
        return "docker"
    if os.geteuid() == 0 and shutil.which("apt-get") and not CGROUP_V2.exists():
        return "offline"
    return "podman" if shutil.which("podman") else "docker"


def workers() -> int:
    """Return the number of worker nodes. Without any, all pods run on the control plane."""
    value = os.environ.get("CLUSTER_WORKERS") or "0"
    if not value.isdecimal():
        raise SystemExit(f"error: CLUSTER_WORKERS must be a number such as 2, got {value!r}")
    return int(value)


def build_flags() -> list[str]:
    """Return the extra flags for building images."""
    return os.environ.get("CLUSTER_BUILD_FLAGS", "").split()


def compiles_libsql() -> bool:
    """Return whether the cluster's image includes the libSQL library, which takes minutes to
    compile.
    """
    value = os.environ.get("CLUSTER_LIBSQL") or "1"
    if value not in ("0", "1"):
        raise SystemExit(f"error: CLUSTER_LIBSQL must be 0 or 1, got {value!r}")
    return value == "1"


def skip_libsql_by_default() -> None:
    os.environ["CLUSTER_LIBSQL"] = os.environ.get("CLUSTER_LIBSQL") or "0"


def has_docker() -> bool:
    """Return whether Docker is installed and has a socket to connect to."""
    return bool(
        shutil.which("docker") and (os.environ.get("DOCKER_HOST") or DOCKER_SOCKET.exists())
    )


def expose_plugin() -> None:
    """Let kubectl find the anvilmq plugin of this virtual environment."""
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


def environment() -> dict[str, str]:
    """Return the environment for subprocesses, in which kubectl and Helm see only the test
    cluster.
    """
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith("HELM_KUBE")
    }
    return inherited | {
        "KUBECONFIG": str(KUBECONFIG),
        "PATH": f"{PROGRAMS / 'bin'}{os.pathsep}{os.environ['PATH']}",
        "GOGC": "400",  # With fewer garbage collections, kubectl needs a quarter less CPU time.
    }
