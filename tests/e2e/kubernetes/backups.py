"""A volume for backups, and the guide that restores them."""

from tools.cluster import settings
from tools.cluster.commands import run

GUIDE = "docs/howto/back-up-and-restore.md"
LOCATION = {"claimName": "anvilmq-backups"}
BACKUP_CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "anvilmq-backups"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


def follow(kubectl, script):
    """Run commands from the guide in the test's namespace, and return their output."""
    command = f"kubectl --context=kind-{settings.CLUSTER_NAME} --namespace={kubectl.namespace} "
    return run("bash", "-ec", script.replace("kubectl ", command), timeout=300)
