"""The first commands that a user runs make no Linux-only calls, and name WSL where Windows is not
supported.
"""

import signal
import subprocess
import sys

import httpx
import pytest

from tests.e2e.cli.commands import Commands
from tests.e2e.cli.dev_server import start_dev
from tests.e2e.docs.snippets import ROOT

WSL = "does not run on Windows; run it in WSL, which `wsl --install` sets up\n"


def simulate(commands, platform):
    commands.environment |= {
        "PYTHONPATH": str(ROOT / "tests/support/other_platform"),
        "SIMULATED_PLATFORM": platform,
    }
    return commands


@pytest.mark.thorough
def test_dev_and_an_isolated_worker_run_without_linux_calls(tmp_path):
    commands = simulate(Commands("", tmp_path), "darwin")
    temporary = tmp_path / ("too-long-for-a-socket" * 4)
    temporary.mkdir()
    commands.environment |= {"TMPDIR": str(temporary), "XDG_RUNTIME_DIR": ""}
    dev, banner = start_dev(commands)
    with (
        dev,
        commands.start(
            "worker", "run", "shop:app", "--isolation=process", "--max-memory=1Gi"
        ) as worker,
    ):
        result = commands.run("add", "demo", "double", "-d", '{"n": 4}', "--wait")
        assert (result.code, result.out) == (0, "8\n"), result
        assert "double" in httpx.get(f"{banner['dashboard']}jobs", trust_env=False, timeout=60).text
        for stopped in (worker.stop(signal.SIGINT), dev.stop(signal.SIGINT)):
            assert stopped.code == 0, stopped
            assert "Traceback" not in stopped.err


def test_make_run_needs_no_linux_calls(tmp_path):
    environment = simulate(Commands("", tmp_path), "darwin").environment | {"PYTHONSAFEPATH": ""}
    # Avoid the default ports, which another test of the example may be about to use.
    program = (
        "from examples import _broker, hello; free_port = _broker._free_port;"
        "_broker._free_port = lambda _: free_port(0); _broker.run_with_broker(hello.main)"
    )
    command, pipe = [sys.executable, "-c", program], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=pipe, text=True) as example:
        try:
            assert any("packed" in line for line in example.stdout)
        finally:
            example.terminate()
            example.communicate(timeout=60)
    assert example.returncode == 0


def test_clients_need_no_posix_calls(commands):
    simulate(commands, "win32")
    with (
        commands.start("worker", "run", "shop:app"),
        commands.start("dashboard", "--port=0") as dashboard,
    ):
        result = commands.run("add", "demo", "double", "-d", '{"n": 4}', "--wait")
        assert (result.code, result.out) == (0, "8\n"), result
        assert (
            "double"
            in httpx.get(f"{dashboard.read_line('stdout')}jobs", trust_env=False, timeout=60).text
        )
        assert "Traceback" not in dashboard.stop(signal.SIGINT).err


def test_testing_environment_needs_no_posix_calls(tmp_path):
    program = (
        "import asyncio, shop, anvilmq.testing\n"
        "async def main():\n"
        "    async with anvilmq.testing.env(shop.app) as env:\n"
        "        handle = await shop.double.add({'n': 4})\n"
        "        await env.run_until_idle()\n"
        "        print(await handle.result())\n"
        "asyncio.run(main())"
    )
    environment = simulate(Commands("", tmp_path), "win32").environment | {"PYTHONSAFEPATH": ""}
    output = subprocess.check_output(
        [sys.executable, "-c", program], cwd=tmp_path, env=environment, timeout=60
    )
    assert output.splitlines()[-1] == b"8"


@pytest.mark.parametrize(
    "arguments",
    [
        "anvilmq_cli dev",
        "anvilmq_cli worker run shop:app --isolation=process",
        "anvilmq_cli worker exec --queues=demo -- true",
        "anvilmq_cli admin verify backup",
        "anvilmq_cli admin migrate --to=libsql",
        "anvilmq_broker.app",
        "examples.hello",
    ],
)
def test_unsupported_feature_names_wsl_on_windows(arguments, commands):
    environment = simulate(commands, "win32").environment
    environment["PYTHONPATH"] += f":{ROOT}"
    command = [sys.executable, "-m", *arguments.split()]
    result = subprocess.run(
        command, cwd=commands.directory, env=environment, capture_output=True, text=True, timeout=60
    )
    assert result.returncode == 1
    assert result.stderr.endswith(WSL)
    assert "Traceback" not in result.stderr
