"""Prevents Python code in this process from touching the open database.

POSIX locks belong to the process. Opening the file a second time and closing it would release the
driver's locks, and acknowledged commits could be lost. An audit hook blocks such access before it
happens.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

_PATH_ARGUMENT_POSITIONS: Final = {
    "open": (0,),
    "sqlite3.connect": (0,),
    "os.remove": (0,),
    "os.rename": (0, 1),
    "os.link": (0, 1),
    "os.truncate": (0,),
}
"""Audit events that access a file, with the positions of their path arguments."""


_suspended = ContextVar("guard_suspended", default=False)


class ForbiddenAccess(BaseException):
    """Code in this process tried to open, move or delete a file of the open database."""


def install(data_dir: Path) -> None:
    """Block the `db` subdirectory for the life of the process. Audit hooks cannot be removed."""
    protected_prefix = os.path.realpath(data_dir / "db") + os.sep

    def watch(event: str, args: tuple[object, ...]) -> None:
        """Raise ForbiddenAccess if an audit event names a path in the protected directory."""
        positions = _PATH_ARGUMENT_POSITIONS.get(event)
        if positions is None or _suspended.get():
            return
        for position in positions:
            path = args[position] if position < len(args) else None
            if not isinstance(path, (str, bytes, os.PathLike)):
                continue
            if (_real(path) + os.sep).startswith(protected_prefix):
                raise ForbiddenAccess(
                    f"{event} of {os.fsdecode(path)}: only the driver may access the open database"
                )

    sys.addaudithook(watch)


@contextmanager
def suspended() -> Iterator[None]:
    """Let the store open its own connection. Unlike libsql, sqlite3 raises an audit event then."""
    with _suspended.set(True):
        yield


def _real(path: str | bytes | os.PathLike[str] | os.PathLike[bytes]) -> str:
    """Resolve a path or a SQLite file URI."""
    text = os.fsdecode(path)
    return os.path.realpath(unquote(urlsplit(text).path) if text.startswith("file:") else text)
