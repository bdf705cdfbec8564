"""Generate load from the worker's pod and record the history of each job."""

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.support.history import Add, AddOutcome, End, History, Start
from tests.support.history import Final as FinalState
from tools.cluster import examples
from tools.cluster.kubectl import Kubectl, complete_lines

CODE: Final = Path(__file__).with_name("pods") / "load.py"
ADDS: Final = 60
"""Number of acknowledged adds to wait for before and after each disruption."""
_PROGRAM: Final = ("python", "/app/shop/reports.py")
_TIMEOUT_S: Final = 60


class Load:
    """Tracks the producers in pods/load.py. `longest_s` is the duration of the slowest add so
    far.
    """

    def __init__(self, kubectl: Kubectl, label: str, producers: subprocess.Popen[str]) -> None:
        self._kubectl = kubectl
        self._label = label
        self._producers = producers
        self._adds: list[Add] = []
        self._acknowledged = 0
        self._exited = False
        self._changed = threading.Condition()
        self.longest_s = 0.0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def wait_for_adds(self, adds: int) -> None:
        """Wait until this many more adds have been acknowledged."""
        with self._changed:
            target = self._acknowledged + adds
            self._changed.wait_for(lambda: self._acknowledged >= target or self._exited)
            assert self._acknowledged >= target, "the producers exited"

    def acknowledged_payloads(self) -> set[str]:
        with self._changed:
            return {add.payload for add in self._adds if add.outcome is AddOutcome.ACKNOWLEDGED}

    def history(self) -> History:
        """Stop the producers, wait for all jobs to finish, and return their history."""
        assert self._producers.stdin is not None
        self._producers.stdin.close()
        self._reader.join()
        assert self._producers.wait(_TIMEOUT_S) == 0
        history = History(adds=self._adds, finals=final_states(self._kubectl, self._label))
        log = self._kubectl("logs", examples.WORKER, "--tail=-1")
        for event, *fields in (line.split() for line in log.splitlines() if line):
            if event in ("started", "ended") and fields[0].startswith(f"{self._label}-"):
                _record(history, event, fields)
        return history

    def close(self) -> None:
        self._producers.kill()
        self._reader.join()

    def _read(self) -> None:
        try:
            for line in complete_lines(self._producers):
                self._record_add(*line.split())
        finally:
            with self._changed:
                self._exited = True
                self._changed.notify_all()

    def _record_add(self, event: str, payload: str, seconds: str, *job: str) -> None:
        with self._changed:
            self._adds.append(
                Add(
                    payload,
                    AddOutcome.ACKNOWLEDGED if event == "added" else AddOutcome.UNKNOWN,
                    *job,
                )
            )
            self._acknowledged += event == "added"
            self.longest_s = max(self.longest_s, float(seconds))
            self._changed.notify_all()


def fast_worker(**pod_spec):
    """Return the manifests of a worker with enough concurrency to clear a backlog quickly."""
    worker = examples.worker(CODE.read_text(encoding="utf-8"))
    worker[-1]["spec"]["template"]["spec"] |= pod_spec
    command = worker[-1]["spec"]["template"]["spec"]["containers"][0]["command"]
    command[command.index("--concurrency") + 1] = "64"
    return worker


@contextmanager
def running(kubectl: Kubectl, label: str) -> Iterator[Load]:
    """Run producers in the worker's pod. The label distinguishes their jobs from those of other
    tests.
    """
    with kubectl.popen(
        "exec", "-i", examples.WORKER, "--", *_PROGRAM, "produce", label
    ) as producers:
        load = Load(kubectl, label, producers)
        try:
            yield load
        finally:
            load.close()


@contextmanager
def under_load(kubectl: Kubectl, label: str) -> Iterator[Load]:
    """Keep the broker busy during the block, then check the history of every job."""
    with running(kubectl, label) as traffic:
        traffic.wait_for_adds(ADDS)
        yield traffic
        traffic.wait_for_adds(ADDS)
        history = traffic.history()
    print(f"{label}: {len(history.adds)} adds, the slowest took {traffic.longest_s:.1f} s")
    violations = history.violations()
    assert not violations, violations
    assert all(add.outcome is AddOutcome.ACKNOWLEDGED for add in history.adds), (
        "the outage exceeded the add timeout"
    )


def final_states(kubectl: Kubectl, label: str) -> list[FinalState]:
    """Wait for all jobs with this label to finish, and return their states."""
    result = kubectl.exec(examples.WORKER, "timeout", str(_TIMEOUT_S), *_PROGRAM, "finals", label)
    assert result.returncode == 0, result.stderr
    return [_parse_final_state(line) for line in result.stdout.splitlines()]


def _record(history: History, event: str, fields: list[str]) -> None:
    payload, job, starts, number, at_s = fields
    if event == "started":
        history.starts.append(Start(payload, job, int(starts), int(number), float(at_s)))
    else:
        history.ends.append(End(payload, job, int(starts), number == "1", float(at_s)))


def _parse_final_state(line: str) -> FinalState:
    _, payload, job, state, *numbers = line.split()
    return FinalState(payload, job, state, *map(int, numbers))
