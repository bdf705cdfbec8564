"""The manifests that the previous release's `import cronjobs` wrote are still valid."""

import subprocess
import sys

from tests.compatibility.broker import BASELINE


def test_imported_manifests_pass_lint():
    manifests = BASELINE / "imported-cronjobs.yaml"
    command = [sys.executable, "-m", "anvilmq_cli", "schedule", "lint", manifests]
    lines = subprocess.check_output(command, text=True).splitlines()
    assert [line.split(": ", 1)[1] for line in lines] == ["clean.up: ok", "export: ok"]
