"""Runs the requests that list and verify backups, one at a time.

They never open the live database, so they neither wait for a backup nor delay one.
"""

import shutil
from collections import deque
from collections.abc import Callable
from typing import Final

from anvilmq_broker.backup.task import Inspection, Result, Task
from anvilmq_broker.domain.commands import QueryResult
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.libsql.database import FileDatabase

MAX_REQUESTS: Final = 4

Respond = Callable[[QueryResult], None]


class Inspections:
    """A short queue of requests. The first one is running."""

    def __init__(self, database: FileDatabase) -> None:
        self._database = database
        self._requests: deque[tuple[Inspection, Respond]] = deque()
        self._task: Task | None = None
        # A crash during a verification leaves its download behind.
        shutil.rmtree(database.data_dir / volume.DOWNLOADS, ignore_errors=True)

    @property
    def is_busy(self) -> bool:
        return bool(self._requests)

    def request(self, inspection: Inspection, respond: Respond) -> None:
        """Queue an inspection, and call `respond` when it ends."""
        if len(self._requests) >= MAX_REQUESTS:
            message = "too many requests are reading the backups; try again in a few seconds"
            respond(Rejection("OVERLOADED", message, retry_after_ms=5_000))
            return
        self._requests.append((inspection, respond))
        self.poll()

    def poll(self) -> None:
        """Respond to the running request if it has ended, and start the next one."""
        if self._task is not None and (result := self._task.poll()) is not None:
            self._finish(result)
        if self._task is None and self._requests:
            inspection, _ = self._requests[0]
            try:
                self._task = Task(
                    inspection, self._database.data_dir, self._database.lock_descriptor
                )
            except OSError as error:
                self._finish(Result(error=f"cannot start the process that reads backups: {error}"))

    def close(self) -> None:
        """Stop the running child process."""
        if self._task is not None:
            self._task.close()
            self._task = None

    def _finish(self, result: Result) -> None:
        self.close()
        _, respond = self._requests.popleft()
        respond(result.inspected or result.rejection())
