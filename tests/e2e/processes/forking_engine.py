"""Runs an engine in a child process, and replaces it with SIGKILL for each line on standard input.

Forking avoids importing the broker again, so a restart costs little more than database recovery.
Each child prints `ready` when it accepts connections on DIRECTORY/engine.

    python -m tests.e2e.processes.forking_engine DIRECTORY
"""

import multiprocessing
import sys
from pathlib import Path

import structlog

from anvilmq_broker.clock import SystemClock
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import SocketHub
from anvilmq_broker.store.db.sqlite import dialect
from tests.support.store_driver import file_store


def serve(directory, hello):
    store = file_store(directory / "data", rng=SystemRandomSource())
    opening = store.start()
    assert store.violations() == []
    engine = Engine(store, SocketHub(directory / "engine", hello), SystemClock(), Telemetry())
    engine.start(opening)
    print("ready", flush=True)
    while True:
        engine.step(None)


def main():
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    dialect.load()
    hello = link.encode(0, link.Hello(link.schema_hash(), "forked", 0, 0, 1, bytes(32), "libsql"))
    restart = True
    while restart:
        child = multiprocessing.get_context("fork").Process(
            target=serve, args=(Path(sys.argv[1]), hello)
        )
        child.start()
        restart = sys.stdin.readline()
        assert child.is_alive(), "the engine exited by itself"
        child.kill()
        child.join()


if __name__ == "__main__":
    main()
