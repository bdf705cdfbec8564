"""Create, update and delete the cluster."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import chart, images, packages, prerequisites, settings
from tools.cluster.commands import CommandError, exclusive, progress, reporting_activity
from tools.cluster.engine import MANIFESTS, Engine
from tools.cluster.kubectl import Kubectl
from tools.cluster.offline import OfflineEngine

_CREATED: Final = settings.STATE / "created"
"""Marker file that distinguishes a complete cluster from one whose creation was interrupted.

It contains the number of worker nodes.
"""


def select_engine() -> Engine:
    name = settings.engine_name()
    return OfflineEngine() if name == "offline" else Engine(prerequisites.engine_program(name))


@contextmanager
def locked(*, needs_clients: bool = True) -> Iterator[Engine]:
    """Wait for exclusive use of the cluster, and install the required programs. Images alone need
    no clients.
    """
    prerequisites.check(needs_clients=needs_clients)
    engine = select_engine()
    with exclusive(settings.CACHE / "lock", "the cluster"):
        with reporting_activity():
            engine.install()
            if needs_clients:
                packages.install_clients()
        yield engine


@contextmanager
def running() -> Iterator[None]:
    """Provide an up-to-date cluster. Delete it on exit unless it was already running."""
    with locked() as engine:
        keep = is_running(engine)
        try:
            up(engine)
            with engine.network():
                yield
        finally:
            if keep:
                progress(
                    "Leaving the cluster running, as it was before. To delete it, run: make cluster ARGS=down"
                )
            else:
                down(engine)


@contextmanager
def connected() -> Iterator[None]:
    """Use the running cluster without updating it."""
    if not _CREATED.exists():
        raise CommandError("the cluster is not running; start it with `make cluster`")
    with select_engine().network():
        yield


def is_running(engine: Engine) -> bool:
    if not _CREATED.exists():
        return False
    with engine.network():
        return Kubectl().run("get", "--raw=/version", "--request-timeout=30s").returncode == 0


@reporting_activity()
def up(engine: Engine) -> None:
    """Create the cluster if necessary, then install the images and the chart from the working
    tree.
    """
    workers = settings.workers()
    if is_running(engine) and (existing := int(_CREATED.read_text() or 0)) != workers:
        remedy = f"set CLUSTER_WORKERS={existing}, or delete it with `make cluster ARGS=down`"
        raise CommandError(
            f"the running cluster has {existing} worker nodes instead of {workers}; {remedy}"
        )
    images.build(engine, libsql=settings.compiles_libsql())
    images.build_stock(engine)
    if not is_running(engine):
        _create(engine)
    with engine.network():
        if images.load(engine):
            # The tag does not change, so a running operator would keep its old image.
            Kubectl(chart.NAMESPACE)("delete", "pods", f"--selector={chart.OPERATOR_SELECTOR}")
        progress("Installing the chart")
        system = Kubectl("kube-system")
        system("apply", "-f", str(MANIFESTS / "provisioner.yaml"))
        chart.install()
        system.wait_for_rollout("deployment/coredns")
        system.wait("--for=condition=Ready", "pod/provisioner")
    progress("The cluster is ready")


@reporting_activity()
def down(engine: Engine) -> None:
    """Delete the cluster, even if it is only partly created. Cached programs and images remain."""
    progress("Deleting the cluster (under a minute)")
    _delete(engine)


def _delete(engine: Engine) -> None:
    engine.delete_cluster()
    shutil.rmtree(settings.STATE, ignore_errors=True)


def _create(engine: Engine) -> None:
    _delete(engine)
    progress(f"Creating a kind cluster with the {settings.engine_name()} engine")
    settings.AUDIT_LOG.parent.mkdir(parents=True)
    settings.AUDIT_LOG.touch()  # The API server would create a file that only root can read.
    shutil.copy(MANIFESTS / "audit-policy.yaml", settings.AUDIT_LOG.parent)
    if settings.workers():
        settings.VOLUMES.mkdir(exist_ok=True)
    engine.create_cluster()
    with engine.network():
        system = Kubectl("kube-system")
        system("scale", "deployment/coredns", "--replicas=1")
        if settings.workers():
            system.patch(
                "deployment/coredns", {"spec": {"template": {"spec": settings.ON_CONTROL_PLANE}}}
            )
        # manifests/provisioner.yaml defines the default class.
        system("delete", "storageclass/standard")
        system(
            "create",
            "configmap",
            "provisioner",
            f"--from-file={Path(__file__).with_name('provisioner.py')}",
        )
    _CREATED.write_text(str(settings.workers()))
