"""Calls from a job's executor threads, steps and commands wait for the broker."""

import os
import shlex
import signal
import sys
import time

import pytest

from anvilmq import Anvil
from tests.e2e.cli.commands import Commands
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule
from tests.support.waiting import wait_until

pytestmark = pytest.mark.thorough

OUTAGE_S = 8
"""Longer than the default timeout of a read, and than a step's own timeout."""
APP = """
import asyncio
import time
from pathlib import Path

from anvilmq import Anvil, Job
from anvilmq.admin import Admin
from anvilmq.options import StepOptions
from anvilmq.rpc.connection import create_transport, read_settings
from anvilmq_proto.v1.job_service_pb2 import AddJobRequest

app = Anvil()


def hold(name):
    Path(f"{name}.started").touch()
    while not Path("open").exists():
        time.sleep(0.02)


def read() -> None:
    app.queues_sync()


async def read_in_executor(name):
    await asyncio.to_thread(hold, name)
    await asyncio.get_running_loop().run_in_executor(None, read)


@app.job(queue="python")
async def executor() -> None:
    await read_in_executor("executor")


@app.job(queue="python", isolation="process")
async def isolated() -> None:
    await read_in_executor("isolated")


@app.job(queue="python")
def step(job: Job, _: None) -> None:
    hold("step")
    job.step_sync(StepOptions("read", timeout="5s", max_attempts=1), read)


@app.job(queue="python")
async def admin() -> None:
    await asyncio.to_thread(hold, "admin")
    transport = create_transport(read_settings())
    await Admin(transport).add_job(AddJobRequest(job={"queue": "receipts", "name": "admin"}))
    await transport.close()
"""


@pytest.fixture
def broker(tmp_path):
    with BrokerProcess(tmp_path, settings={"ANVILMQ_RESTART_GRACE": "5m"}) as process:
        yield process


@pytest.fixture
def commands(broker, tmp_path):
    commands = Commands(broker.url, tmp_path)
    (tmp_path / "waiting.py").write_text(APP)
    commands.environment["TMPDIR"] = str(tmp_path)
    return commands


def start_jobs(app, commands, queue, names, **options):
    handles = [app.ref(queue, name).add_sync(None, max_attempts=1, **options) for name in names]
    started = lambda: {path.stem for path in commands.directory.glob("*.started")}  # noqa: E731
    wait_until(started, set(names))
    return handles


def final_states(handles):
    wait_until(lambda: all(handle.state_sync() in ("completed", "failed") for handle in handles))
    return [handle.state_sync() for handle in handles]


@rule("1.24")
def test_calls_of_executors_steps_and_admin_clients_wait(broker, commands):
    with (
        commands.start("worker", "run", "waiting:app", "--queues=python"),
        Anvil(broker.url) as app,
    ):
        handles = start_jobs(app, commands, "python", ["executor", "isolated", "step", "admin"])
        assert broker.stop() == 0
        (commands.directory / "open").touch()
        time.sleep(OUTAGE_S)
        broker.start()
        assert final_states(handles) == ["completed"] * 4
        assert [job.name for job in app.queue("receipts").jobs_sync()] == ["admin"]


@pytest.mark.parametrize("is_silent", [False, True], ids=["crash", "freeze"])
def test_calls_of_handlers_and_commands_wait_in_an_unplanned_outage(broker, commands, is_silent):
    script = f"""
    touch command.started
    until [ -e open ]; do sleep 0.1; done
    {shlex.quote(sys.executable)} -m anvilmq_cli add receipts command
    """
    names = ["executor", "isolated", "admin"]
    with (
        commands.start("worker", "run", "waiting:app", "--queues=python"),
        commands.start("worker", "exec", "--queues=exec", "--", "sh", "-c", script),
        Anvil(broker.url) as app,
    ):
        handles = start_jobs(app, commands, "python", names, lease="10m")
        handles.append(app.ref("exec", "command").add_sync(None, max_attempts=1, lease="10m"))
        wait_until((commands.directory / "command.started").exists)
        os.killpg(broker.process.pid, signal.SIGSTOP if is_silent else signal.SIGKILL)
        (commands.directory / "open").touch()
        time.sleep(2 * OUTAGE_S)
        if is_silent:
            os.killpg(broker.process.pid, signal.SIGCONT)
        else:
            broker.process.wait()
            broker.start()
        assert final_states(handles) == ["completed"] * 4
        assert sorted(job.name for job in app.queue("receipts").jobs_sync()) == ["admin", "command"]


@rule("1.24")
def test_calls_of_a_command_wait_without_using_up_its_timeout(broker, commands):
    python = shlex.quote(sys.executable)
    script = f"""
    touch $ANVILMQ_JOB_NAME.started
    until [ -e open ]; do sleep 0.1; done
    case $ANVILMQ_JOB_NAME in
    cli) {python} -m anvilmq_cli add receipts cli ;;
    sdk) {python} -c 'import anvilmq; anvilmq.Anvil().queues_sync()' ;;
    impatient) {python} -m anvilmq_cli add receipts impatient --timeout 1s ;;
    esac
    """
    with (
        commands.start("worker", "exec", "--queues=exec", "--", "sh", "-c", script),
        Anvil(broker.url) as app,
    ):
        names = ["cli", "sdk", "impatient"]
        handles = start_jobs(app, commands, "exec", names, attempt_timeout="60s")
        assert broker.stop() == 0
        (commands.directory / "open").touch()
        time.sleep(61)
        broker.start()
        assert final_states(handles) == ["completed", "completed", "failed"]
        assert [job.name for job in app.queue("receipts").jobs_sync()] == ["cli"]
        assert list(commands.directory.glob("anvilmq-job-*")) == []
