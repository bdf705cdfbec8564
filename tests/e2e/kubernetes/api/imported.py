"""Imports the sample CronJobs."""

import json
import subprocess
import sys

import yaml

from tests.e2e.kubernetes.pools import RESTRICTED
from tools.cluster import images, settings


def sample_cronjobs(namespace):
    """Return the sample CronJobs with an image and a security context that the test cluster
    accepts.
    """
    cronjobs = yaml.safe_load(
        (settings.ROOT / "tests/support/cronjobs.yaml").read_text(encoding="utf-8")
    )["items"]
    for cronjob in cronjobs:
        cronjob["metadata"]["namespace"] = namespace
        pod = cronjob["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            container |= {"image": images.STOCK, "securityContext": RESTRICTED}
    return cronjobs


def import_samples(namespace, *options):
    command = [sys.executable, "-m", "anvilmq_cli", "import", "cronjobs", *options]
    cronjobs = json.dumps(sample_cronjobs(namespace))
    return subprocess.run(
        command, input=cronjobs, capture_output=True, text=True, check=True
    ).stdout
