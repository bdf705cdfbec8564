"""Runs several replicas of one broker on a PostgreSQL schema."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from anvilmq_broker.ipc.remote import REPLICA_DNS_NAME
from tests.support.broker_process import BrokerProcess
from tests.support.certificates import self_signed
from tests.support.waiting import until


class Replica(BrokerProcess):
    @property
    def name(self) -> str:
        return self.directory.name

    def status(self) -> dict[str, Any]:
        """Return /statusz, or an empty dictionary if the replica is not listening."""
        with suppress(OSError):
            return dict(json.loads(self.get("/statusz")))
        return {}

    @contextmanager
    def killed(self) -> Iterator[None]:
        """Kill the replica, and start it again after the block."""
        self.kill_all()
        yield
        self.start(wait=False)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Begin a graceful shutdown, and start the replica again after the block."""
        self.process.terminate()
        yield
        assert self.process.wait(60) == 0, self.tail()
        self.start(wait=False)


@contextmanager
def replica_set(
    directory: Path, url: str, hosts: Sequence[str], **settings: str
) -> Iterator[list[Replica]]:
    """Configure one replica per host without starting it, and stop them all on exit."""
    pem = directory / "link.pem"
    pem.write_bytes(b"".join(self_signed("link", REPLICA_DNS_NAME)))
    settings |= {f"ANVILMQ_LINK_{part}_FILE": str(pem) for part in ("CERT", "KEY", "CA")}
    settings |= {
        "ANVILMQ_STORE": "postgres",
        "ANVILMQ_POSTGRES_URL": url,
        "ANVILMQ_ALLOW_OPEN": "1",
    }
    replicas = []
    for index, host in enumerate(hosts):
        (home := directory / f"replica-{index}").mkdir()
        own = {"ANVILMQ_REPLICA_NAME": home.name, "ANVILMQ_LINK_ADDRESS": f"{host}:0"}
        replicas.append(Replica(home, host=host, settings=settings | own))
    try:
        yield replicas
    finally:
        codes = [replica.stop() for replica in replicas]
    for replica, code in zip(replicas, codes, strict=True):
        log = replica.log.read_text()
        assert code in (0, None), replica.tail()
        assert not [
            line for line in log.splitlines() if "Traceback" in line or "child_died" in line
        ], log


async def start_all(replicas: Sequence[Replica]) -> Replica:
    """Start the replicas at the same time and return the leader."""
    for replica in replicas:
        replica.start(wait=False)
    return await wait_for_leader(replicas)


async def wait_for_leader(replicas: Sequence[Replica]) -> Replica:
    """Wait until all replicas are ready and agree that one of them leads, and return that one."""

    def agreed_leader() -> Replica | None:
        views = {
            (status.get("ready"), status.get("leader")) for status in map(Replica.status, replicas)
        }
        return next((replica for replica in replicas if views == {(True, replica.name)}), None)

    leader: Replica = await until(agreed_leader, in_thread=True)
    return leader
