"""Run the operator as a local process that authenticates as the chart's service account."""

import base64
import json
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx

from anvilmq_operator.controllers.context import RESYNC
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tests.support.environment import without_settings
from tools.cluster import chart
from tools.cluster.kubectl import Kubectl


class Credentials(NamedTuple):
    directory: Path
    api_server: tuple[str, int]
    namespace: str | None


def create_credentials(directory: Path, namespace: str | None = None) -> Credentials:
    """Write a token and CA certificate for an operator that watches one namespace or, by default,
    all of them.
    """
    kubectl = Kubectl(chart.NAMESPACE)
    if namespace:
        # The installed release's account has a ClusterRole, so bind the Role to an account in
        # another namespace.
        kubectl = Kubectl("default")
        templates = ("--show-only=templates/rbac.yaml", "--show-only=templates/serviceaccount.yaml")
        manifests = chart.render(
            *templates, f"--set=watchNamespaces={{{namespace}}}", namespace=kubectl.namespace
        )
        Kubectl()("apply", "--server-side", "-f", "-", stdin=manifests)
    cluster = json.loads(
        kubectl("config", "view", "--raw", "-o", "jsonpath={.clusters[0].cluster}")
    )
    (directory / "token").write_text(
        kubectl("create", "token", "anvilmq-operator", "--duration=2h")
    )
    (directory / "ca.crt").write_bytes(base64.b64decode(cluster["certificate-authority-data"]))
    url = urlsplit(cluster["server"])
    return Credentials(directory, (url.hostname, url.port), namespace)


class OperatorProcess:
    """An operator whose broker pods are never scheduled. Keyword arguments become command-line
    flags.
    """

    def __init__(
        self, credentials: Credentials, api_server: tuple[str, int] | None = None, **options: object
    ) -> None:
        (self._http_port,) = free_ports(1)
        self.log = credentials.directory / f"operator-{self._http_port}.log"
        self.python = sys.executable
        self._api_server = api_server or credentials.api_server
        self._process: subprocess.Popen[bytes] | None = None
        defaults = credentials.directory / "broker-defaults.yaml"
        defaults.write_text("podTemplate: {nodeSelector: {anvilmq.io/no-such: node}}\n")
        options.setdefault("manager", f"{chart.NAMESPACE}/{chart.RELEASE}")
        options |= {
            "broker_image": "e2e.local/broker:1",
            "broker_defaults": defaults,
            "http_address": f"127.0.0.1:{self._http_port}",
            "service_account": credentials.directory,
            "watch_namespace": credentials.namespace,
        }
        self._flags = [
            f"--{name.replace('_', '-')}={value}"
            for name, value in options.items()
            if value is not None
        ]

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start the process and wait until it is ready."""
        host, port = self._api_server
        inherited = without_settings()
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [self.python, "-m", "anvilmq_operator", *self._flags],
                env=inherited
                | {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": str(port)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        wait_until(self._is_ready, "the operator is ready")

    def stop(self) -> int:
        """Send SIGTERM and return the exit code. Fail if shutdown takes most of the pod's 30-second
        grace period.
        """
        assert self._process is not None
        self._process.terminate()
        return self._process.wait(25)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def metric(self, name: str, label: str) -> float:
        """Sum the samples of a metric that have a label, such as 'code="403"'."""
        samples = [
            line
            for line in self._get("/metrics").splitlines()
            if line.startswith(name) and label in line
        ]
        return sum(float(sample.rpartition(" ")[2]) for sample in samples)

    def wait_for_resync(self) -> None:
        """Wait for two resyncs to end, so that at least one has run from start to finish."""
        resyncs = ("anvilmq_operator_reconcile_seconds_count", f'kind="{RESYNC}"')
        target = self.metric(*resyncs) + 2
        wait_until(lambda: self.metric(*resyncs) >= target, "the operator has resynced")

    def denied_requests(self) -> list[str]:
        # The API server also returns 403 until it has discovered newly installed CRDs. The operator
        # retries those calls.
        lines = [
            line
            for line in self.log.read_text().splitlines()
            if "cannot find RESTMapping" not in line
        ]
        return [line for line in lines if '"code": 403' in line or "orbidden" in line]

    def _get(self, path: str) -> str:
        url = f"http://127.0.0.1:{self._http_port}{path}"
        return httpx.get(url, timeout=30, trust_env=False).raise_for_status().text

    def _is_ready(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, f"the operator exited:\n{self.log.read_text()[-4000:]}"
        try:
            self._get("/readyz")
        except httpx.HTTPError:
            return False
        return True


def mark_broker_ready(kubectl: Kubectl) -> None:
    """Report the unscheduled pod as ready, as a kubelet would, and wait until the Broker is
    available.
    """
    kubectl.wait("--for=create", POD)
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    kubectl.patch(POD, {"status": status}, "--subresource=status")
    kubectl.wait_for_reason(BROKER, "Available")
