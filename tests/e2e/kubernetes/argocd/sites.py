"""A real S3 server, and a namespace that Argo CD heals and that keeps its backups there."""

import time

import yaml

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.argocd.application import Application
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import seaweedfs
from tests.support.broker_process import free_ports
from tools.cluster import lifecycle

BACKUP_SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {"name": "anvilmq-backup", "annotations": {"argocd.argoproj.io/sync-wave": "-1"}},
    "stringData": {
        "AWS_ACCESS_KEY_ID": seaweedfs.ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": seaweedfs.SECRET_KEY,
    },
}


class Bucket:
    """A bucket that pods can reach while it is served. It keeps its objects in between."""

    def __init__(self, directory):
        self._directory = directory
        self._host = lifecycle.select_engine().host_address()
        self._ports = free_ports(2)
        endpoint = f"http://{self._host}:{self._ports[0]}"
        self.location = {
            "url": f"s3://{seaweedfs.BUCKET}/shop",
            "endpoint": endpoint,
            "region": "test",
        }

    def served(self):
        return seaweedfs.serve(self._directory, *self._ports, self._host)


class Site:
    """A namespace that is synced from a repository with self-healing, and its bucket."""

    def __init__(self, argocd, kubectl, directory):
        self.kubectl = kubectl
        self.bucket = Bucket(directory)
        # An Application would prune what another one with the same name has left in a different
        # namespace.
        name = kubectl.namespace
        self.app = Application(
            argocd, "shop-jobs", directory / "git", kubectl.namespace, rename=name, heals=True
        )

    def commit(self, broker, *others):
        self.write(broker, *others)
        self.kubectl.wait("--for=create", BROKER)

    def write(self, broker, *others):
        """Commit the manifests without waiting for the Broker, whose namespace may not exist."""
        (self.app.directory / "manifests.yaml").write_text(
            yaml.safe_dump_all([BACKUP_SECRET, broker, *others])
        )
        self.app.commit()

    def add_job(self):
        with pools.connected(self.kubectl) as app:
            return app.ref("reports", "announce").add_sync({"text": "done"}).id


def delete_namespace(kubectl):
    name = f"namespace/{kubectl.namespace}"
    kubectl("delete", name, "--wait=false")

    def is_gone():
        # Unless the namespace changes, Kubernetes first waits for half of the pods' longest grace
        # period, even if they have ended.
        kubectl.run("annotate", name, f"checked={time.monotonic()}", "--overwrite")
        return not kubectl.exists(name)

    wait_until(is_gone, "the namespace is gone", timeout=400)
