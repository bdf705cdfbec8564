"""`anvilmq-operator`. Loads next to nothing before a signal finds someone: the rest takes a second to load.

In a container this is process 1, to which the kernel gives no signal that nobody handles: it would not end at all.
"""

from __future__ import annotations

import signal
import sys


def main() -> None:
    """Entry point of the console script."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # Nothing was begun yet: there is nothing to end. The program takes over when there is.
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        from anvilmq_operator.app import program

        code = program.run()
    except ModuleNotFoundError as missing:
        from anvilmq_common.install import missing_dependency

        sys.exit(f"error: {missing_dependency(missing, 'operator')}")

    sys.exit(code)
