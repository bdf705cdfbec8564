"""Adapts the recipes in examples/releases to the test cluster, with a database that records who
used it.
"""

import json
import os
import re
import shutil

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images
from tools.cluster.settings import ROOT

RECIPES = ROOT / "examples/releases"
VERSIONS = [
    f"1.{14 + number}.0" for number in range(1 + int(os.environ.get("ANVILMQ_TEST_UPGRADES", "10")))
]
# A command succeeds if the database has a file with its name. It then waits for as long as there is
# a file hold-COMMAND. If there is a file slow-COMMAND, it takes ten seconds to stop.
PROGRAM = """
import signal, sys, time, urllib.error, urllib.request
url, version, command = sys.argv[1:]
def stop(*_):
    try:
        urllib.request.urlopen(f"{url}/slow-{command}")
        time.sleep(10)
        urllib.request.urlopen(f"{url}/{command}?stopped={version}")
    finally:
        sys.exit(1)
signal.signal(signal.SIGTERM, stop)
urllib.request.urlopen(f"{url}/{command}?started={version}")
try:
    while command == "serve" or urllib.request.urlopen(f"{url}/hold-{command}"):
        time.sleep(0.5)
except urllib.error.HTTPError:
    urllib.request.urlopen(f"{url}/{command}?finished={version}")
"""


class Database:
    """A file server whose request log is the history of a namespace's releases."""

    def __init__(self, kubectl):
        self._kubectl = kubectl
        pools.allow_any_pod(kubectl)
        container = pools.container(
            "cd /tmp && touch migrate unlock serve && exec python3 -m http.server 8000"
        )
        container["readinessProbe"] = {"tcpSocket": {"port": 8000}, "periodSeconds": 1}
        spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
        kubectl.apply(
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "database"}, "spec": spec}
        )
        kubectl.wait("--for=condition=Ready", "pod/database")
        self._url = f"http://{kubectl.get('pod/database')['status']['podIP']}:8000"

    def copy_recipe(self, name, destination, version="1.14.0"):
        """Copy a directory of the recipes at this version, and replace the application's image with
        PROGRAM.
        """
        shutil.copytree(RECIPES / name, destination, dirs_exist_ok=True)
        command = f'image: "{images.STOCK}", command: [python3, -c, {json.dumps(PROGRAM)}, "{self._url}", '
        for path in destination.rglob("*.yaml"):
            text = path.read_text().replace("1.14.0", version)
            path.write_text(
                re.sub(
                    r'image: "registry.example.com/shop:(.*?)"',
                    lambda tag: f'{command}"{tag[1]}"]',
                    text,
                )
            )

    def run(self, command):
        """Run `touch` or `rm` on one of the files."""
        self._kubectl("exec", "database", "--", "sh", "-c", f"cd /tmp && {command}")

    def history(self):
        """Return entries such as "migrate finished 1.14.0", in order."""
        return [
            " ".join(match)
            for match in re.findall(
                r'GET /(\w+)\?(\w+)=(\S+) HTTP/1.1" 200', self._kubectl("logs", "database")
            )
        ]

    def wait_for(self, entry, after=0):
        """Wait for an entry beyond the first `after`, and return all entries beyond them."""
        wait_until(lambda: entry in self.history()[after:], f"the database has seen {entry}", 300)
        return self.history()[after:]


def migration(version):
    return [
        f"{command} {stage} {version}"
        for command in ("migrate", "unlock")
        for stage in ("started", "finished")
    ]


def release(version):
    return [*migration(version), f"serve started {version}"]


def interrupted(version):
    """Return the history of a migration that was cancelled, and was slow to stop."""
    return [
        f"{entry} {version}"
        for entry in ("migrate started", "migrate stopped", "unlock started", "unlock finished")
    ]


def without_serving(history):
    return [entry for entry in history if not entry.startswith("serve")]


def wait_until_in_line(kubectl, flow_run):
    def is_in_line():
        return kubectl.exists(flow_run) and "waiting for a concurrency slot" in str(
            kubectl.get(flow_run).get("status")
        )

    wait_until(is_in_line, f"{flow_run} is waiting for its slot", 240)
