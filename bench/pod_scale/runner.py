"""Runs the managed runner as a local process, with the settings and the account that the operator
gave its pod.
"""

import os
import subprocess
import urllib.request
from typing import Final

from bench import usage
from bench.pod_scale.control_plane import HOST, NAMESPACE, ControlPlane
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tools.cluster.commands import progress

ACCOUNT: Final = "anvilmq-pool-anvilmq-runner"

_DEPLOYMENT: Final = f"deployment/{ACCOUNT}"
_LAUNCHER: Final = """
import runpy, sys
from anvilmq_operator import settings
from anvilmq_operator.render import pool
settings.SERVICE_ACCOUNT, pool.CONFIG_FILE, pool.HTTP_PORT = sys.argv[1], sys.argv[2], int(sys.argv[3])
runpy.run_module("anvilmq_operator.runner", run_name="__main__")
"""
"""A runner has no settings for the paths and the port that are fixed in its pod."""


class Runner:
    """A runner whose CPU time and peak memory include those of the processes that it has
    replaced.
    """

    def __init__(self, plane: ControlPlane, python: str, broker_url: str) -> None:
        self.log = plane.directory / "runner.log"
        self._plane, self._python, self._broker_url = plane, python, broker_url
        self._process: subprocess.Popen[bytes] | None = None
        self._earlier_cpu_s = self._earlier_peak_mib = 0.0

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Wait for the runner's Deployment, start the process, and wait until it is ready."""
        plane, (port,) = self._plane, free_ports(1)
        plane.kubectl.wait("--for=create", _DEPLOYMENT)
        template = plane.kubectl.get(_DEPLOYMENT)["spec"]["template"]
        account = plane.account_directory(NAMESPACE, ACCOUNT)
        (account / "config").write_text(
            template["metadata"]["annotations"]["anvilmq.io/runner-config"]
        )
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith("ANVILMQ_")
        }
        own = {
            item["name"]: item["value"]
            for item in template["spec"]["containers"][0]["env"]
            if "value" in item
        }
        del own["ANVILMQ_TOKEN_FILE"]
        addresses = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(plane.port)}
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [self._python, "-c", _LAUNCHER, account, account / "config", str(port)],
                env=inherited | own | addresses | {"ANVILMQ_URL": self._broker_url},
                stdout=log,
                stderr=log,
            )
        wait_until(lambda: self._is_ready(port), "the runner is ready")
        progress(f"The runner is process {self.pid}")

    def restart(self) -> None:
        """Stop the runner with SIGTERM, as a rollout does, and start another one."""
        assert self._process is not None
        self._earlier_peak_mib = self.peak_mib()
        self._process.terminate()
        # The process is not reaped yet, so that its CPU time can still be read.
        wait_until(
            lambda: os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT),
            "the runner has exited",
        )
        self._earlier_cpu_s = self.cpu_s()
        assert self._process.wait() == 0, self.log.read_text()[-4_000:]
        self.start()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def check(self) -> None:
        """Fail if the runner has exited."""
        has_exited = self._process is not None and self._process.poll() is not None
        assert not has_exited, f"the runner exited:\n{self.log.read_text()[-4_000:]}"

    def cpu_s(self) -> float:
        return self._earlier_cpu_s + usage.cpu_s(self.pid)

    def peak_mib(self) -> float:
        return max(self._earlier_peak_mib, usage.memory_mib(self.pid)["peak_mib"])

    def _is_ready(self, port: int) -> bool:
        self.check()
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=30).close()
        except OSError:
            return False
        return True
