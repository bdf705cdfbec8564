"""Startup code shared by the engine and gateway processes.

Most imports are deferred so that signal handling is set up before the slow modules load.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from anvilmq_broker import heap
from anvilmq_broker.app import lean

if TYPE_CHECKING:
    from anvilmq_broker.app.control import ControlChannel, Start

_PR_SET_PDEATHSIG: Final = 1


def run_child(argv: list[str], run: Callable[[Start, ControlChannel], int]) -> int:
    """Set up a child process, call `run`, and return the exit code. `argv[1]` is the control
    socket's descriptor.
    """
    _die_with_parent()
    # Ctrl-C and systemd signal every process in the group. Ignore them so that the supervisor
    # controls the shutdown order.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    heap.configure()
    os.umask(0o077)
    lean.block_rich_import()
    import structlog

    from anvilmq_broker.app import logs
    from anvilmq_broker.app.control import EXIT_STARTUP_ERROR, ControlChannel
    from anvilmq_broker.domain.errors import StartupError

    channel = ControlChannel.inherited(int(argv[1]))
    try:
        start = channel.receive_start()
    except EOFError:
        return 1
    logs.configure(start.settings, start.process)
    log = structlog.get_logger("anvilmq.app")
    try:
        return run(start, channel)
    except StartupError as error:
        channel.fatal(error.reason, error.message)
        return EXIT_STARTUP_ERROR
    except ModuleNotFoundError as error:
        from anvilmq_common.install import missing_dependency

        extra = "postgres" if start.settings.store == "postgres" else "broker"
        channel.fatal("dependency_missing", missing_dependency(error, extra))
        return EXIT_STARTUP_ERROR
    except Exception as error:
        log.exception("child_failed")
        channel.fatal("internal", f"{type(error).__name__}: {error}")
        return 1
    finally:
        channel.close()


def _die_with_parent() -> None:
    """Have the kernel kill this process if the supervisor dies, even when too busy to notice."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
