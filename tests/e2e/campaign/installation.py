"""Runs a broker, an operator and a runner for one namespace."""

import asyncio
import contextlib
import json
import os
import signal

import aiohttp

from anvilmq.admin import Admin
from anvilmq.rpc.connection import Settings, create_transport
from bench.pod_scale.api import path
from bench.pod_scale.control_plane import HOST
from bench.pod_scale.runner import ACCOUNT
from tests.e2e.campaign import launcher
from tests.e2e.kubernetes import resources
from tests.support.broker_process import BrokerProcess, free_ports
from tools.cluster import chart

PARTS = ("broker", "operator", "runner")
MAX_CONCURRENT_UPGRADES = 2


async def until(condition, description, seconds=240):
    """Return the first true result of an async function. The time limit only detects a hang."""
    for _ in range(seconds * 2):
        if result := await condition():
            return result
        await asyncio.sleep(0.5)
    raise AssertionError(f"timed out waiting until {description}")


class Installation:
    """The processes of a namespace. Their logs are in `directory`.

    The operator also watches the `neighbours`, for whose Brokers the same broker process responds.
    If there is a `proxy_port`, the operator and the runner reach the API server through it.

    Attributes:
        admin: A client of the broker's public API.
        broker_image: The default image of the next operator that starts.
        broker_defaults: Its `brokerDefaults`.
        runner_image: Its image for runners.
        runner_defaults: Its `runnerDefaults`.
    """

    def __init__(
        self,
        plane,
        api,
        namespace,
        *,
        neighbours=(),
        receiver_url=None,
        has_finalizers=True,
        proxy_port=None,
    ):
        self.namespace = namespace
        self.broker_image = "campaign.local/broker:1"
        self.broker_defaults = {}
        self.runner_image = "campaign.local/operator:1"
        self.runner_defaults = {}
        self.upgrade_timeout_s = 6
        self.directory = plane.directory / namespace
        self.directory.mkdir()
        self._namespaces = [namespace, *neighbours]
        self._plane = plane
        self._api = api
        self._receiver_url = receiver_url
        self._has_finalizers = has_finalizers
        self._proxy_port = proxy_port
        self._broker = BrokerProcess(self.directory, settings={"ANVILMQ_DURABILITY": "relaxed"})
        self._broker_settings = dict(self._broker.settings)
        self._ports = dict(zip(("operator", "runner"), free_ports(2), strict=True))
        self._processes = {}

    @contextlib.asynccontextmanager
    async def running(self):
        """Create the namespace, and start its broker and its operator."""
        async with self.prepared():
            for namespace in self._namespaces:
                await self._api.create(path(namespace, "brokers"), resources.broker())
            await self.start("broker")
            await self.start("operator")
            yield self

    @contextlib.asynccontextmanager
    async def prepared(self):
        """Create the namespace, and kill its processes on exit."""
        for namespace in self._namespaces:
            await self._api.create(path("", "namespaces"), {"metadata": {"name": namespace}})
        transport = create_transport(Settings(address=self._broker.url))
        self.admin = Admin(transport, timeout_s=3)
        try:
            yield self
        finally:
            for part in list(self._processes):
                await self.stop(part, signal.SIGKILL)
            await transport.close()

    def configure_broker(self, variables):
        """Give the next broker the variables of its pod, except for ports and authentication."""
        settings = variables | self._broker_settings
        settings["ANVILMQ_DATA_DIR"] = variables["ANVILMQ_DATA_DIR"]
        del settings["ANVILMQ_TOKENS_FILE"]
        self._broker.settings = settings

    async def start(self, part):
        """Start a process, and wait until it is ready."""
        await self.launch(part)
        await self.wait_until_ready(part)

    async def launch(self, part):
        if part == "broker":
            self._broker.start(wait=False)
            self._processes[part] = self._broker.process
        elif part == "operator":
            self._processes[part] = await self._start_operator()
        else:
            self._processes[part] = await self._start_runner()

    async def is_ready(self, part):
        # A runner is ready only while it has a broker.
        address = (
            self._broker.http_address if part == "broker" else f"127.0.0.1:{self._ports[part]}"
        )
        with contextlib.suppress(aiohttp.ClientError, TimeoutError):
            async with aiohttp.request("GET", f"http://{address}/readyz") as response:
                return response.ok
        return False

    async def wait_until_ready(self, part):
        async def is_ready():
            assert not self.has_exited(part), f"the {part} exited; see {self.directory}"
            return await self.is_ready(part)

        await until(is_ready, f"the {part} of {self.namespace} is ready")

    def send_signal(self, part, number):
        pid = self._processes[part].pid
        with contextlib.suppress(ProcessLookupError):
            if part == "broker" and number != signal.SIGTERM:
                os.killpg(pid, number)
            else:
                os.kill(pid, number)

    async def stop(self, part, number):
        """Send a signal to a process, if it has been started, and wait until it has exited."""
        if part not in self._processes:
            return

        async def has_exited():
            return self.has_exited(part)

        self.send_signal(part, number)
        await until(has_exited, f"the {part} of {self.namespace} has exited")
        del self._processes[part]

    def crashes(self):
        """Describe the processes that have exited by themselves, and the bugs that they have
        logged.
        """
        problems = [
            f"the {part} exited by itself" for part in self._processes if self.has_exited(part)
        ]
        for part in self._processes:
            lines = (self.directory / f"{part}.log").read_text(errors="replace").splitlines()
            problems += [
                f"the {part} logged {line[:2_000]}" for line in lines if '_crashed"' in line
            ][:1]
        return problems

    def has_exited(self, part):
        process = self._processes[part]
        exit_code = process.poll() if part == "broker" else process.exitcode
        return exit_code is not None

    async def _start_operator(self):
        account = await self._write_account(chart.NAMESPACE, "anvilmq-operator")
        (account / "defaults.json").write_text(json.dumps(self.broker_defaults))
        options = {
            "manager": f"{chart.NAMESPACE}/{chart.RELEASE}",
            "service-account": account,
            "http-address": f"127.0.0.1:{self._ports['operator']}",
            "broker-address": self._broker.url,
            "broker-image": self.broker_image,
            "broker-defaults": account / "defaults.json",
            "runner-image": self.runner_image,
            "runner-defaults": json.dumps(self.runner_defaults),
            "inline-handlers": 1,
            "resync-seconds": 16,
            "poll-seconds": 2,
            "notice-interval-seconds": 1,
            "notice-settle-seconds": 5,
            "max-concurrent-upgrades": MAX_CONCURRENT_UPGRADES,
            "upgrade-timeout-seconds": self.upgrade_timeout_s,
        }
        if self._receiver_url:
            (account / "url").write_text(self._receiver_url)
            options["notice-secret"] = account
        flags = [f"--{name}={value}" for name, value in options.items()]
        flags += [f"--watch-namespace={namespace}" for namespace in self._namespaces]
        return await self._launch(
            launcher.operator, {}, flags, self._has_finalizers, bool(self._proxy_port)
        )

    async def _start_runner(self):
        """Start a runner with the settings and the account that the operator gave its pod."""
        deployment_path = path(self.namespace, "deployments", ACCOUNT)
        deployment = await until(
            lambda: self._api.get(deployment_path), f"{deployment_path} exists"
        )
        template = deployment["spec"]["template"]
        account = await self._write_account(self.namespace, ACCOUNT)
        (account / "config").write_text(
            template["metadata"]["annotations"]["anvilmq.io/runner-config"]
        )
        variables = template["spec"]["containers"][0]["env"]
        environment = {item["name"]: item["value"] for item in variables if "value" in item}
        del environment["ANVILMQ_TOKEN_FILE"]
        environment["ANVILMQ_URL"] = self._broker.url
        return await self._launch(launcher.runner, environment, account, self._ports["runner"])

    async def _launch(self, program, environment, *arguments):
        api_server = {
            "KUBERNETES_SERVICE_HOST": HOST,
            "KUBERNETES_SERVICE_PORT": str(self._proxy_port or self._plane.port),
        }
        log = self.directory / f"{program.__name__}.log"
        return await asyncio.to_thread(
            launcher.start, program, log, environment | api_server, *arguments
        )

    async def _write_account(self, namespace, name):
        token_path = path(namespace, "serviceaccounts", f"{name}/token")
        request = {"spec": {"expirationSeconds": 86_400}}
        response = await until(
            lambda: self._api.create(token_path, request), f"the account {name} exists"
        )
        directory = self.directory / name
        directory.mkdir(exist_ok=True)
        (directory / "token").write_text(response["status"]["token"])
        (directory / "ca.crt").write_bytes(self._plane.certificate.read_bytes())
        return directory
