"""A real broker whose CPU time, memory and metrics can be sampled."""

import argparse
import os
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from bench import usage
from bench.machine import LIBSQL_LIBRARY
from tests.support.broker_process import BrokerProcess


def add_baseline_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--baseline", metavar="PYTHON", help="an interpreter with the previous release installed"
    )


def resident_mib(pid: int) -> float:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


class Server(ABC):
    """A system under test. `client_command` starts a client that follows the protocol of
    bench.client.
    """

    url: str
    client_command: tuple[str, ...] = (sys.executable, "-m", "bench.client")

    @abstractmethod
    def pids(self) -> dict[int, str]:
        """Map each process ID to its role, such as "engine" or "gateway"."""

    def completed(self, queue: str) -> int | None:
        """Return the number of completed jobs, or None if the server does not count them."""
        return None

    def commits(self) -> int:
        """Return the number of commits so far, or 0 if the server does not count them."""
        return 0

    def cpu_s(self) -> dict[str, float]:
        """Return the user and system CPU seconds used, by process role (such as "engine")."""
        spent = {"supervisor": 0.0, "engine": 0.0, "gateway": 0.0}
        for pid, part in self.pids().items():
            spent[part] += usage.cpu_s(pid)
        return spent

    def rss_mib(self) -> dict[str, float]:
        """Return the resident memory in MiB, by process role."""
        held = {"supervisor": 0.0, "engine": 0.0, "gateway": 0.0}
        for pid, part in self.pids().items():
            held[part] += resident_mib(pid)
        return held


class Broker(BrokerProcess, Server):
    """Runs the broker and the SDK that are installed for the interpreter `python`.

    The broker uses the library from `make libsql`, as the image does, if that has been built.
    """

    def __init__(
        self,
        directory: Path,
        *,
        gateways: int = 1,
        durability: str = "full",
        python: str = sys.executable,
    ) -> None:
        super().__init__(directory, gateways=gateways, settings={"ANVILMQ_DURABILITY": durability})
        self.python, self.client_command = python, (python, *self.client_command[1:])
        if LIBSQL_LIBRARY.exists():
            self.settings["ANVILMQ_LIBSQL_LIBRARY"] = str(LIBSQL_LIBRARY)

    def commits(self) -> int:
        return self.counted("anvilmq_store_commit_seconds_count")

    def completed(self, queue: str) -> int:
        wanted = ("anvilmq_jobs_finished_total{", f'queue="{queue}"', 'state="completed"')
        lines = self.get("/metrics").splitlines()
        return sum(
            int(float(line.rsplit(" ", 1)[1]))
            for line in lines
            if all(part in line for part in wanted)
        )

    def counted(self, start: str) -> int:
        """Sum the broker's Prometheus samples whose lines start with the prefix."""
        lines = self.get("/metrics").splitlines()
        return sum(int(float(line.rsplit(" ", 1)[1])) for line in lines if line.startswith(start))

    def pids(self) -> dict[int, str]:
        return {self.process.pid: "supervisor"} | self.children()
