"""A broker and a worker run on Linux arm64, under QEMU."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import debian
from tests.support.broker_process import BrokerProcess
from tools.cluster import settings, unstable

pytestmark = pytest.mark.timeout(1_800)

PROGRAM = """
import asyncio, platform, sys
from anvilmq import Anvil

app = Anvil(sys.argv[1])
order = {"a": [], "b": []}

@app.job(queue="arm")
async def record(job, number: int) -> int:
    order[job.group_id].append(number)
    return number * number

async def main():
    async with app, app.worker():
        handles = [await record.add(number, group_id="ab"[number % 2]) for number in range(20)]
        total = sum([await handle.result(timeout="10m") for handle in handles])
    print(platform.machine(), total, order["a"], order["b"])

asyncio.run(main())
"""


@pytest.fixture
def arm_python(tmp_path):
    """Install the project for Debian unstable's arm64 Python, and return a script that runs it."""
    root, environment = tmp_path / "root", tmp_path / "venv"
    debian.unpack("qemu-user-static", tmp_path / "qemu")
    flags = ("--architectures=arm64", "--skip=check/qemu")
    unstable.extract("base-files,python3.14,libstdc++6", root, *flags)

    target = ("--python-version=3.14", "--python-platform=aarch64-manylinux_2_34")
    site_packages = environment / "lib/python3.14/site-packages"
    uv = Path(sys.executable).with_name("uv")
    install = (
        uv,
        "pip",
        "install",
        f"--python={sys.executable}",
        f"--target={site_packages}",
        *target,
    )
    subprocess.run(
        [*install, "--constraint=requirements.lock", ".[broker]"], cwd=settings.ROOT, check=True
    )

    (environment / "pyvenv.cfg").write_text(f"home = {root}/usr/bin\n")
    python = environment / "bin/python"
    python.parent.mkdir()
    # With QEMU's default processor, the broker takes many minutes to start.
    qemu = f"{tmp_path}/qemu/usr/bin/qemu-aarch64-static -cpu cortex-a72 -L {root}"
    python.write_text(f'#!/bin/sh\nexec {qemu} -0 "$0" {root}/usr/bin/python3.14 "$@"\n')
    python.chmod(0o755)
    return python


def test_grouped_jobs_complete_in_order(arm_python, tmp_path):
    broker = BrokerProcess(tmp_path)
    broker.python = arm_python
    with contextlib.ExitStack() as stack:
        broker.start(wait=False)
        stack.push(broker)
        # Under emulation, the imports alone can take minutes.
        broker.wait_ready(within_s=900)
        assert b"qemu-aarch64" in Path(f"/proc/{broker.process.pid}/cmdline").read_bytes()
        output = subprocess.check_output(
            [arm_python, "-c", PROGRAM, broker.url], cwd=tmp_path, text=True
        )
    assert (
        output
        == "aarch64 2470 [0, 2, 4, 6, 8, 10, 12, 14, 16, 18] [1, 3, 5, 7, 9, 11, 13, 15, 17, 19]\n"
    )
