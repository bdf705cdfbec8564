"""How the supervisor handles child processes that crash, freeze or fail to start."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from anvilmq_common.install import install_command
from tests.support.broker_process import BrokerProcess
from tests.support.environment import without_settings
from tests.support.waiting import wait_until


def _pid(broker: BrokerProcess, part: str) -> int:
    return next(pid for pid, name in broker.children().items() if name == part)


def test_broker_is_unready_but_live_while_the_engine_is_frozen(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path, settings={"ANVILMQ_STORE": "memory"}) as broker:
        engine = _pid(broker, "engine")
        os.kill(engine, signal.SIGSTOP)
        try:
            wait_until(lambda: not broker.ready())
            assert broker.get("/livez") == "alive\n", "a short freeze must not cause a restart"
        finally:
            os.kill(engine, signal.SIGCONT)
        wait_until(broker.ready)


def test_invalid_tokens_file_prevents_startup(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    tokens.write_text("tokens: 7\n")
    settings = {
        "ANVILMQ_STORE": "memory",
        "ANVILMQ_AUTH": "token",
        "ANVILMQ_TOKENS_FILE": str(tokens),
    }
    broker = BrokerProcess(tmp_path, settings=settings)
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert "TokensInvalid" in broker.tail()


def test_missing_time_zone_data_prevents_startup(tmp_path: Path) -> None:
    # Shadow the real tzdata package with an empty one.
    (tmp_path / "shadow" / "tzdata").mkdir(parents=True)
    (tmp_path / "shadow" / "tzdata" / "__init__.py").touch()
    path = os.pathsep.join([str(tmp_path / "shadow"), os.environ.get("PYTHONPATH", "")])
    settings = {"ANVILMQ_STORE": "memory", "PYTHONPATH": path, "PYTHONTZPATH": str(tmp_path)}
    broker = BrokerProcess(tmp_path, settings=settings)
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert "install the package tzdata" in broker.tail()


def test_signal_to_the_process_group_shuts_down_cleanly(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path) as broker:
        os.killpg(broker.process.pid, signal.SIGTERM)
        assert broker.process.wait(30) == 0
        output = broker.tail()
        assert "engine_stopped" in output, "the engine must keep running while the gateways drain"
        assert "child_died" not in output


@pytest.mark.parametrize(
    "loading",
    ["anvilmq_broker.app.program", "asyncio", "structlog", "anvilmq_broker.app.supervisor"],
)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_during_imports_exits_cleanly(loading: str, number: signal.Signals) -> None:
    program = f"""
import os, sys
class Watch:
    def find_spec(self, name, path=None, target=None):
        if name == {loading!r}:
            os.kill(os.getpid(), {int(number)})
sys.meta_path.insert(0, Watch())
sys.argv = ["anvilmq-broker", "--store=memory", "--auth=none", "--grpc-address=127.0.0.1:0", "--http-address=127.0.0.1:0"]
from anvilmq_broker.app.main import main
main()
"""
    ended = subprocess.run(
        [sys.executable, "-c", program],
        env=without_settings(),
        capture_output=True,
        timeout=30,
        check=False,
    )
    assert (ended.returncode, ended.stderr) == (0, b"")


@pytest.mark.parametrize("role", ["engine", "gateway"])
def test_child_process_does_not_import_rich(role: str) -> None:
    ours, theirs = socket.socketpair()
    # With no supervisor, the child exits when it reads its Start message, just after importing
    # structlog.
    ours.close()
    with theirs:
        ended = subprocess.run(
            [
                sys.executable,
                "-X",
                "importtime",
                "-m",
                f"anvilmq_broker.app.{role}",
                str(theirs.fileno()),
            ],
            pass_fds=(theirs.fileno(),),
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
        )
    assert ended.returncode == 1
    assert "structlog.dev" in ended.stderr
    assert "rich.console" not in ended.stderr


def test_missing_dependency_of_a_child_process_is_reported_with_an_install_command(
    broker, tmp_path
):
    (tmp_path / "grpc_health.py").write_text("raise ModuleNotFoundError(name='grpc_health')")
    broker.settings["PYTHONPATH"] = str(tmp_path)
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert (
        f"grpc_health is not installed; install it with: {install_command('broker')}"
        in broker.tail()
    )


def test_postgres_password_appears_in_neither_logs_nor_child_command_lines(broker):
    broker.settings |= {
        "ANVILMQ_POSTGRES_URL": "postgresql://user:s3cret@/jobs",
        "ANVILMQ_LOG_LEVEL": "debug",
    }
    broker.start()
    command_lines = [Path(f"/proc/{pid}/cmdline").read_text() for pid in broker.children()]
    assert len(command_lines) == 2
    assert "ANVILMQ_POSTGRES_URL is ignored" in broker.tail()
    assert "s3cret" not in "".join([broker.log.read_text(), broker.get("/metrics"), *command_lines])


def test_gateway_survives_an_engine_restart(broker):
    broker.start()
    gateway = _pid(broker, "gateway")
    broker.kill("engine")
    broker.wait_gone_and_back(("engine",))
    assert _pid(broker, "gateway") == gateway
