"""Runs a worker in a subprocess."""

import asyncio
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.broker_process import BrokerProcess
from tests.support.environment import without_settings

TIMEOUT_S = 30.0

SHOP = """
import asyncio
import os
import signal
import threading
import time

from anvilmq import Anvil, Job

app = Anvil()


def report(*words: object) -> None:
    print(*words, flush=True)


@app.job(queue="QUEUE")
async def hold(job: Job, release_file: str) -> str:
    report("started", job.id)
    try:
        while not os.path.exists(release_file):
            await asyncio.sleep(0.01)
    except asyncio.CancelledError:
        report("interrupted", job.cause)
        raise
    return "held"


@app.job(queue="QUEUE")
async def block(job: Job, seconds: float) -> None:
    report("started", job.id)
    time.sleep(seconds)


@app.job(queue="QUEUE")
async def block_and_signal(job: Job, seconds: float) -> None:
    threading.Thread(target=signal_this_thread, daemon=True).start()
    time.sleep(seconds)


def signal_this_thread() -> None:
    time.sleep(0.2)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.pthread_kill(threading.get_ident(), number)
"""


class WorkerProcess:
    """Runs `anvilmq worker run` for one queue and captures its output."""

    def __init__(
        self,
        broker: BrokerProcess,
        directory: Path,
        queue: str,
        grace: str = "20s",
        shop: str = SHOP,
        flags=(),
    ) -> None:
        directory.mkdir(exist_ok=True)
        (directory / "shop.py").write_text(shop.replace("QUEUE", queue))
        self.errors = directory / "worker.err"
        inherited = without_settings()
        with self.errors.open("wb") as errors:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "anvilmq_cli",
                    "worker",
                    "run",
                    "shop:app",
                    "--grace",
                    grace,
                    "--concurrency",
                    "1",
                    *flags,
                ],
                cwd=directory,
                env=inherited | {"ANVILMQ_URL": broker.url},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=errors,
                process_group=0,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()

    async def line(self) -> list[str]:
        """Return the words of the next line that a handler prints."""
        assert self.process.stdout is not None
        async with asyncio.timeout(TIMEOUT_S):
            line = await asyncio.to_thread(self.process.stdout.readline)
        assert line, f"the worker has exited:\n{self.errors.read_text()}"
        return line.decode().split()

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    async def exit_code(self) -> int:
        return await asyncio.to_thread(self.process.wait, TIMEOUT_S)
