"""Runs one Celery app on AnvilMQ, Redis and RabbitMQ, in alternating turns on a fast disk and a
slow one.

Each turn times `delay` while it builds a backlog of empty, 10 ms and 100 ms tasks. It then starts a
prefork worker, and times each kind of task from the first to the last. The tasks store no result.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from bench import harness, publish, report, slow_disk
from bench.broker import Broker, add_baseline_argument
from bench.peers import install, rabbitmq, systems

NAME = "celery-tasks"
ABOUT = "a Celery app on AnvilMQ, Redis and RabbitMQ"

_TASKS = {0: 600, 10: 300, 100: 48}
"""The number of tasks in a turn, by the milliseconds for which each one sleeps."""
_COLUMNS = [
    *(report.Column(str(ms), f"{ms} ms tasks/s" if ms else "Empty tasks/s") for ms in _TASKS),
    report.Column("delay", "Median `delay` in ms", 1),
]
_OURS = {"python": "AnvilMQ", "acks-late": "With `acks_late`"}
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
journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@app.task(name="work", ignore_result=True, acks_late=os.environ["SHOP_SYSTEM"] == "acks-late")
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


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--concurrency", type=int, default=4)
    add_baseline_argument(parser)
    publish.add_argument(parser)
    parser.set_defaults(runs=3)


def run(options: argparse.Namespace) -> list[report.Result]:
    publish.check_library(options)
    results, lines = [], ["", f"These are {options.runs} runs with RabbitMQ {rabbitmq.VERSION}."]
    for is_slow, disk in slow_disk.DISKS.items():
        with slow_disk.simulated(is_slow):
            cases = _compare(options)
        notes = report.baseline_ratios(cases["python"], cases.get("baseline"), _COLUMNS)
        results.append(
            report.Result(
                NAME, f"Celery tasks, {disk.lower()}", _COLUMNS, list(cases.values()), notes
            )
        )
        lines += ["", *_table(disk, cases)]
    if options.publish:
        publish.replace_section(publish.PAGE, NAME, lines)
    return results


def _compare(options: argparse.Namespace) -> dict[str, report.Case]:
    titles = ({"baseline": "Baseline"} if options.baseline else {}) | _OURS | _PEERS
    cases = {system: report.Case(title, []) for system, title in titles.items()}
    with ExitStack() as stack:
        urls = {system: _start(stack, system, options) for system in cases}
        for system in harness.turns("Celery tasks", list(cases), options.runs):
            with harness.temporary_directory(options.directory) as directory:
                cases[system].runs.append(_measure(system, urls[system], directory, options))
    return cases


def _start(stack: ExitStack, system: str, options: argparse.Namespace) -> str:
    directory = stack.enter_context(harness.temporary_directory(options.directory))
    if system == "rabbitmq":
        return stack.enter_context(rabbitmq.serve(directory))
    if system in _PEERS:
        return f"redis://{stack.enter_context(systems.SYSTEMS[system].start(directory)).url}"
    python = options.baseline if system == "baseline" else sys.executable
    return f"anvilmq://{stack.enter_context(Broker(directory, python=python)).url}"


def _measure(
    system: str, url: str, directory: Path, options: argparse.Namespace
) -> dict[str, float]:
    python = options.baseline if system == "baseline" else sys.executable
    command = [python, "-m", "celery", "-A", "shop", "worker", "--without-mingle"]
    command.append(f"--concurrency={options.concurrency}")
    (directory / "shop.py").write_text(_APP)
    variables = {
        "SHOP_BROKER": url,
        "SHOP_SYSTEM": system,
        "PYTHONPATH": str(install.redis_library("celery")),
    }
    tasks = [ms for ms, count in _TASKS.items() for _ in range(count)]
    producer = [command[0], "shop.py", json.dumps(tasks), str(options.payload)]
    durations = json.loads(
        subprocess.check_output(producer, cwd=directory, env=os.environ | variables)
    )

    journal = directory / "journal"
    with (directory / "worker.log").open("w") as log:
        worker = subprocess.Popen(
            command, cwd=directory, env=os.environ | variables, stdout=log, stderr=log
        )
    try:
        deadline = time.monotonic() + _TIMEOUT_S
        while journal.read_bytes().count(b"\n") < len(tasks):
            if worker.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(
                    f"the worker did not finish:\n{(directory / 'worker.log').read_text()}"
                )
            time.sleep(0.1)
    finally:
        worker.terminate()
        worker.wait()
    ends = sorted(
        (int(number), float(end))
        for number, end in map(str.split, journal.read_text().splitlines())
    )
    if [number for number, _ in ends] != list(range(len(tasks))):
        raise RuntimeError(f"a task was lost or ran twice on {system}")
    figures = {"delay": statistics.median(durations)}
    for ms, count in _TASKS.items():
        times = [end for number, end in ends if tasks[number] == ms]
        figures[str(ms)] = count / (max(times) - min(times) + ms / 1_000)
    return figures


def _table(disk: str, cases: dict[str, report.Case]) -> Iterator[str]:
    yield f"| {disk} | AnvilMQ | {' | '.join(f'÷ {title}' for title in _PEERS.values())} |"
    yield "|---|--:|--:|--:|--:|"
    for column in _COLUMNS:
        for system in ("python",) if column.key == "delay" else _OURS:
            ours, title = (
                cases[system],
                column.title + " with `acks_late`" * (system == "acks-late"),
            )
            ratios = (report.summarize(ours.ratios(cases[peer], column.key), 2) for peer in _PEERS)
            yield f"| {title} | {ours.median(column)} | {' | '.join(ratios)} |"
