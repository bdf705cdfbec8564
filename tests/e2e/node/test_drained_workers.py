"""Workers that are stopped together with their broker finish their jobs."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from anvilmq import Anvil
from anvilmq_proto.v1.worker_service_pb2 import ListWorkersRequest, ListWorkersResponse
from tests.compatibility import released_brokers
from tests.e2e.node.commands import CLIENT, environment
from tests.support import git_history, long_jobs
from tests.support.broker_process import BrokerProcess
from tests.support.long_jobs.journal import serving
from tests.support.rules import rule
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

# The Python worker has the grace period of a WorkerPool.
PYTHON_WORKER = """
import asyncio, signal, handlers

async def main():
    async with handlers.app.worker(queues=["drained"], grace="1h") as worker:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, worker.drain)
        await asyncio.Event().wait()

asyncio.run(main())
"""
COMMANDS = {
    "drained": [sys.executable, "-c", PYTHON_WORKER],
    "node-drained": ["node", Path(__file__).with_name("drained_worker.cjs")],
}
LEASE_S = 6


def current_broker(directory):
    return BrokerProcess(directory, settings={"ANVILMQ_RESTART_GRACE": "5m"})


@contextmanager
def workers(broker, journal, sdk_path=None):
    """Run workers, and kill them at the end. `sdk_path` selects a released Python SDK."""
    path = os.pathsep.join(filter(None, [str(long_jobs.DIRECTORY), sdk_path]))
    env = environment(
        ANVILMQ_URL=broker.url,
        JOURNAL_URL=f"http://127.0.0.1:{journal.server_port}",
        CLIENT_DIRECTORY=str(CLIENT),
        PYTHONPATH=path,
    )
    with ExitStack() as stack:
        processes = [
            stack.enter_context(subprocess.Popen(command, env=env)) for command in COMMANDS.values()
        ]
        for process in processes:
            stack.callback(process.kill)
        yield processes


def drain(app, processes):
    """Send SIGTERM to the workers, and wait until the broker knows."""
    for process in processes:
        process.terminate()

    def draining():
        return [
            worker.draining
            for worker in app.client.call(ListWorkersResponse, ListWorkersRequest())
            .result()
            .workers
        ]

    wait_until(draining, [True] * len(processes))


def stop_workers_first(app, broker, processes):
    drain(app, processes)
    broker.stop()


def stop_broker_first(app, broker, processes):
    broker.process.terminate()
    wait_until(lambda: "restart_grace_stored" in broker.tail(), interval=0.02)
    # Stop the supervisor while it waits for the workers, so that their speed does not matter.
    broker.process.send_signal(signal.SIGSTOP)
    try:
        drain(app, processes)
    finally:
        broker.process.send_signal(signal.SIGCONT)
    # A second SIGTERM would end the sessions at once.
    broker.process.wait(60)


@rule("1.24")
@pytest.mark.parametrize(
    ("stop", "released_part"),
    [(stop_workers_first, "worker"), (stop_workers_first, "broker"), (stop_broker_first, None)],
)
def test_jobs_start_once(tmp_path_factory, stop, released_part):
    released = released_brokers.process(
        git_history.PREVIOUS_RELEASE, tmp_path_factory.mktemp("released")
    )
    released.settings["ANVILMQ_RESTART_GRACE"] = "5m"
    sdk_path = released.settings["PYTHONPATH"] if released_part == "worker" else None
    broker = (
        released
        if released_part == "broker"
        else current_broker(tmp_path_factory.mktemp("current"))
    )
    with (
        serving() as journal,
        broker,
        Anvil(broker.url) as app,
        workers(broker, journal, sdk_path) as processes,
    ):
        handles = [long_jobs.add(app, kind, "after", lease=f"{LEASE_S}s") for kind in COMMANDS]
        wait_until(lambda: list(journal.starts.values()), [1, 1])
        stop(app, broker, processes)
        time.sleep(LEASE_S + 1)
        broker.start()
        journal.gates["after"].set()
        for handle in handles:
            handle.result_sync(timeout="60s")
        assert list(journal.starts.values()) == [1, 1]


@rule("1.24")
def test_doctor_names_the_jobs_of_workers_that_died_during_the_outage(tmp_path):
    with serving() as journal, current_broker(tmp_path) as broker, Anvil(broker.url) as app:
        with workers(broker, journal):
            handle = long_jobs.add(app, "drained", "after")
            wait_until(lambda: journal.starts)
            broker.stop()
        broker.start()
        command = [Path(sys.executable).with_name("anvilmq"), "doctor"]
        report = subprocess.run(
            command, env=environment(ANVILMQ_URL=broker.url), capture_output=True, text=True
        )
    assert f"have not returned since the broker's restart: {handle.id} in drained" in report.stdout


@rule("1.24")
def test_workers_that_stop_during_the_outage_wait_to_report_their_results(tmp_path):
    with serving() as journal, current_broker(tmp_path) as broker, Anvil(broker.url) as app:
        with workers(broker, journal) as processes:
            handles = [long_jobs.add(app, kind, "during") for kind in COMMANDS]
            wait_until(lambda: list(journal.starts.values()), [1, 1])
            broker.stop()
            for process in processes:
                process.terminate()
            journal.gates["during"].set()
            # Outlast the time for which both workers would wait for a broker that had crashed.
            time.sleep(5)
            broker.start()
            for handle in handles:
                handle.result_sync(timeout="60s")
        assert list(journal.starts.values()) == [1, 1]
