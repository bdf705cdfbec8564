"""Runs one Celery app on AnvilMQ, Redis and RabbitMQ, in alternating turns on a fast disk and a
slow one.

Each turn times `delay` while it builds a backlog of empty, 10 ms and 100 ms tasks. It then starts a
prefork worker, and times each kind of task from the first to the last. The tasks store no result.

With --baseline, the other version runs its own producer and worker as well as its broker.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench import harness, publish, report, slow_disk, usage
from bench.broker import Broker, add_baseline_argument
from bench.peers import install, rabbitmq, systems

NAME = "celery-tasks"
ABOUT = "a Celery app on AnvilMQ, Redis and RabbitMQ"

_TASKS = {0: 600, 10: 600, 100: 48}
"""The number of tasks in a turn, by the milliseconds for which each one sleeps."""
_DELAY = report.Column("delay", "Median `delay` in ms", 1)
_DISKS = {"fast": False, "slow": True}
_OURS = {"python": "AnvilMQ", "acks-late": "With `acks_late`"}
_BASELINES = {"python": "baseline", "acks-late": "baseline-acks-late"}
_PEERS = {
    "celery-always": "Redis, always",
    "celery-default": "Redis, no log",
    "rabbitmq": "RabbitMQ",
}
_TIMEOUT_S = 600
_APP = """
import json, os, sys, time
from celery import Celery

app = Celery("shop", broker=os.environ["SHOP_BROKER"])
if os.environ["SHOP_SYSTEM"] == "rabbitmq":
    app.conf.broker_transport_options = {"confirm_publish": True}
acks_late = os.environ["SHOP_SYSTEM"].endswith("acks-late")
journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@app.task(name="work", ignore_result=True, acks_late=acks_late)
def work(number, ms, text):
    time.sleep(ms / 1000)
    os.write(journal, b"%d %f\\n" % (number, time.monotonic()))

if __name__ == "__main__":
    durations = []
    for number, ms in enumerate(json.loads(sys.argv[1])):
        began = time.perf_counter()
        work.delay(number, ms, "x" * int(sys.argv[2]))
        durations.append((time.perf_counter() - began) * 1000)
    print(json.dumps(durations))
"""


class _Server(NamedTuple):
    """A running broker, and the interpreter for its clients."""

    url: str
    python: str = sys.executable
    engine_pid: int | None = None


class _Sample(NamedTuple):
    """The number of finished tasks at one moment, and the engine's CPU time until then."""

    finished: int
    engine_s: float


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--concurrency", type=int, default=4)
    every_system = [*_OURS, *_PEERS]
    parser.add_argument("--systems", nargs="+", choices=every_system, default=every_system)
    parser.add_argument("--disks", nargs="+", choices=list(_DISKS), default=list(_DISKS))
    parser.add_argument(
        "--task-ms",
        nargs="+",
        type=int,
        choices=list(_TASKS),
        default=list(_TASKS),
        help="the kinds of task, by the milliseconds for which they sleep",
    )
    add_baseline_argument(parser)
    publish.add_argument(parser)


def run(options: argparse.Namespace) -> list[report.Result]:
    publish.check_library(options)
    selected = {*options.systems, *options.disks, *options.task_ms}
    if options.publish and selected != {*_OURS, *_PEERS, *_DISKS, *_TASKS}:
        sys.exit("error: --publish needs every row; remove --systems, --disks and --task-ms")
    counts = {ms: count for ms, count in _TASKS.items() if ms in options.task_ms}
    columns = [*(_rate_column(ms) for ms in counts), _DELAY]
    engine_columns = [_engine_column(ms) for ms in counts]
    results, lines = [], ["", f"These are {options.runs} runs with RabbitMQ {rabbitmq.VERSION}."]
    for name, is_slow in _DISKS.items():
        if name not in options.disks:
            continue
        with slow_disk.simulated(is_slow):
            cases = _compare(counts, options)
        disk = slow_disk.DISKS[is_slow]
        notes = list(_ratios(cases, columns, engine_columns))
        title = f"Celery tasks, {disk.lower()}"
        results.append(
            report.Result(NAME, title, columns + engine_columns, list(cases.values()), notes)
        )
        if options.publish:
            lines += ["", *_table(disk, cases, columns)]
    if options.publish:
        publish.replace_section(publish.PAGE, NAME, lines)
    return results


def _rate_column(ms: int) -> report.Column:
    return report.Column(str(ms), f"{ms} ms tasks/s" if ms else "Empty tasks/s")


def _engine_column(ms: int) -> report.Column:
    return report.Column(f"engine {ms}", f"Engine µs per {ms} ms task")


def _compare(counts: dict[int, int], options: argparse.Namespace) -> dict[str, report.Case]:
    cases = {}
    for system, title in (_OURS | _PEERS).items():
        if system in options.systems:
            cases[system] = report.Case(title, [])
            if options.baseline and system in _BASELINES:
                cases[_BASELINES[system]] = report.Case(f"{title} (baseline)", [])
    with ExitStack() as stack:
        servers = {system: _start(stack, system, options) for system in cases}
        for system in harness.turns("Celery tasks", list(cases), options.runs):
            with harness.temporary_directory(options.directory) as directory:
                figures = _measure(system, servers[system], counts, directory, options)
            cases[system].runs.append(figures)
    return cases


def _start(stack: ExitStack, system: str, options: argparse.Namespace) -> _Server:
    directory = stack.enter_context(harness.temporary_directory(options.directory))
    if system == "rabbitmq":
        return _Server(stack.enter_context(rabbitmq.serve(directory)))
    if system in _PEERS:
        redis = stack.enter_context(systems.SYSTEMS[system].start(directory))
        return _Server(f"redis://{redis.url}")
    python = sys.executable if system in _OURS else options.baseline
    broker = stack.enter_context(Broker(directory, python=python))
    (engine_pid,) = (pid for pid, role in broker.pids().items() if role == "engine")
    return _Server(f"anvilmq://{broker.url}", python, engine_pid)


def _measure(
    system: str,
    server: _Server,
    counts: dict[int, int],
    directory: Path,
    options: argparse.Namespace,
) -> dict[str, float]:
    (directory / "shop.py").write_text(_APP)
    environment = os.environ | {
        "SHOP_BROKER": server.url,
        "SHOP_SYSTEM": system,
        "PYTHONPATH": str(install.redis_library("celery")),
    }
    tasks = [ms for ms, count in counts.items() for _ in range(count)]
    producer = [server.python, "shop.py", json.dumps(tasks), str(options.payload)]
    durations = json.loads(subprocess.check_output(producer, cwd=directory, env=environment))
    samples = _drain(server, len(tasks), directory, environment, options.concurrency)

    ends = sorted(
        (int(number), float(end))
        for number, end in map(str.split, (directory / "journal").read_text().splitlines())
    )
    if [number for number, _ in ends] != list(range(len(tasks))):
        raise RuntimeError(f"a task was lost or ran twice on {system}")
    figures = {_DELAY.key: statistics.median(durations)}
    for ms, count in counts.items():
        times = [end for number, end in ends if tasks[number] == ms]
        figures[_rate_column(ms).key] = count / (max(times) - min(times) + ms / 1_000)
        if samples:
            figures[_engine_column(ms).key] = _engine_us(samples, tasks.index(ms), count)
    return figures


def _drain(
    server: _Server, count: int, directory: Path, environment: dict[str, str], concurrency: int
) -> list[_Sample]:
    """Run a worker until it has finished `count` tasks. Only AnvilMQ gives samples."""
    command = [server.python, "-m", "celery", "-A", "shop", "worker", "--without-mingle"]
    command.append(f"--concurrency={concurrency}")
    log_path = directory / "worker.log"
    with log_path.open("w") as log:
        worker = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
    samples = []
    finished = 0
    deadline = time.monotonic() + _TIMEOUT_S
    try:
        while finished < count:
            if worker.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the worker did not finish:\n{log_path.read_text()}")
            time.sleep(0.1)
            finished = (directory / "journal").read_bytes().count(b"\n")
            if server.engine_pid is not None:
                samples.append(_Sample(finished, usage.cpu_s(server.engine_pid)))
    finally:
        worker.terminate()
        worker.wait()
    return samples


def _engine_us(samples: Sequence[_Sample], earlier: int, count: int) -> float:
    """Return the engine's CPU time per task, for the `count` tasks after the `earlier` ones."""
    within = [sample for sample in samples if earlier < sample.finished <= earlier + count]
    if len(within) < 2:
        return float("nan")
    first, last = within[0], within[-1]
    return (last.engine_s - first.engine_s) / (last.finished - first.finished) * 1e6


def _ratios(
    cases: dict[str, report.Case],
    columns: list[report.Column],
    engine_columns: list[report.Column],
) -> Iterator[str]:
    """Describe each of AnvilMQ's figures relative to the baseline and to each peer."""
    for system in _OURS:
        for other in (_BASELINES[system], *_PEERS):
            if system not in cases or other not in cases:
                continue
            ours, theirs = cases[system], cases[other]
            shared_columns = columns if other in _PEERS else columns + engine_columns
            ratios = (
                f"{column.title} {report.summarize(ours.ratios(theirs, column.key), 2)}"
                for column in shared_columns
            )
            yield f"{ours.name} ÷ {theirs.name}: {', '.join(ratios)}"


def _table(disk: str, cases: dict[str, report.Case], columns: list[report.Column]) -> Iterator[str]:
    yield f"| {disk} | AnvilMQ | {' | '.join(f'÷ {title}' for title in _PEERS.values())} |"
    yield "|---|--:|--:|--:|--:|"
    for column in columns:
        for system in ("python",) if column.key == "delay" else _OURS:
            ours, title = (
                cases[system],
                column.title + " with `acks_late`" * (system == "acks-late"),
            )
            ratios = (report.summarize(ours.ratios(cases[peer], column.key), 2) for peer in _PEERS)
            yield f"| {title} | {ours.median(column)} | {' | '.join(ratios)} |"
