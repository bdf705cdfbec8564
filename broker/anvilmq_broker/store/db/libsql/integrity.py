"""Checks the database for corruption in a child process, so that startup does not wait for it."""

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import Corrupt, StoreError
from anvilmq_broker.store.db.libsql import drivers, readers

EXIT_CORRUPT: Final = 3
"""Exit code that reports corruption. The details are written to stdout."""
_MAX_OUTPUT_BYTES: Final = 2_000


class Checker:
    """A running integrity check. `warn` is called if the check itself fails."""

    def __init__(self, database: Path, lock: int, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._child: subprocess.Popen[bytes] | None = readers.spawn(__name__, [str(database)], lock)

    @property
    def running(self) -> bool:
        """Whether the child may still be reading the file."""
        return self._child is not None

    def poll(self) -> None:
        """Collect the result if the child has exited. Raise Corrupt if it found damage."""
        if self._child is None or (code := self._child.poll()) is None:
            return
        child, self._child = self._child, None
        assert child.stdout is not None
        with child.stdout:
            output = child.stdout.read(_MAX_OUTPUT_BYTES).decode("utf-8", "replace").strip()
        if code == EXIT_CORRUPT:
            raise Corrupt(f"the background integrity check found damage: {output}")
        if code:
            self._warn(
                f"the database could not be checked in the background (exit code {code}): {output}"
            )

    def stop(self) -> None:
        """Kill the child if it is still running."""
        if self._child is not None:
            readers.stop(self._child)
            self._child = None


def find_damage(database: Path) -> list[str]:
    """Return the problems found in the file. Tables are checked one at a time to avoid pinning the
    WAL for long.
    """
    problems: list[str] = []
    try:
        with closing(drivers.connect_read_only(database)) as connection:
            tables = connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")
            for (name,) in tables:
                output = connection.execute(f"PRAGMA quick_check('{name}')")
                problems += [message for (message,) in output if message != "ok"]
    except Corrupt as error:
        problems.append(str(error))
    return problems


def main() -> int:
    """Run the check and return the exit code."""
    (database,) = readers.child_arguments()
    os.nice(readers.NICE)
    try:
        problems = find_damage(Path(database))
    except StoreError as error:
        sys.stdout.write(str(error))
        return 1
    sys.stdout.write("; ".join(problems)[:_MAX_OUTPUT_BYTES])
    return EXIT_CORRUPT if problems else 0


if __name__ == "__main__":
    sys.exit(main())
