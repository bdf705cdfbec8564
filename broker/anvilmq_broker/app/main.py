"""`anvilmq-broker`. Loads next to nothing before a signal finds someone: the rest takes a tenth of a second to load."""

from __future__ import annotations

import signal
import sys


def main() -> None:
    """Entry point of the console script."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # Nothing was started yet: there is nothing to end. The supervisor takes over when there is.
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        from anvilmq_broker.app import program

        code = program.run()
    except ModuleNotFoundError as missing:
        from anvilmq_common.install import missing_dependency

        sys.exit(f"error: {missing_dependency(missing, 'broker')}")

    sys.exit(code)
