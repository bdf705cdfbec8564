"""Stopping the operator before it has started watching resources."""

import signal
import subprocess
import sys
from pathlib import Path

from tests.support.broker_process import free_ports
from tests.support.environment import without_settings

TIMEOUT_S = 30.0


def test_operator_exits_on_sigterm_while_waiting_for_its_crds(tmp_path: Path) -> None:
    api_port, http_port = free_ports(2)
    inherited = without_settings()
    account = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(api_port)}
    flags = [
        "--manager",
        "ns/release",
        "--broker-image",
        "broker:1",
        "--http-address",
        f"127.0.0.1:{http_port}",
    ]
    with subprocess.Popen(
        [sys.executable, "-m", "anvilmq_operator", *flags],
        env=inherited | account,
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        output = next(line for line in process.stdout if "kinds_not_served" in line or not line)
        process.send_signal(signal.SIGTERM)
        rest = process.stdout.read()
        assert process.wait(TIMEOUT_S) == 0, output + rest
        assert "operator_stopped" in rest
