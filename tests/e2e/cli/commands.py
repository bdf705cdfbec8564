"""Runs CLI commands as subprocesses."""

import json
import signal
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from tests.support.environment import without_settings

TIMEOUT_S: Final = 60
APP: Final = """
import asyncio
from anvilmq import Anvil

app = Anvil()

@app.job(queue="demo")
async def double(job, args: dict[str, int]) -> int:
    job.log(f"doubling {args['n']}")
    return args["n"] * 2

@app.job(queue="demo", max_attempts=1)
def fail(job, args: None) -> None:
    raise ValueError("expected failure")

@app.job(queue="drained")
async def known(job, args: None) -> None: ...


@app.job(queue="slow")
async def slow(job, args: None) -> str:
    job.log("began")
    await asyncio.Event().wait()
    return "never"
"""


class Result(NamedTuple):
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


class Commands:
    """Runs commands against one broker, from a directory that contains the app `shop:app`."""

    def __init__(self, url: str, directory: Path) -> None:
        (directory / "shop.py").write_text(APP)
        self.directory = directory
        inherited = without_settings()
        self.environment = inherited | {"ANVILMQ_URL": url}

    def run(self, *arguments: str, stdin: str = "", timeout_s: float = TIMEOUT_S) -> Result:
        """Run a command and wait for it to exit."""
        result = subprocess.run(
            [sys.executable, "-m", "anvilmq_cli", *arguments],
            cwd=self.directory, env=self.environment, input=stdin, capture_output=True, text=True, timeout=timeout_s,
        )  # fmt: skip
        return Result(result.returncode, result.stdout, result.stderr)

    def start(self, *arguments: str) -> Running:
        """Start a long-running command."""
        return Running(
            subprocess.Popen(
                [sys.executable, "-m", "anvilmq_cli", *arguments],
                cwd=self.directory, env=self.environment, stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
            )
        )  # fmt: skip


class Running:
    """A running command. The context manager kills it on exit."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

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
        output = self.process.communicate()
        if error:
            error.add_note(
                f"The running command exited with code {self.process.returncode} and printed: {output}"
            )

    def read_line(self, stream: str) -> str:
        """Read the next line from "stdout" or "stderr"."""
        line: str = getattr(self.process, stream).readline()
        assert line, f"the process exited: {self.process.communicate()}"
        return line.rstrip()

    def stop(self, number: signal.Signals) -> Result:
        """Send a signal and wait for the process to exit."""
        self.process.send_signal(number)
        out, err = self.process.communicate(timeout=TIMEOUT_S)
        return Result(self.process.returncode, out, err)
