"""A saga, an approval loop and a fan-out give the same results on DBOS and on AnvilMQ, across a
killed worker.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bench.peers import install
from bench.workflows import DBOS_VERSION
from tests.support import postgres
from tests.support.broker_process import BrokerProcess

ROOT = Path(__file__).parents[3]


@pytest.fixture(params=["dbos", "anvilmq"])
def system(request, tmp_path):
    """Provide the system's name and address, and the import path of its program."""
    if request.param == "dbos":
        packages = install.python_packages("dbos", f"dbos=={DBOS_VERSION}")
        yield "dbos", postgres.server().create_database(), f"{ROOT}{os.pathsep}{packages}"
    else:
        with BrokerProcess(tmp_path) as broker:
            yield "anvilmq", broker.url, str(ROOT)


@pytest.mark.timeout(900)
def test_workflows_have_the_same_results_and_side_effects(system, tmp_path):
    name, url, import_path = system
    command = [sys.executable, "-m", "tests.e2e.dbos.program", name, url, tmp_path]
    environment = os.environ | {"PYTHONPATH": import_path}
    runs = [
        subprocess.run(command, env=environment, stdout=subprocess.PIPE, timeout=400, check=False)
        for _ in range(4)
    ]

    assert [run.returncode for run in runs] == [-signal.SIGKILL] * 3 + [0]
    assert json.loads(runs[-1].stdout.splitlines()[-1]) == {
        "saga": "undone after charge",
        "approvals": [True, False, True, None],
        "fan_out": [
            ["pay-a", "pay-b", "pay-c"],
            ["receipt-pay-a", "receipt-pay-b", "receipt-pay-c"],
        ],
    }
    effects = (tmp_path / "journal").read_text().splitlines()
    assert effects[:7] == ["reserve", "reserve", "charge", "release", "apologise", "read", "pay"]
    assert sorted(effects[7:]) == [
        "pay-a",
        "pay-a",
        "pay-b",
        "pay-c",
        "receipt-pay-a",
        "receipt-pay-b",
        "receipt-pay-c",
    ]
