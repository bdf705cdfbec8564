"""A broker, a proxy, and a service in each SDK that reaches the broker only through that proxy."""

import asyncio
import contextlib
import sys
from collections import Counter
from pathlib import Path

from anvilmq import Anvil, errors
from tests.e2e.node.commands import CLIENT, environment
from tests.e2e.proxies.network import Link
from tests.e2e.proxies.servers import Proxy
from tests.e2e.proxies.service import LONG_JOBS
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until

HERE = Path(__file__).parent
COMMANDS = {
    "python": [sys.executable, "-P", HERE / "service.py"],
    "node": ["node", HERE / "service.cjs"],
}
LEASE_S = 30


class Service:
    """A running service. Its queue has the name of its SDK."""

    def __init__(self, queue: str, directory: Path) -> None:
        self.queue = queue
        self._directory = directory
        self._events = directory / f"{queue}.events"
        self._log = directory / f"{queue}.log"

    async def start(self, address: str) -> None:
        settings = environment(ANVILMQ_URL=address, CLIENT_DIRECTORY=str(CLIENT))
        with self._events.open("w") as events, self._log.open("w") as log:
            self._process = await asyncio.create_subprocess_exec(
                *COMMANDS[self.queue], cwd=self._directory, env=settings, stdout=events, stderr=log
            )

    async def kill(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        print(f"The log of {self.queue}:\n{self.log()}")

    def log(self) -> str:
        return self._log.read_text()

    def events(self, name: str) -> list[str]:
        """Return the detail of each event with this name. Fail if the service has exited."""
        assert self._process.returncode is None, f"{self.queue} has exited"
        lines = [line.partition(" ") for line in self._events.read_text().splitlines()]
        return [detail for event, _, detail in lines if event == name]


class Deployment:
    """`client_link` is before the proxy, and `broker_link` is behind it. `app` bypasses all
    three.
    """

    def __init__(
        self, directory: Path, kind: str, forwarding_timeouts: dict[str, str] | None = None
    ) -> None:
        self._directory = directory
        self._kind = kind
        self._forwarding_timeouts = forwarding_timeouts
        self.broker = BrokerProcess(directory)
        self.services = [Service(queue, directory) for queue in COMMANDS]

    async def __aenter__(self):
        async with contextlib.AsyncExitStack() as stack:
            enter = stack.enter_async_context
            stack.enter_context(self.broker)
            self.app = await enter(Anvil(self.broker.url))
            self.broker_link = await enter(Link(self.broker.url))
            proxy = Proxy(
                self._kind, self._directory, self.broker_link.address, self._forwarding_timeouts
            )
            self.proxy = await enter(proxy)
            await until(self._has_route)
            self.client_link = await enter(Link(self.proxy.address))
            for service in self.services:
                await service.start(self.client_link.address)
                stack.push_async_callback(service.kill)
            await until(
                lambda: all(len(service.events("started")) > LONG_JOBS for service in self.services)
            )
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_):
        await self._stack.aclose()

    async def _has_route(self) -> bool:
        async with Anvil(self.proxy.address) as app:
            try:
                await app.queue("python").jobs()
            except errors.CallError:
                return False
        return True

    async def outlast_leases(self) -> None:
        """Wait until a lease that was not renewed after a fault would have expired."""
        await asyncio.sleep(LEASE_S + 5)

    async def check(self) -> None:
        """Let the long jobs finish, and check that no add failed and that every job ran exactly
        once.
        """
        (self._directory / "finish").touch()
        for service in self.services:
            await self._check_service(service)

    async def _check_service(self, service: Service) -> None:
        await until(lambda: service.events("finished"))
        assert service.events("failed") == []
        queue = self.app.queue(service.queue)
        await until(lambda: queue.jobs(states=["waiting", "delayed", "active"]), [], interval=0.5)
        completed = [job.id for job in await queue.jobs(states=["completed"], limit=1_000)]
        assert set(service.events("added")) <= set(completed)
        assert Counter(service.events("started")) == Counter(completed)
