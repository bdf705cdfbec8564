"""Lets middleware save its buffered data before a child process can be killed."""

import logging
import threading
from collections.abc import Sequence
from typing import Final

from anvilmq.middleware import Middleware

_log = logging.getLogger("anvilmq.worker")

FLUSH_WAIT_S: Final = 1.0


class Flusher:
    """Calls `Middleware.flush` in a thread, so that an unreachable collector cannot hold up
    jobs.
    """

    def __init__(self, middleware: Sequence[Middleware]) -> None:
        self._middleware = [item for item in middleware if type(item).flush is not Middleware.flush]
        self._thread: threading.Thread | None = None

    def flush(self) -> None:
        """Flush and wait briefly, unless an earlier flush is still stuck."""
        if self._middleware and (self._thread is None or not self._thread.is_alive()):
            self._thread = threading.Thread(
                target=self._flush_all, name="anvilmq-flush", daemon=True
            )
            self._thread.start()
            self._thread.join(FLUSH_WAIT_S)

    def _flush_all(self) -> None:
        for middleware in self._middleware:
            try:
                middleware.flush()
            except Exception:  # noqa: BLE001 - the remaining middleware must still flush
                _log.exception("middleware_failed: %s.flush", type(middleware).__name__)
