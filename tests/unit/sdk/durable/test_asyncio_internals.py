"""A worker notices when asyncio no longer has a private name that durable handlers rely on."""

import json
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import renamed_asyncio


def run_with_renamed(name):
    command = [sys.executable, "-P", Path(renamed_asyncio.__file__), name]
    process = subprocess.run(command, capture_output=True, text=True, check=True)
    return json.loads(process.stdout.splitlines()[-1]), process.stderr


@pytest.mark.parametrize(
    "name",
    [
        "_fut_waiter",
        "_callbacks",
        "_children",
        "_wait",
        "fs",
        "_timeout_handler",
        "_is_base_error",
        "_run",
    ],
)
def test_worker_reports_a_renamed_attribute_and_holds_only_jobs_with_branches(name):
    outcome, log = run_with_renamed(name)
    assert (outcome["states"], outcome["effects"]) == (["cancelled", "delayed"], [])
    assert f"Python {platform.python_version()}" in outcome["held"]
    assert log.startswith("asyncio_unsupported: ")


def test_renaming_an_attribute_that_the_sdk_does_not_use_changes_nothing():
    outcome, log = run_with_renamed("_must_cancel")
    assert (outcome, log) == ({"states": ["cancelled", "cancelled"], "effects": [], "held": ""}, "")
