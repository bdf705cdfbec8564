"""Run external commands and report progress."""

import collections
import fcntl
import re
import shlex
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import settings

SILENCE_S: Final = 20.0
"""The longest time without output during a `reporting_activity` block."""
_STARTED: Final = time.monotonic()
_LINES_IN_ERROR: Final = 60
_LINE_WIDTH: Final = 100
_printed = threading.Event()


class CommandError(Exception):
    """A command failed or is not installed."""


def run(
    *args: str | Path,
    stdin: str = "",
    env: Mapping[str, str] | None = None,
    timeout: float | None = None,
) -> str:
    """Run a command in the repository root and return its standard output.

    Raises:
        CommandError: The command failed or timed out. The message includes the end of its output.
    """
    command = [str(arg) for arg in args]
    try:
        return subprocess.run(
            command,
            input=stdin,
            env=env or settings.environment(),
            cwd=settings.ROOT,
            timeout=timeout,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
    except FileNotFoundError:
        raise _not_installed(command) from None
    except subprocess.TimeoutExpired:
        raise CommandError(
            f"{shlex.join(command)} did not finish in {timeout:.0f} seconds"
        ) from None
    except subprocess.CalledProcessError as error:
        raise CommandError(
            f"{shlex.join(command)} failed:\n{error.stdout[-2000:]}{error.stderr[-6000:]}"
        ) from None


def run_with_steps(
    *args: str | Path, steps: re.Pattern[str], stdin: str = "", env: Mapping[str, str] | None = None
) -> None:
    """Run a slow command as `run` does, and report the first group of each output line that matches
    `steps`.
    """
    command = [str(arg) for arg in args]
    last_lines = collections.deque[str](maxlen=_LINES_IN_ERROR)
    with tempfile.TemporaryFile("w+") as input_file:
        input_file.write(stdin)
        input_file.seek(0)
        try:
            process = subprocess.Popen(
                command,
                stdin=input_file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=env or settings.environment(),
                cwd=settings.ROOT,
                encoding="utf-8",
                errors="replace",
            )
        except FileNotFoundError:
            raise _not_installed(command) from None
    with process:
        try:
            for line in process.stdout or ():
                last_lines.append(line)
                if step := steps.match(line):
                    progress("  " + textwrap.shorten(step[1], _LINE_WIDTH, placeholder=" ..."))
        except BaseException:
            process.terminate()
            raise
    if process.returncode:
        raise CommandError(f"{shlex.join(command)} failed:\n{''.join(last_lines)}")


@contextmanager
def exclusive(path: Path, subject: str) -> Iterator[None]:
    """Hold a lock file, and report if another process has it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress(f"Waiting for another process that is using {subject}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def progress(message: str) -> None:
    """Print a progress message with the elapsed time."""
    _print_with_time(message)
    _printed.set()


@contextmanager
def reporting_activity() -> Iterator[None]:
    """Print a line whenever the block has reported no progress for a while."""
    finished = threading.Event()

    def report() -> None:
        while not finished.is_set():
            if not _printed.wait(SILENCE_S):
                _print_with_time("  Still working")
            _printed.clear()

    reporter = threading.Thread(target=report, daemon=True)
    reporter.start()
    try:
        yield
    finally:
        finished.set()
        _printed.set()
        reporter.join()


def _print_with_time(message: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - _STARTED), 60)
    print(f"[{minutes:2}:{seconds:02}] {message}", file=sys.stderr, flush=True)


def _not_installed(command: list[str]) -> CommandError:
    return CommandError(f"{command[0]} is not installed; see docs/contributing/cluster.md")
