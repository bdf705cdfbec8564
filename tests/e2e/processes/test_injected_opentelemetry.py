"""The programs work with the instrumentation that the OpenTelemetry Operator injects into pods."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import injected_packages
from tests.support.broker_process import BrokerProcess, without_settings
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

BIN = Path(sys.executable).parent
BRANCH_TESTS = [
    f"tests/unit/sdk/durable/test_durable_{name}.py" for name in ("cancellation", "waits")
]


@pytest.fixture(scope="module")
def injected(tmp_path_factory):
    """Return the variables of an instrumented pod that exports nothing."""
    target = tmp_path_factory.mktemp("injected")
    injected_packages.install(target)
    hook = target / injected_packages.HOOK
    exporters = {f"OTEL_{kind}_EXPORTER": "none" for kind in ("TRACES", "METRICS", "LOGS")}
    return exporters | {"PYTHONPATH": f"{hook}{os.pathsep}{target}"}


def test_job_runs_across_a_restart_with_every_program_instrumented(injected, tmp_path):
    def anvilmq(*arguments):
        finished = subprocess.run(
            [BIN / "anvilmq", *arguments], env=env, capture_output=True, text=True, timeout=120
        )
        assert finished.returncode == 0, finished.stdout + finished.stderr
        return finished.stdout.strip()

    def run_job():
        job_id = anvilmq("add", "reports", "build", "--data=7", "--timeout=60s", "--quiet")
        anvilmq("job", "wait", job_id, "--timeout=60s")

    log = tmp_path / "worker.log"
    with BrokerProcess(tmp_path, settings=injected) as broker, log.open("w") as output:
        env = without_settings() | injected | {"ANVILMQ_URL": broker.url}
        command = [BIN / "anvilmq", "worker", "exec", "--queues=reports", "--", "cat"]
        with subprocess.Popen(command, env=env, stderr=output) as worker:
            try:
                run_job()
                assert broker.stop() == 0
                wait_until(lambda: "session_broken" in log.read_text())
                broker.start()
                run_job()
                anvilmq("doctor")
            finally:
                worker.terminate()
    assert "Traceback" not in broker.log.read_text()
    records = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
    assert {record["logger"] for record in records} == {"anvilmq.session"}


def test_durable_handlers_branches_behave_as_without_instrumentation(injected):
    command = [BIN / "pytest", "--quiet", "-p", "no:cacheprovider", *BRANCH_TESTS]
    # The inherited value `only` would deselect these tests.
    environment = os.environ | injected | {"ANVILMQ_TEST_THOROUGH": "1"}
    finished = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stdout[-5_000:]
