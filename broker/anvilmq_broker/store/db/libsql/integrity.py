"""A check of the database in a process of its own, beside the store that serves: `python -m …checking FILE`.

After an unclean stop the pages are to be looked over, but a start must not wait for it. The child opens the file read-only,
holds the folder's lock as the engine does, so that no other engine opens it meanwhile, and dies with its parent.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import Corrupt, StoreError
from anvilmq_broker.store.db.libsql import drivers

FOUND: Final = 3
"""Exit code of a child that has found damage; what it is stands on its stdout."""
_TOLD_BYTES: Final = 2_000
_PR_SET_PDEATHSIG: Final = 1
_NICE: Final = 10


class Checker:
    """One check under way. warn: takes what the operator should know of a check that could not be made."""

    def __init__(self, database: Path, lock: int, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._child: subprocess.Popen[bytes] | None = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, str(database), str(os.getpid())],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            pass_fds=(lock,),
        )

    @property
    def running(self) -> bool:
        """Whether the file is being read."""
        return self._child is not None

    def look(self) -> None:
        """Take note of its end. Raises Corrupt when it has found damage."""
        if self._child is None or (code := self._child.poll()) is None:
            return
        child, self._child = self._child, None
        assert child.stdout is not None
        with child.stdout:
            told = child.stdout.read(_TOLD_BYTES).decode("utf-8", "replace").strip()
        if code == FOUND:
            raise Corrupt(f"the check beside the serving broker found damage: {told}")
        if code:
            self._warn(f"the database could not be checked beside the serving broker (exit code {code}): {told}")

    def end(self) -> None:
        """Give it up; safe when it has ended, and twice."""
        if self._child is not None:
            child, self._child = self._child, None
            child.kill()
            child.wait()
            assert child.stdout is not None
            child.stdout.close()


def find_damage(database: Path) -> list[str]:
    """What is wrong with the pages of a file, [] for nothing. One table at a time: each pins the log for so long only."""
    found: list[str] = []
    try:
        connection = drivers.connect(f"{database.absolute().as_uri()}?mode=ro")
        for (name,) in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'"):
            told = connection.execute(f"PRAGMA quick_check('{name}')")
            found += [message for (message,) in told if message != "ok"]
        connection.close()
    except Corrupt as error:
        found.append(str(error))
    return found


def main() -> int:
    """The child; its exit code."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != int(sys.argv[2]):
        return 1
    os.nice(_NICE)
    try:
        found = find_damage(Path(sys.argv[1]))
    except StoreError as error:
        sys.stdout.write(str(error))
        return 1
    sys.stdout.write("; ".join(found)[:_TOLD_BYTES])
    return FOUND if found else 0


if __name__ == "__main__":
    sys.exit(main())
