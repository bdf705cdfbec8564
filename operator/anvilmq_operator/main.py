"""Entry point for `anvilmq-operator`.

Signal handlers are installed before the slow imports. In a container this is PID 1, which ignores
unhandled signals.
"""

import signal
import sys


def main() -> None:
    """Entry point of the console script."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # There is nothing to clean up yet. Program replaces these handlers when it starts.
        signal.signal(number, lambda *_: sys.exit(0))
    try:
        from anvilmq_operator.app import program

        code = program.run()
    except ModuleNotFoundError as missing:
        from anvilmq_common.install import missing_dependency

        sys.exit(f"error: {missing_dependency(missing, 'operator')}")

    sys.exit(code)
