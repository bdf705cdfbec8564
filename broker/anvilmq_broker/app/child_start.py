"""What the engine's and a gateway's process have in common: the line to the supervisor, logging, last words.

Loads next to nothing: what it does first must be done before the rest of the program is loaded.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from anvilmq_broker.app import lean

if TYPE_CHECKING:
    from anvilmq_broker.app.control import Line, Start

_PR_SET_PDEATHSIG: Final = 1


def run_child(argv: list[str], run: Callable[[Start, Line], int]) -> int:
    """The body of a child process; its exit code. argv: the number of the inherited descriptor."""
    _die_with_parent()
    # Ctrl-C reaches the whole group of processes, SIGTERM all of a service of systemd; the supervisor says who leaves when.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    os.umask(0o077)
    lean.leave_out_rich()
    import structlog

    from anvilmq_broker.app import logs
    from anvilmq_broker.app.control import EXIT_START_REFUSED, Line
    from anvilmq_broker.domain.errors import StartupError

    line = Line.inherited(int(argv[1]))
    try:
        start = line.receive_start()
    except EOFError:
        return 1
    logs.configure(start.settings, start.process)
    log = structlog.get_logger("anvilmq.app")
    try:
        return run(start, line)
    except StartupError as refused:
        line.fatal(refused.reason, refused.message)
        return EXIT_START_REFUSED
    except ModuleNotFoundError as error:
        from anvilmq_common.install import missing_dependency

        extra = "postgres" if start.settings.store == "postgres" else "broker"
        line.fatal("dependency_missing", missing_dependency(error, extra))
        return EXIT_START_REFUSED
    except Exception as error:
        log.exception("child_failed")
        line.fatal("internal", f"{type(error).__name__}: {error}")
        return 1
    finally:
        line.close()


def _die_with_parent() -> None:
    """A child must not outlive a supervisor that was killed, not even while it cannot read its line."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
