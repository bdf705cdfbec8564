"""The `anvilmq-broker` command. It installs signal handlers before importing anything else."""

import signal
import sys

from anvilmq_broker.app import lean
from anvilmq_common.platforms import UnsupportedPlatform, require_posix


def main() -> None:
    """Run the broker, or an offline command on its database, and exit with the exit code."""
    is_offline = sys.argv[1:2] in (["migrate"], ["finish-restore"])
    # A signal is a normal way to stop the broker, but it leaves an offline command unfinished.
    signal_exit_code = 1 if is_offline else 0
    for number in (signal.SIGTERM, signal.SIGINT):
        # There is nothing to clean up yet. The supervisor replaces these handlers when it starts.
        signal.signal(number, lambda *_: sys.exit(signal_exit_code))
    lean.block_rich_import()
    try:
        require_posix("the broker")
        if is_offline:
            from anvilmq_broker.app import migrate

            command = migrate.run if sys.argv[1] == "migrate" else migrate.finish_restore
            sys.exit(command(sys.argv[2:]))
        from anvilmq_broker.app import program

        code = program.run()
    except UnsupportedPlatform as error:
        sys.exit(f"error: {error}")
    except ModuleNotFoundError as missing:
        from anvilmq_common.install import missing_dependency

        extra_to_install = "postgres" if is_offline else "broker"
        sys.exit(f"error: {missing_dependency(missing, extra_to_install)}")

    sys.exit(code)
