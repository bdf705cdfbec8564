"""A producer exits promptly with every supported version of grpcio."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.support.broker_process import BrokerProcess

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

RUNS = int(os.environ.get("ANVILMQ_TEST_EXITS", 8))
"""The runs of each program. A hang needs a race, which only some runs lose."""
SETUP = """
import asyncio, atexit, faulthandler, os, sys, threading

# This handler runs last, so the limit covers only the interpreter's finalization.
atexit.register(faulthandler.dump_traceback_later, 20, exit=True)
from importlib.metadata import version
from anvilmq import Anvil

assert version("grpcio") == sys.argv[2]
# gRPC's polling thread is then likely to be waiting for the GIL when finalization begins.
sys.setswitchinterval(1)

def add():
    app = Anvil(sys.argv[1])
    app.ref("mail", "send").add_sync(1).state_sync()
    return app

def add_and_close():
    add().close_sync()

async def add_on_loop():
    async with Anvil(sys.argv[1]) as app:
        await app.ref("mail", "send").add(1)
"""
PROGRAMS = {
    "open": "add()",
    "closed": "add_and_close()",
    "several loops": """
threads = [threading.Thread(target=asyncio.run, args=[add_on_loop()]) for _ in range(2)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
asyncio.run(add_on_loop())
""",
    "fork": """
add()
if pid := os.fork():
    assert os.waitpid(pid, 0)[1] == 0
add()
""",
}
VERSIONS = ["1.75.1", version("grpcio")]


@pytest.fixture(scope="module", params=VERSIONS)
def grpcio(request, tmp_path_factory):
    """Install a version of grpcio, and return the version and its directory."""
    target = tmp_path_factory.mktemp("grpcio")
    uv = Path(sys.executable).with_name("uv")
    install = [uv, "pip", "install", "--quiet", "--no-deps", "--compile-bytecode"]
    arguments = [f"--python={sys.executable}", f"--target={target}", f"grpcio=={request.param}"]
    subprocess.run([*install, *arguments], check=True)
    return request.param, target


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as process:
        yield process


@pytest.mark.parametrize("name", PROGRAMS)
def test_producer_exits(broker, grpcio, name):
    grpcio_version, directory = grpcio
    program = SETUP + PROGRAMS[name]
    command = [sys.executable, "-Wignore", "-c", program, broker.url, grpcio_version]
    env = os.environ | {"PYTHONPATH": str(directory)}

    def run(_):
        result = subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=180, check=False
        )
        return result.returncode, result.stderr

    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(run, range(RUNS))) == {(0, "")}
