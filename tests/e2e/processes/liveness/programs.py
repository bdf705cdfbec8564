"""Runs each long-lived program as process 1 of a PID namespace, as its container does.

Linux does not deliver a signal to process 1 unless it has a handler, not even its own SIGKILL.
"""

import asyncio
import contextlib
import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import aiohttp

from anvilmq_pods.handlers import MANAGED_POOL
from tests.e2e.processes.operator_.runner_rig import TEMPLATE
from tests.support.broker_process import free_ports
from tests.support.environment import without_settings
from tests.support.waiting import until
from tests.unit.operator_.fake_api import serving
from tests.unit.operator_.harness import write_kubeconfig

NAMES = ("operator", "runner", "broker", "worker", "relay", "dashboard")

_APP = """
import sqlalchemy as sa
from anvilmq import Anvil
from anvilmq.contrib.sqlalchemy import Outbox

app = Anvil()
engine = sa.create_engine("sqlite:///shop.db")
outbox = Outbox(sa.MetaData())
outbox.table.create(engine, checkfirst=True)
outbox.add_relay(app, engine)

@app.job(queue="orders")
async def ship(job, order: int) -> None: ...
"""
# A runner's port and files are fixed, because they belong to its pod.
_RUNNER = """
import sys
from pathlib import Path
from anvilmq_pods.handlers import MANAGED_POOL, Pool
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render import pool
from anvilmq_operator.runner import program, settings
from anvilmq_operator.settings import Access

pool.HTTP_PORT = int(sys.argv[1])
Path("token").write_text("runner")
settings.read_access = lambda: Access(sys.argv[2], Path("token"), Path("ca.crt"))
settings.read_config = lambda: RunnerConfig(Pool("shop", MANAGED_POOL, "uid"), (), 1, ())
sys.exit(program.main())
"""


@functools.cache
def _in_pid_namespace():
    """Return the command that creates a PID namespace, or nothing if the user may not create one.

    Ubuntu's AppArmor denies that to an ordinary user.
    """
    as_root = ["--map-root-user"] if os.geteuid() else []
    command = ["unshare", *as_root, "--pid", "--kill-child"]
    is_allowed = (
        subprocess.run([*command, "true"], capture_output=True, check=False).returncode == 0
    )
    return command if is_allowed else []


class Program:
    """A running program, with its own fake API server."""

    def __init__(self, name, directory, api, broker_url):
        self.api = api
        self._directory = directory
        self._port, grpc_port = free_ports(2)
        self._liveness_path = "/livez" if name == "broker" else "/healthz"
        self._readiness_path = "/healthz" if name == "dashboard" else "/readyz"
        address = f"127.0.0.1:{self._port}"
        arguments = {
            "operator": [
                *("-m", "anvilmq_operator", f"--kubeconfig={write_kubeconfig(directory, api.url)}"),
                *("--manager=a/b", "--broker-image=broker:1", f"--broker-address={broker_url}"),
                f"--http-address={address}",
            ],
            "runner": ["-c", _RUNNER, str(self._port), api.url],
            "broker": [
                *("-m", "anvilmq_broker.app", "--data-dir=data", "--auth=none", "--gateways=1"),
                *(f"--grpc-address=127.0.0.1:{grpc_port}", f"--http-address={address}"),
            ],
            "worker": ["-m", "anvilmq_cli", "worker", "run", "shop:app", f"--http={address}"],
            "relay": ["-m", "anvilmq_cli", "outbox", "relay", "shop:app", f"--http={address}"],
            "dashboard": ["-m", "anvilmq_cli", "dashboard", f"--port={self._port}"],
        }
        environment = without_settings()
        environment["PYTHONPATH"] = str(Path(__file__).with_name("task_control"))
        if name not in ("operator", "broker"):
            environment["ANVILMQ_URL"] = broker_url
        (directory / "shop.py").write_text(_APP)
        with (directory / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*_in_pid_namespace(), sys.executable, *arguments[name]],
                cwd=directory,
                env=environment,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    @property
    def log(self):
        return (self._directory / "log").read_text()

    async def is_ready(self):
        assert self.process.poll() is None, self.log
        return await self._passes(self._readiness_path)

    async def is_live(self):
        """Return whether Kubernetes would leave the container running."""
        return self.process.poll() is None and await self._passes(self._liveness_path)

    async def tasks(self, end=""):
        """Return the names of all tasks by their IDs, and then end those with one name."""
        names = {}
        for path in self._directory.glob("*.tasks"):
            # The process may have exited.
            with contextlib.suppress(OSError, ValueError):
                reader, writer = await asyncio.open_unix_connection(path)
                with contextlib.closing(writer):
                    writer.write(f"{end}\n".encode())
                    names |= json.loads(await reader.readline())
        return names

    async def _passes(self, path):
        url = f"http://127.0.0.1:{self._port}{path}"
        try:
            async with aiohttp.request("GET", url, timeout=aiohttp.ClientTimeout(20)) as response:
                return response.status == 200
        except aiohttp.ClientError, TimeoutError:
            return False


@contextlib.asynccontextmanager
async def running(name, broker_url):
    """Start a program, and yield it once it is ready."""
    async with serving() as api:
        if name == "runner":
            handler = {"name": "work", "queues": ["pods"], "pod": TEMPLATE}
            pool = {"metadata": {"name": MANAGED_POOL}, "spec": {"handlers": [handler]}}
            api.put("WorkerPool", pool)
        # The path of a Unix socket must be short.
        with tempfile.TemporaryDirectory() as directory:
            program = Program(name, Path(directory), api, broker_url)
            try:
                await until(program.is_ready, interval=0.2)
                yield program
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(program.process.pid, signal.SIGKILL)
                program.process.wait()
