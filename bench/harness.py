"""Runs a broker with producer and worker processes, and checks that each job is delivered exactly
once.
"""

import mmap
import os
import random
import select
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Any

import msgspec

from bench import machine, messages
from bench.broker import Broker, Server

_ROOT = Path(__file__).resolve().parents[1]
_TIMEOUT_S = 60.0
_FILL_TIMEOUT_S = 1_800.0
_EXIT_TIMEOUT_S = 5.0


class Load(msgspec.Struct, frozen=True):
    """The configuration of a run. `jobs` is the total, and `concurrency` is per worker.

    `groups` and `warm_up` are per producer. With `drain`, the workers start after all jobs have
    been added.
    """

    mode: str
    jobs: int
    payload: int
    producers: int = 4
    workers: int = 4
    inflight: int = 1
    batch: int = 100
    rate: float = 0.0
    concurrency: int = 16
    gateways: int = 1
    groups: int = 0
    keep_completed: int = 0
    warm_up: int = 8
    drain: bool = False
    prefetch: int | None = None
    handler_ms: int = 0

    def producer(self, index: int) -> messages.ProducerConfig:
        """Return one producer's share of the load."""
        return messages.ProducerConfig(
            index=index,
            mode=self.mode,
            jobs=self.jobs // self.producers,
            payload=self.payload,
            inflight=self.inflight,
            batch=self.batch,
            groups=self.groups,
            warm_up=self.warm_up,
            rate=self.rate / self.producers,
            phase=index / self.producers,
        )


class Outcome(msgspec.Struct):
    """The measurements of a run.

    `ack_us` and `wait_us` have one entry per job. If jobs are added at a fixed rate, `backlog`
    holds samples of (elapsed seconds, jobs due, jobs handled). `start_order` has the key of each
    job, in the order in which the handlers started. `add_seconds` is the time until the last add
    was acknowledged.
    """

    jobs: int
    seconds: float
    cpu_s: dict[str, float]
    ack_us: list[int]
    wait_us: list[int]
    flush_us: float
    engine_rss_mib: float
    backlog: list[tuple[float, float, int]]
    start_order: list[int]
    add_seconds: float
    commits: int

    @property
    def rate(self) -> float:
        """Completed jobs per second."""
        return self.jobs / self.seconds

    def cpu_us(self, part: str) -> float:
        """Return one component's CPU microseconds per job."""
        return self.cpu_s[part] * 1e6 / self.jobs


class Fleet:
    """Starts client processes and stops them at the end of the run."""

    def __init__(
        self, stack: ExitStack, url: str, command: Sequence[str] = Server.client_command
    ) -> None:
        self._command = command
        self._stack = stack
        inherited = {
            name: value for name, value in os.environ.items() if not name.startswith("ANVILMQ_")
        }
        inherited.pop("PYTHONSAFEPATH", None)
        self._environment = inherited | {"ANVILMQ_URL": url}

    def start(self, role: str, config: msgspec.Struct) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [*self._command, role, msgspec.json.encode(config).decode()],
            cwd=_ROOT,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.callback(_end, process)
        return process


def _end(process: subprocess.Popen[str]) -> None:
    for stream in (process.stdin, process.stdout):
        if stream is not None:
            stream.close()
    try:
        process.wait(_EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _stream(stream: IO[str] | None) -> IO[str]:
    assert stream is not None
    return stream


def _send(processes: Sequence[subprocess.Popen[str]], word: str) -> None:
    for process in processes:
        _stream(process.stdin).write(word + "\n")
        _stream(process.stdin).flush()


def _receive(process: subprocess.Popen[str], timeout_s: float = _TIMEOUT_S) -> str:
    if not select.select([_stream(process.stdout)], [], [], timeout_s)[0]:
        raise RuntimeError(f"{_describe(process)} sent nothing for {timeout_s:g} seconds")
    line = _stream(process.stdout).readline()
    if not line:
        raise _exited(process)
    return line.strip()


def _exited(process: subprocess.Popen[str]) -> RuntimeError:
    return RuntimeError(
        f"{_describe(process)} exited with exit code {process.wait()}; see its error above"
    )


def _describe(process: subprocess.Popen[str]) -> str:
    assert isinstance(process.args, list)
    return f"a {process.args[-2]}"


@contextmanager
def temporary_directory(parent: Path | None) -> Iterator[Path]:
    """Create a temporary directory for one run."""
    with tempfile.TemporaryDirectory(prefix="anvilmq-bench-", dir=parent) as name:
        yield Path(name)


def turns(title: str, systems: Sequence[str], runs: int) -> Iterator[str]:
    """Yield each system once per run, in a random order that the next run reverses.

    The reversal cancels out a steady change in the machine's speed. With a fixed order, a periodic
    change could favour one system.
    """
    order = list(systems)
    for number in range(1, runs + 1):
        print(f"{title}: run {number} of {runs}", file=sys.stderr)
        if number % 2:
            random.shuffle(order)
        else:
            order.reverse()
        yield from order


def measure(
    load: Load,
    parent: Path | None,
    *,
    python: str = sys.executable,
    before: Callable[[Broker], Any] | None = None,
    during: Callable[[Broker], Any] | None = None,
    after: Callable[[Broker], Any] | None = None,
) -> Outcome:
    """Run a load on a new broker.

    The hooks are called before timing starts, just after it starts, and after it ends.
    """
    with temporary_directory(parent) as directory, ExitStack() as stack:
        flush = machine.flush_us(directory)
        broker = stack.enter_context(Broker(directory, gateways=load.gateways, python=python))
        run = _Run(load, directory, broker, flush, stack)
        if before is not None:
            before(broker)
        outcome = run.measure(partial(during, broker) if during else None)
        if after is not None:
            after(broker)
        return outcome


def measure_server(
    load: Load, directory: Path, server: Server, on_ready: Callable[[], Any] | None = None
) -> Outcome:
    """Run a load on a server that is already running. `on_ready` is called just before timing
    starts.
    """
    with ExitStack() as stack:
        return _Run(load, directory, server, machine.flush_us(directory), stack).measure(
            None, on_ready
        )


def fill(load: Load, server: Server) -> None:
    """Add the load's jobs without running them."""
    with ExitStack() as stack:
        fleet = Fleet(stack, server.url, server.client_command)
        producers = [
            fleet.start("producer", load.producer(index)) for index in range(load.producers)
        ]
        _await_ready(producers)
        _send(producers, "go")
        results = [_receive(process, _FILL_TIMEOUT_S) for process in producers]
        acked = sum(msgspec.json.decode(result, type=messages.Produced).acked for result in results)
        assert acked == load.jobs, f"{acked} of {load.jobs} adds were acknowledged"


def _await_ready(processes: Sequence[subprocess.Popen[str]]) -> None:
    for process in processes:
        word = _receive(process)
        assert word == "ready", word


class _Run:
    def __init__(
        self, load: Load, directory: Path, broker: Server, flush: float, stack: ExitStack
    ) -> None:
        self._load, self._broker, self._flush = load, broker, flush
        self._fleet = Fleet(stack, broker.url, broker.client_command)
        self._completed_before = broker.completed(messages.QUEUE) or 0
        self._tally_path = directory / "tally"
        self._tally = stack.enter_context(_counters(self._tally_path, load.workers))
        self._workers = [] if load.drain else self._start_workers()
        self._producers = [
            self._fleet.start("producer", load.producer(index)) for index in range(load.producers)
        ]
        _await_ready([*self._workers, *self._producers])

    def _start_workers(self) -> list[subprocess.Popen[str]]:
        load, tally = self._load, str(self._tally_path)
        return [
            self._fleet.start(
                "worker",
                messages.WorkerConfig(
                    index,
                    tally,
                    load.concurrency,
                    load.keep_completed,
                    load.prefetch,
                    load.handler_ms,
                ),
            )
            for index in range(load.workers)
        ]

    def _collect_produced(self) -> list[messages.Produced]:
        return [
            msgspec.json.decode(_receive(process), type=messages.Produced)
            for process in self._producers
        ]

    def _handled(self) -> int:
        return sum(
            int.from_bytes(self._tally[index * 8 : index * 8 + 8], sys.byteorder)
            for index in range(self._load.workers)
        )

    def _completed(self) -> int:
        completed = self._broker.completed(messages.QUEUE)
        return self._handled() if completed is None else completed - self._completed_before

    def measure(
        self, during: Callable[[], Any] | None, on_ready: Callable[[], Any] | None = None
    ) -> Outcome:
        warm = self._load.warm_up * self._load.producers
        self._wait(lambda: self._handled() >= warm and self._completed() >= warm, every_s=0.05)
        produced: list[messages.Produced] = []
        if self._load.drain:
            _send(self._producers, "go")
            produced, self._producers = self._collect_produced(), []
        if on_ready is not None:
            on_ready()
        commits, cpu = self._broker.commits(), self._broker.cpu_s()
        if self._load.drain:
            self._workers = self._start_workers()
            _await_ready(self._workers)
        _send(self._workers, "go")
        _send(self._producers, "go")
        began = time.monotonic_ns()
        if during is not None:
            during()
        jobs = self._load.jobs // self._load.producers * self._load.producers
        backlog = self._watch(began, warm, jobs)
        self._wait(lambda: self._completed() >= warm + jobs, every_s=0.002)
        seconds = (time.monotonic_ns() - began) / 1e9
        cpu = {part: spent - cpu[part] for part, spent in self._broker.cpu_s().items()}
        rss = self._broker.rss_mib()["engine"]
        _send(self._workers, "stop")
        produced += self._collect_produced()
        worked = [
            msgspec.json.decode(_receive(process), type=messages.Worked)
            for process in self._workers
        ]
        self._check(jobs, produced, worked)
        cpu |= {
            "producers": sum(one.cpu_s for one in produced),
            "workers": sum(one.cpu_s for one in worked),
        }
        starts = sorted(
            start for one in worked for start in zip(one.started_ns, one.keys, strict=True)
        )
        if self._load.drain:
            # A worker starts its first job before it reports that it is ready.
            seconds = (starts[-1][0] - starts[0][0]) / 1e9
            del cpu["producers"]
        return Outcome(
            jobs=jobs,
            seconds=seconds,
            cpu_s=cpu,
            ack_us=[us for one in produced for us in one.ack_us],
            wait_us=[us for one in worked for us in one.wait_us],
            flush_us=self._flush,
            engine_rss_mib=rss,
            backlog=backlog,
            start_order=[key for _, key in starts],
            add_seconds=(
                max(one.ended_ns for one in produced) - min(one.began_ns for one in produced)
            )
            / 1e9,
            commits=self._broker.commits() - commits,
        )

    def _watch(self, began: int, warm: int, jobs: int) -> list[tuple[float, float, int]]:
        """Wait until all jobs are handled, sampling the backlog if jobs are added at a fixed
        rate.
        """
        samples: list[tuple[float, float, int]] = []

        def done() -> bool:
            handled = self._handled() - warm
            if self._load.rate:
                passed = (time.monotonic_ns() - began) / 1e9
                samples.append((passed, min(float(jobs), passed * self._load.rate), handled))
            return handled >= jobs

        self._wait(done, every_s=0.1 if self._load.rate else 0.01)
        return samples

    def _wait(self, done: Callable[[], bool], every_s: float) -> None:
        """Wait for a condition, and fail if a client exits early or the workers stop making
        progress.
        """
        moved, last = time.monotonic(), -1
        while not done():
            for process in (*self._workers, *self._producers):
                # A producer exits normally once it has sent its results.
                if process.poll() not in ((None, 0) if process in self._producers else (None,)):
                    raise _exited(process)
            if (now := self._handled()) != last:
                moved, last = time.monotonic(), now
            elif time.monotonic() - moved > _TIMEOUT_S:
                raise RuntimeError(f"no progress after {now} of {self._load.jobs} jobs")
            time.sleep(every_s)

    def _check(
        self, jobs: int, produced: list[messages.Produced], worked: list[messages.Worked]
    ) -> None:
        times = Counter(key for one in worked for key in one.keys)
        twice = [key for key, count in times.items() if count > 1]
        acked = sum(one.acked for one in produced)
        completed = self._completed() - self._load.warm_up * self._load.producers
        assert acked == jobs, f"{acked} of {jobs} adds were acknowledged"
        assert len(times) == jobs, f"{jobs - len(times)} of {jobs} jobs never reached a handler"
        assert not twice, f"{len(twice)} jobs were handled twice"
        assert completed == jobs, f"{completed} of {jobs} jobs are completed"


@contextmanager
def _counters(path: Path, count: int) -> Iterator[mmap.mmap]:
    path.write_bytes(bytes(8 * count))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as counters:
        yield counters
