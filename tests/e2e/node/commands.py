"""Runs Node.js programs."""

import os
import subprocess
from pathlib import Path

CLIENT = Path(__file__).resolve().parents[3] / "clients/node"
PROGRAMS = CLIENT / "build/programs"


def environment(**settings):
    inherited = {name: value for name, value in os.environ.items() if not _is_setting(name)}
    return inherited | settings


def _is_setting(name):
    return name.startswith("ANVILMQ_") and name != "ANVILMQ_ORACLE_RUNS"


def run(*command, cwd=CLIENT, timeout=280, **settings):
    """Return a command's output. It must exit by itself, which also shows that closed clients leave
    nothing open.
    """
    try:
        return subprocess.check_output(
            command, cwd=cwd, env=environment(**settings), timeout=timeout
        ).decode()
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        error.add_note((error.output or b"").decode())
        raise
