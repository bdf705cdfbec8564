"""Run a private container engine, or another server, in the background."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from tools.cluster.commands import CommandError, run

_START_TIMEOUT_S: Final = 120


@contextmanager
def running(
    *command: str | Path, log: Path, env: dict[str, str]
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program until the block ends."""
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command, env=env, stdout=output, stderr=output, start_new_session=True
        ) as process,
    ):
        try:
            yield process
        finally:
            # The whole group gets the signal, because `unshare` does not pass it on.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)


def version(client: str, environment: dict[str, str]) -> str:
    """Return the version of the engine that `docker` or `podman` connects to."""
    return run(client, "version", "--format={{.Server.Version}}", env=environment).strip()


def wait_for_version(
    client: str, engine: subprocess.Popen[bytes], log: Path, environment: dict[str, str]
) -> str:
    """Wait until a starting engine responds, and return its version."""
    deadline = time.monotonic() + _START_TIMEOUT_S
    while engine.poll() is None and time.monotonic() < deadline:
        try:
            return version(client, environment)
        except CommandError:
            time.sleep(0.5)
    raise CommandError(f"the container engine did not start:\n{log.read_text()[-4000:]}")
