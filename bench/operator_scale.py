"""P11, the operator: thousands of JobSchedulers in one namespace, from a cold start until the broker holds all of them.

The API server, etcd and the controllers are real, on this machine's own cluster of the tests; broker and operator are
processes beside it, which see it as they would from a pod, and the broker's pod, for which there is no node, is called
ready as soon as it exists. Writes are what the API server's audit log says of the operator's account. Root alone can
run it: `python -m tests.e2e.kubernetes.cluster check` says whether a machine can.
"""

from __future__ import annotations

import argparse
import json
import os
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench import harness, report
from bench.audit import AuditLog
from bench.broker import Broker
from tests.e2e.kubernetes import machine
from tests.e2e.kubernetes.cluster.lifecycle import Rung
from tests.e2e.kubernetes.cluster.paths import Paths
from tests.e2e.kubernetes.kubectl import Kubectl, Object
from tests.e2e.kubernetes.operator_ import shop
from tests.e2e.kubernetes.operator_.process import SYSTEM, Installation, OperatorProcess

NAME = "p11"
ABOUT = "5,000 JobSchedulers: the operator's time to converge, its writes and its memory"

_COLUMNS = [
    report.Column("seconds", "all ready after, s", 1),
    report.Column("writes", "writes an object", 2),
    report.Column("most", "most for one", 0),
    report.Column("others", "other writes", 0),
    report.Column("after", "writes in the minute after", 0),
    report.Column("cpu_s", "operator CPU, s", 1),
    report.Column("rss_mib", "RSS, MiB", 0),
    report.Column("peak_mib", "peak RSS, MiB", 0),
]
_ACCOUNT: Final = f"system:serviceaccount:{SYSTEM}:anvilmq-operator"
_KIND: Final = "jobschedulers"
_AT_A_TIME: Final = 4
"""Callers that make or change objects side by side: one kubectl alone is slower than the operator."""
_CHUNK: Final = 250
_LOOK_EVERY_S: Final = 0.5
_STILL_S: Final = 3.0
"""Without a write, after which a look at the objects is worth its cost."""
_PATIENCE_S: Final = 900.0
_TICKS: Final = os.sysconf("SC_CLK_TCK")


class _Phase(NamedTuple):
    """What the table has a line for: its name, and how it goes for the objects."""

    name: str
    figures: dict[str, float]


def arguments(parser: argparse.ArgumentParser) -> None:
    """Options of this benchmark alone."""
    parser.add_argument("--objects", type=int, default=5_000, help="JobSchedulers (default 5000)")
    parser.add_argument("--edits", type=int, default=3, help="how often each is edited afterwards (default 3)")
    # The operator compares with the broker each 48 to 72 s: at least once in that time.
    parser.add_argument("--minute", type=float, default=75, help="seconds without a change after each (default 75)")
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    """Converge, edit, start again, `--runs` times."""
    runs: list[list[_Phase]] = []
    with machine.prepared(Rung.CONTROLLERS) as ready:
        for _ in range(options.runs):
            with machine.running(ready) as cluster, harness.folder(options.folder) as place:
                runs.append(_one(options, cluster, place))
    cases = [report.Case(same[0].name, [each.figures for each in same]) for same in zip(*runs, strict=True)]
    note = (
        "An edit's time is that of changing all objects by kubectl and of what the operator is behind it. "
        "Writes are those of the operator's account in the audit log; others are to the Broker and what belongs to it."
    )
    return report.Result(NAME, f"Operator, {options.objects} JobSchedulers", _COLUMNS, cases, [note])


def _one(options: argparse.Namespace, cluster: Kubectl, place: Path) -> list[_Phase]:
    installation = Installation(cluster, place)
    installation.install()
    audit = AuditLog(Paths().logs / "audit.log", _ACCOUNT)
    with Broker(place) as broker, _namespace(cluster) as inside:
        operator = OperatorProcess(installation, broker.url)
        scene = _Scene(inside, operator, audit, options.objects, options.minute)
        try:
            return list(scene.play(options.edits))
        finally:
            operator.kill()
            installation.remove()


@contextmanager
def _namespace(cluster: Kubectl) -> Iterator[Kubectl]:
    name = f"bench-{secrets.token_hex(3)}"
    cluster("create", "namespace", name)
    try:
        yield cluster.within(name)
    finally:
        cluster("delete", "namespace", name, "--wait=false")


class _Scene:
    """One namespace with its objects, and who watches what the operator does to them."""

    def __init__(self, inside: Kubectl, operator: OperatorProcess, audit: AuditLog, count: int, minute: float) -> None:
        self._inside, self._operator, self._audit = inside, operator, audit
        self._count, self._minute = count, minute

    def play(self, edits: int) -> Iterator[_Phase]:
        """The phases one after the other."""
        self._write("create", 0)
        self._inside.apply(shop.broker())
        began = self._begin()
        with ThreadPoolExecutor(1) as node:
            pod = node.submit(shop.pod_ready, self._inside)
            self._operator.start()
            pod.result()
        yield self._end("cold start", self._converged(), began)
        for number in range(1, edits + 1):
            began, spent = self._begin(), _cpu_s(self._operator.pid)
            self._write("replace", number)
            yield self._end(f"edit {number} of each", self._converged(), began, spent)
        assert self._operator.stop() == 0, self._operator.log.read_text()[-2_000:]
        began = self._begin()
        self._operator.start()
        ready_at = time.time()
        assert not self._unready()
        yield self._end("started again", ready_at, began)

    def _write(self, verb: str, edit: int) -> None:
        """Make or change all. The times are far away, so that no tick changes a status meanwhile."""
        objects = [shop.scheduler(f"s{n:05}", schedule=f"{edit} {n % 24} 29 2 *") for n in range(self._count)]
        chunks = [objects[start : start + _CHUNK] for start in range(0, self._count, _CHUNK)]
        with ThreadPoolExecutor(_AT_A_TIME) as callers:
            for done in [callers.submit(self._send, verb, chunk) for chunk in chunks]:
                done.result()

    def _send(self, verb: str, objects: list[Object]) -> None:
        content = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self._inside(verb, "-f", "-", content=content, seconds=_PATIENCE_S)

    def _begin(self) -> float:
        self._audit.forget()
        return time.time()

    def _end(self, name: str, ended: float, began: float, spent_s: float = 0.0) -> _Phase:
        """The figures of what is done, and of the minute after it."""
        log = self._audit
        log.read()
        writes, total, cpu_s = log.of(_KIND), log.total(), _cpu_s(self._operator.pid) - spent_s
        log.forget()
        time.sleep(self._minute)
        log.read()
        figures = {
            "seconds": ended - began,
            "writes": writes.total() / self._count,
            "most": float(max(writes.values(), default=0)),
            "others": float(total - writes.total()),
            "after": float(log.total()),
            "cpu_s": cpu_s,
        }
        return _Phase(name, figures | _memory_mib(self._operator.pid))

    def _converged(self) -> float:
        """Wait until all are written and ready. When the last write was, in Unix seconds."""
        end, still = time.monotonic() + _PATIENCE_S, time.monotonic()
        while True:
            if self._audit.read():
                still = time.monotonic()
            if len(self._audit.of(_KIND)) == self._count and time.monotonic() - still > _STILL_S:
                if not self._unready():
                    return self._audit.last_at(_KIND)
                still = time.monotonic()
            assert time.monotonic() < end, f"{self._unready()} objects are not ready after {_PATIENCE_S:.0f} s"
            time.sleep(_LOOK_EVERY_S)

    def _unready(self) -> int:
        """Objects whose status does not say that the broker holds their present generation."""
        return self._count - sum(map(_is_ready, self._inside.list("jobscheduler")))


def _is_ready(found: Object) -> bool:
    conditions = found.get("status", {}).get("conditions", [])
    ready: Object = next((each for each in conditions if each["type"] == "Ready"), {})
    return ready.get("status") == "True" and ready.get("observedGeneration") == found["metadata"]["generation"]


def _memory_mib(pid: int) -> dict[str, float]:
    lines = Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    kib = {name: int(rest.split()[0]) for name, _, rest in (line.partition(":") for line in lines) if "kB" in rest}
    return {"rss_mib": kib["VmRSS"] / 1024, "peak_mib": kib["VmHWM"] / 1024}


def _cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS
