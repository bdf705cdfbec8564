"""Obtains a socket from the `podman` command, when no engine listens at a default one."""

import asyncio
import contextlib
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

_START_TIMEOUT_S: Final = 60
_PODMAN_SERVICE: Final = (
    'podman system service --time=0 "unix://$1/podman.sock" 2>"$1/log" & '
    'read -r _; kill $!; rm -r "$1"'
)
"""Runs the service until standard input is closed, which also happens if this process is killed."""
_INSPECT_MACHINE: Final = (
    "podman", "machine", "inspect", "--format", "{{.ConnectionInfo.PodmanSocket.Path}}",
)  # fmt: skip


class PodmanError(Exception):
    """Podman cannot provide a socket. The message has a remedy."""


async def machine_socket() -> Path:
    """Return the socket of Podman's virtual machine on macOS. Raises PodmanError."""
    remedy = "run `podman machine init` and `podman machine start`, or name a socket with --engine"
    try:
        inspection = await asyncio.to_thread(
            subprocess.run,
            _INSPECT_MACHINE,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_START_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise PodmanError(f"`podman machine inspect` timed out; {remedy}") from None
    path = inspection.stdout.strip()
    if inspection.returncode or not path:
        output = " ".join(inspection.stderr.split())
        raise PodmanError(f"Podman has no virtual machine ({output or 'no output'}); {remedy}")
    return Path(path)


@contextlib.asynccontextmanager
async def service() -> AsyncIterator[Path]:
    """Run Podman's API service on a temporary socket during the block, and yield its path."""
    directory = Path(tempfile.mkdtemp(prefix="anvilmq-podman-"))
    # A new session keeps Ctrl-C from stopping the service, which the clean-up still needs.
    process = await asyncio.create_subprocess_exec(
        *("sh", "-c", _PODMAN_SERVICE, "sh", directory),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        await _wait_for_socket(directory)
        yield directory / "podman.sock"
    finally:
        # A line on its standard input makes the shell script stop the service and delete the
        # directory.
        await process.communicate(b"\n")


async def _wait_for_socket(directory: Path) -> None:
    """Wait until the service listens. Raises PodmanError if it logs an error or takes too long."""
    log = directory / "log"
    give_up_at = asyncio.get_running_loop().time() + _START_TIMEOUT_S
    while not _is_listening(directory / "podman.sock"):
        output = " ".join(log.read_text(errors="replace").split()) if log.exists() else ""
        if "Error:" in output or asyncio.get_running_loop().time() > give_up_at:
            problem = f"Podman's service did not start ({output or 'no output'})"
            raise PodmanError(f"{problem}; start it yourself, and name its socket with --engine")
        await asyncio.sleep(0.02)


def _is_listening(path: Path) -> bool:
    """Return whether a socket accepts connections. Its file appears before it does."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except OSError:
            return False
    return True
