"""Starts child processes that read the database while the engine serves.

A child exits with its parent. It inherits the directory lock, which keeps other brokers out until
it has finished.
"""

import ctypes
import os
import signal
import subprocess
import sys
from typing import Final

NICE: Final = 10
"""Scheduling priority for children that clients are not waiting for."""
_PR_SET_PDEATHSIG: Final = 1


def spawn(module: str, arguments: list[str], lock: int | None = None) -> subprocess.Popen[bytes]:
    """Run a module with its stdout on a pipe. The module must call `child_arguments` first."""
    return subprocess.Popen(
        [sys.executable, "-P", "-m", module, *arguments, str(os.getpid())],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        pass_fds=() if lock is None else (lock,),
    )


def stop(child: subprocess.Popen[bytes]) -> None:
    """Kill a child if it is running, and close its pipe."""
    child.kill()
    child.wait()
    assert child.stdout is not None
    child.stdout.close()


def child_arguments() -> list[str]:
    """Make this process exit with its parent, and return the arguments given to `spawn`."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    *arguments, parent = sys.argv[1:]
    if os.getppid() != int(parent):
        sys.exit(1)
    return arguments
