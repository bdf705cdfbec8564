"""Measures the memory of a Celery worker with a large app on Redis and on AnvilMQ, and the commits
of idle workers.

Memory is the proportional set size of the worker and its four processes, after tasks that each send
another task.
"""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from bench import harness, report
from bench.broker import Broker
from bench.peers import install, systems
from tests.support.broker_process import free_ports

NAME = "celery-workers"
ABOUT = "the memory of a Celery worker, and the commits that idle workers and Flower cause"

_COLUMNS = [
    report.Column("memory", "MiB", 0),
    report.Column("imports", "imports with max_tasks_per_child=1", 0),
    report.Column("commits", "commits per second", 2),
]
_TASKS = 12
_IDLE_S = 10
_APP = """
import os, time
from celery import Celery, signals

app = Celery("shop", broker=os.environ["SHOP_BROKER"])

def note(word):
    with open("journal", "a") as journal:
        print(word, file=journal)

note("import")
if tasks := int(os.environ["SHOP_TASKS"]):
    import boto3, django.contrib.admin, kubernetes, sqlalchemy.orm
    catalogue = {str(number): f"product {number}" for number in range(500_000)}

@app.task
def work(sends):
    time.sleep(0.2)
    work.delay(False) if sends else note("done")

@signals.worker_ready.connect
def ready(**_):
    note("ready")
    for _ in range(tasks):
        work.delay(True)
"""


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--idle-workers", type=int, default=20)
    parser.set_defaults(runs=1)


def run(options: argparse.Namespace) -> report.Result:
    runs: dict[str, list[dict[str, float]]] = {}
    for _ in range(options.runs):
        for title, name in (("Redis", "celery"), ("AnvilMQ", "python")):
            with (
                harness.temporary_directory(options.directory) as directory,
                systems.SYSTEMS[name].start(directory) as server,
            ):
                (directory / "shop.py").write_text(_APP)
                runs.setdefault(title, []).append(
                    _large_app(f"{title.lower()}://{server.url}", directory)
                )
                if isinstance(server, Broker) and options.idle_workers:
                    for case, rate in _idle(server, directory, options.idle_workers):
                        runs.setdefault(case, []).append({"commits": rate})
    return report.Result(
        NAME, "Celery workers", _COLUMNS, [report.Case(*item) for item in runs.items()]
    )


def _large_app(url: str, directory: Path) -> dict[str, float]:
    with _celery(url, directory, "worker -c 4 --without-mingle", _TASKS) as pid:
        _wait(lambda: _count(directory, "done") == _TASKS)
        pids = subprocess.check_output(["pgrep", "-g", str(pid)], text=True).split()
        usage = "".join(Path(f"/proc/{member}/smaps_rollup").read_text() for member in pids)
    (directory / "journal").unlink()
    with _celery(url, directory, "worker -c 4 --without-mingle --max-tasks-per-child 1", _TASKS):
        _wait(lambda: _count(directory, "done") == _TASKS)
    return {
        "memory": sum(map(int, re.findall(r"\nPss: +(\d+)", usage))) / 1_024,
        "imports": _count(directory, "import"),
    }


def _idle(broker: Broker, directory: Path, count: int) -> Iterator[tuple[str, float]]:
    def commits_per_second() -> float:
        before = broker.commits()
        time.sleep(_IDLE_S)
        return (broker.commits() - before) / _IDLE_S

    url = f"anvilmq://{broker.url}"
    (directory / "journal").unlink()
    with contextlib.ExitStack() as stack:
        for number in range(count):
            stack.enter_context(
                _celery(url, directory, f"worker -P solo -l info -n idle-{number}@bench")
            )
            _wait(lambda: _count(directory, "ready") > number)  # noqa: B023
        yield f"{count} idle workers", commits_per_second()
        stack.enter_context(
            _celery(url, directory, f"flower --address=127.0.0.1 --port={free_ports(1)[0]}")
        )
        _wait(lambda: (directory / "celery.log").read_text().count("enabled by remote") >= count)
        yield f"{count} idle workers and Flower", commits_per_second()


@contextlib.contextmanager
def _celery(url: str, directory: Path, flags: str, tasks: int = 0) -> Iterator[int]:
    is_flower = flags.startswith("flower")
    packages = (
        install.python_packages("flower", "flower==2.2.0")
        if is_flower
        else install.redis_library("celery")
    )
    environment = os.environ | {
        "SHOP_BROKER": url,
        "SHOP_TASKS": str(tasks),
        "PYTHONPATH": str(packages),
    }
    command = [sys.executable, "-m", "celery", "-A", "shop", *flags.split()]
    (directory / "journal").touch()
    with (
        (directory / "celery.log").open("a") as log,
        subprocess.Popen(
            command, cwd=directory, env=environment, stdout=log, stderr=log, process_group=0
        ) as process,
    ):
        try:
            yield process.pid
        finally:
            time.sleep(1 if tasks else 0)  # The last outcomes must reach the broker.
            os.killpg(process.pid, signal.SIGKILL)


def _count(directory: Path, word: str) -> int:
    return (directory / "journal").read_text().count(word)


def _wait(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError("Celery did not get ready or finish its tasks within three minutes")
        time.sleep(0.1)
