"""Simulates a cloud volume by delaying every flush of the processes that a benchmark starts."""

import argparse
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

TITLE = "slow disk"
DISKS = {False: "Fast disk", True: "Slow disk"}


def add_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--slow-disk", action="store_true", help="add 1.5 ms to every flush (needs a C compiler)"
    )


@contextmanager
def simulated(enabled: bool) -> Iterator[None]:
    """Delay the flushes of the processes that start in this block, if they use the C library."""
    if not enabled:
        yield
        return
    with tempfile.TemporaryDirectory(prefix="anvilmq-bench-") as directory:
        # PostgreSQL can run as another user.
        Path(directory).chmod(0o755)
        library = Path(directory, "slow_disk.so")
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True
        )
        with mock.patch.dict(
            os.environ, LD_PRELOAD=f"{library} {os.environ.get('LD_PRELOAD', '')}"
        ):
            yield
