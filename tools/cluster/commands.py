"""Run external commands and report progress."""

import shlex
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tools.cluster import settings

_STARTED: Final = time.monotonic()


class CommandError(Exception):
    """A command failed or is not installed."""


def run(*args: str | Path, stdin: str = "", env: Mapping[str, str] | None = None, timeout: float | None = None) -> str:
    """Run a command in the repository root and return its standard output.

    Raises:
        CommandError: The command failed. The message includes the end of its output.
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
        raise CommandError(f"{command[0]} is not installed; see docs/contributing/cluster.md") from None
    except subprocess.CalledProcessError as error:
        raise CommandError(f"{shlex.join(command)} failed:\n{error.stdout[-2000:]}{error.stderr[-6000:]}") from None


def progress(message: str) -> None:
    """Print a progress message with the elapsed time."""
    minutes, seconds = divmod(int(time.monotonic() - _STARTED), 60)
    print(f"[{minutes:2}:{seconds:02}] {message}", file=sys.stderr, flush=True)
