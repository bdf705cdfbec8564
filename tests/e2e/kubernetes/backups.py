"""A volume for backups, and the guide that restores them."""

import re
import sys
from pathlib import Path, PurePosixPath

from tests.e2e.kubernetes import plugin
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
    flags = f"--context=kind-{settings.CLUSTER_NAME} --namespace={kubectl.namespace} "
    # A plugin's flags must follow its name.
    script = re.sub("kubectl (anvilmq )?", rf"\g<0>{flags}", script)
    path = f"PATH={Path(sys.executable).parent}:$PATH"
    return run("bash", "-ec", f"{path}\n{script}", timeout=300)


def back_up(kubectl):
    """Make a backup, and return its file name."""
    return PurePosixPath(plugin.anvilmq(kubectl, "admin backup -q")).name


def restore(kubectl, name, flags=""):
    """Run `kubectl anvilmq restore`, and return its output."""
    return plugin.run(kubectl, f"restore {name} --yes --timeout 8m {flags}")


def job_ids(kubectl, queue="reports"):
    return set(plugin.anvilmq(kubectl, f"job list --queue {queue} --all --output name").split())
