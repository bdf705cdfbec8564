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
    return name.startswith("ANVILMQ_") and name not in ("ANVILMQ_ORACLE_RUNS", "ANVILMQ_TEST_TYPES")


def run(*command, cwd=CLIENT, timeout=280, **settings):
    """Return a command's output. It must exit by itself, which also shows that closed clients leave
    nothing open.
    """
    env = environment(**settings)
    with subprocess.Popen(command, cwd=cwd, env=env, stdout=subprocess.PIPE) as process:
        try:
            output = process.communicate(timeout=timeout)[0].decode()
        except BaseException as error:  # This includes pytest's own timeout.
            error.add_note(f"Output before the command was killed:\n{_kill(process)}")
            raise
    if process.returncode:
        failure = subprocess.CalledProcessError(process.returncode, command, output.encode())
        failure.add_note(output)
        raise failure
    return output


def _kill(process):
    """Kill a process and return its output so far. Its children may keep the pipe open."""
    process.kill()
    try:
        output = process.communicate(timeout=5)[0]
    except subprocess.TimeoutExpired as error:
        output = error.output or b""
    return output.decode(errors="replace")
