"""Run Redis and Argo CD's repo server, plugin server and application controller as local
processes.
"""

import secrets
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.e2e.kubernetes.waiting import wait_until
from tests.support.argocd_guide import add_health_checks
from tests.support.broker_process import free_ports
from tools.cluster import settings
from tools.cluster.commands import run
from tools.cluster.packages import install_from_conda

PREFIX = settings.CACHE / "argocd"
HOST = "127.0.0.1"


def install():
    install_from_conda(PREFIX, "argocd-cli=3.4.3", "redis-server=7.2", "kustomize=5")


def configure(kubectl):
    """Create Argo CD's settings and default project, then add the AnvilMQ health checks."""
    labels = {"app.kubernetes.io/part-of": "argocd"}
    kubectl.apply(
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": "argocd-cm", "labels": labels},
        },
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "argocd-secret", "labels": labels},
            "stringData": {"server.secretkey": secrets.token_hex()},
        },
        {
            "apiVersion": "argoproj.io/v1alpha1",
            "kind": "AppProject",
            "metadata": {"name": "default"},
            "spec": {
                "sourceRepos": ["*"],
                "destinations": [{"server": "*", "namespace": "*"}],
                "clusterResourceWhitelist": [{"group": "*", "kind": "*"}],
            },
        },
    )
    add_health_checks(kubectl.namespace)


@contextmanager
def running(
    directory, namespace=None, plugin=settings.ROOT / "deploy/argocd/plugin", api_port=None
):
    """Start the servers, and provide the repo server's address. Each one writes its log to NAME.log
    in the directory.

    Without a namespace, the application controller is not started, and no cluster is needed. The
    API server is started only with an `api_port`.
    """
    redis_port, repo_port, repo_metrics_port, controller_port, api_metrics_port = free_ports(5)
    redis = [PREFIX / "bin/redis-server", "--bind", HOST, "--save", ""]
    argocd = [PREFIX / "bin/argocd", f"--redis={HOST}:{redis_port}", "--logformat=text"]
    repo_server = [
        *argocd,
        f"--address={HOST}",
        f"--port={repo_port}",
        f"--metrics-address={HOST}",
        f"--metrics-port={repo_metrics_port}",
        "--disable-tls",
    ]
    controller = [
        *argocd,
        f"--repo-server={HOST}:{repo_port}",
        "--repo-server-plaintext",
        f"--metrics-port={controller_port}",
        "--persist-resource-health",
        # Argo CD does not react when a CRD becomes established, so it would wait two minutes for
        # its next poll.
        "--app-resync=10",
        "--app-resync-jitter=0",
        "--self-heal-timeout-seconds=1",
    ]
    api_server = [
        *argocd,
        f"--repo-server={HOST}:{repo_port}",
        "--repo-server-plaintext",
        f"--address={HOST}",
        f"--port={api_port}",
        f"--metrics-address={HOST}",
        f"--metrics-port={api_metrics_port}",
        "--insecure",
        "--disable-auth",
    ]
    environment = _environment(directory, namespace)
    with ExitStack() as stack:

        def start(name, command, port):
            log = directory / f"{name}.log"
            with log.open("wb") as output:
                env = environment | {"ARGOCD_BINARY_NAME": f"argocd-{name}"}
                process = subprocess.Popen(
                    command, cwd=directory, env=env, stdout=output, stderr=output
                )
            stack.enter_context(process)
            stack.callback(process.kill)
            wait_until(
                lambda: process.poll() is not None or not port or _is_listening(port),
                f"{name} is listening",
            )
            assert process.poll() is None, log.read_text()

        start("redis", [*redis, "--port", str(redis_port)], redis_port)
        start("cmp-server", [argocd[0], f"--config-dir-path={plugin}"], None)
        start("repo-server", repo_server, repo_port)
        wait_until((directory / "anvilmq.sock").exists, "the plugin server is listening")
        if namespace:
            start("application-controller", controller, controller_port)
        if api_port:
            start("server", api_server, api_port)
        yield f"{HOST}:{repo_port}"


def _environment(directory, namespace):
    kubeconfig = str(directory / "kubeconfig")
    if namespace:
        shutil.copy(settings.KUBECONFIG, kubeconfig)
        run(
            "kubectl",
            f"--kubeconfig={kubeconfig}",
            "config",
            "set-context",
            "--current",
            f"--namespace={namespace}",
        )
    paths = (
        "HOME",
        "TMPDIR",
        "ARGOCD_SSH_DATA_PATH",
        "ARGOCD_TLS_DATA_PATH",
        "ARGOCD_PLUGINSOCKFILEPATH",
    )
    return dict.fromkeys(paths, str(directory)) | {
        "PATH": f"{Path(sys.executable).parent}:{settings.environment()['PATH']}:{PREFIX / 'bin'}",
        "KUBECONFIG": kubeconfig,
        "ARGOCD_FAKE_IN_CLUSTER": "true",  # Use the kubeconfig in place of a pod's service account.
        "ARGOCD_GPG_ENABLED": "false",
        "ARGOCD_ASK_PASS_SOCK": "askpass.sock",
        "ARGOCD_SYNC_WAVE_DELAY": "1",
        "GOGC": "400",
    }


def _is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
