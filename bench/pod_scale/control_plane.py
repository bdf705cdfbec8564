"""Runs etcd, the Kubernetes API server and the controller manager as local processes, without a
scheduler or a node.
"""

import json
import os
import secrets
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tests.support.certificates import self_signed
from tools.cluster import chart, packages, settings
from tools.cluster.commands import run
from tools.cluster.kubectl import Kubectl

HOST: Final = "localhost"
NAMESPACE: Final = "bench"

_PREFIX: Final = settings.CACHE / "control-plane"
_PACKAGES: Final = (f"kubernetes-server={packages.KUBERNETES_VERSION}", "etcd=3.4.16")
_CONTROLLERS: Final = "deployment,garbagecollector,job,pvc-protection,replicaset,serviceaccount,statefulset,ttl-after-finished"
_CONTROLLER_QPS: Final = 1_000
"""At the default of 20 requests per second, the Job controller would limit a loop to about four
pods per second.
"""
_FRUGAL_FLAGS: Final[dict[str, object]] = {"enable-priority-and-fairness": "false"}
_AUDIT_POLICY: Final = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    # Each request is logged once, when it arrives, even if it is a watch or a log stream that stays
    # open.
    "omitStages": ["ResponseStarted", "ResponseComplete"],
    "rules": [{"level": "Metadata", "userGroups": ["system:serviceaccounts"]}],
}


@dataclass(frozen=True)
class _LocalKubectl(Kubectl):
    kubeconfig: Path = Path()

    def _command(self, args: Sequence[str]) -> Sequence[str]:
        cache = f"--cache-dir={self.kubeconfig.with_name('kubectl-cache')}"
        return [
            "kubectl",
            f"--kubeconfig={self.kubeconfig}",
            cache,
            f"--namespace={self.namespace}",
            *args,
        ]


class ControlPlane:
    """The address, the files and the administrator's credentials of a control plane."""

    def __init__(self, directory: Path) -> None:
        (self.port,) = free_ports(1)
        self.url = f"https://{HOST}:{self.port}"
        self.token = secrets.token_hex(16)
        self.directory = directory
        self.certificate, self.key = directory / "tls.crt", directory / "tls.key"
        self.audit_log, self.kubeconfig = directory / "audit.log", directory / "kubeconfig"
        self.kubectl: Kubectl = _LocalKubectl(NAMESPACE, self.kubeconfig)

    def account_directory(self, namespace: str, account: str) -> Path:
        """Write a service account's token and the CA certificate, as the kubelet would mount them
        in a pod.
        """
        directory = self.directory / account
        directory.mkdir(exist_ok=True)
        token = _LocalKubectl(namespace, self.kubeconfig)(
            "create", "token", account, "--duration=24h"
        )
        (directory / "token").write_text(token)
        (directory / "ca.crt").write_bytes(self.certificate.read_bytes())
        return directory


@contextmanager
def running(
    directory: Path, chart_directory: Path, *, is_measured: bool = True
) -> Iterator[ControlPlane]:
    """Start an empty control plane, and apply the chart's default manifests to it.

    One that is not measured saves CPU time, and has no audit log.
    """
    packages.install_clients()
    packages.install_from_conda(_PREFIX, *_PACKAGES)
    plane = ControlPlane(directory)
    _write_credentials(plane)
    with ExitStack() as stack:

        def start(program: str, flags: dict[str, object]) -> None:
            command = [
                str(_PREFIX / "bin" / program),
                *(f"--{name}={value}" for name, value in flags.items()),
            ]
            log = stack.enter_context((directory / f"{program}.log").open("wb"))
            environment = None if is_measured else os.environ | {"GOGC": "400"}
            stack.callback(
                stack.enter_context(
                    subprocess.Popen(command, stdout=log, stderr=log, env=environment)
                ).kill
            )

        etcd, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        start("etcd", _etcd_flags(directory, etcd, peer))
        start(
            "kube-apiserver",
            _api_server_flags(plane, etcd)
            | (_audit_flags(plane) if is_measured else _FRUGAL_FLAGS),
        )
        wait_until(lambda: plane.kubectl("get", "--raw=/readyz"), "the API server is ready")
        for namespace in (chart.NAMESPACE, NAMESPACE):
            plane.kubectl("create", "namespace", namespace)
        manifests = run(
            "helm", "template", chart.RELEASE, chart_directory, f"--namespace={chart.NAMESPACE}"
        )
        _LocalKubectl(chart.NAMESPACE, plane.kubeconfig)("create", "-f", "-", stdin=manifests)
        plane.kubectl.wait("--for=condition=Established", "crd", "--all")
        # The garbage collector would take up to 30 seconds to discover CRDs that are created after
        # it has started.
        start("kube-controller-manager", _controller_flags(plane))
        plane.kubectl.wait("--for=create", "serviceaccount/default")
        yield plane


def _write_credentials(plane: ControlPlane) -> None:
    pair = self_signed("bench", HOST)
    plane.key.write_bytes(pair.key)
    plane.certificate.write_bytes(pair.certificate)
    cluster = {"server": plane.url, "certificate-authority": str(plane.certificate)}
    kubeconfig = {
        "clusters": [{"name": "bench", "cluster": cluster}],
        "users": [{"name": "bench", "user": {"token": plane.token}}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "current-context": "bench",
    }
    plane.kubeconfig.write_text(json.dumps(kubeconfig))


def _etcd_flags(directory: Path, url: str, peer_url: str) -> dict[str, object]:
    return {
        "data-dir": directory / "etcd",
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": peer_url,
        "unsafe-no-fsync": "true",
    }


def _api_server_flags(plane: ControlPlane, etcd_url: str) -> dict[str, object]:
    tokens = plane.directory / "tokens.csv"
    tokens.write_text(f"{plane.token},admin,admin,system:masters\n")
    return {
        "etcd-servers": etcd_url,
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",
        "secure-port": plane.port,
        "tls-cert-file": plane.certificate,
        "tls-private-key-file": plane.key,
        "token-auth-file": tokens,
        "authorization-mode": "RBAC",
        "service-account-issuer": plane.url,
        "service-account-key-file": plane.certificate,
        "service-account-signing-key-file": plane.key,
        "service-cluster-ip-range": "10.96.0.0/24",
    }


def _audit_flags(plane: ControlPlane) -> dict[str, object]:
    policy = plane.directory / "audit-policy.json"
    policy.write_text(json.dumps(_AUDIT_POLICY))
    return {"audit-policy-file": policy, "audit-log-path": plane.audit_log}


def _controller_flags(plane: ControlPlane) -> dict[str, object]:
    return {
        "kubeconfig": plane.kubeconfig,
        "controllers": _CONTROLLERS,
        "kube-api-qps": _CONTROLLER_QPS,
        "kube-api-burst": _CONTROLLER_QPS,
        "leader-elect": "false",
        "secure-port": 0,
    }
