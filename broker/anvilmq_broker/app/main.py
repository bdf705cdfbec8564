"""The `anvilmq-broker` command. It installs signal handlers before importing the rest of the program."""

from __future__ import annotations

import signal
import sys


def main() -> None:
    """Run the broker and exit with its exit code."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # There is nothing to clean up yet. The supervisor replaces these handlers when it starts.
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        from anvilmq_broker.app import program

        code = program.run()
    except ModuleNotFoundError as missing:
        from anvilmq_common.install import missing_dependency

        sys.exit(f"error: {missing_dependency(missing, 'broker')}")

    sys.exit(code)
