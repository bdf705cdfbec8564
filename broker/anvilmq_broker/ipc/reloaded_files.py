"""Files that are read again when they change, such as tokens and certificates.

If a file becomes invalid, its last valid version stays in effect. A gateway sends each valid
version to the supervisor, which keeps it in memory and passes it to the gateways that it starts
later.
"""

import os
import ssl
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import structlog

from anvilmq_broker.metrics import Gauge, Snapshot

log: Final = structlog.get_logger()

_RETRY_S: Final = 30.0

Contents = list[bytes]


class Kind(NamedTuple):
    """The metric label and the log events for a set of files that are valid or invalid together."""

    name: str
    reloaded_event: str
    failed_event: str


class Reloaded[T]:
    """A value that is parsed from files. `parse` raises OSError or ValueError if their contents are
    invalid.

    Attributes:
        contents: The last valid version.
        failed: Whether the files on disk are unreadable or invalid.
    """

    def __init__(
        self,
        kind: Kind,
        paths: Sequence[Path],
        parse: Callable[[Contents], T],
        last_valid: Contents | None,
    ) -> None:
        self._kind, self._paths, self._parse = kind, paths, parse
        self._lock = threading.Lock()
        self._seen = self._state()
        self._retry_at_s = 0.0
        self.failed = False
        try:
            self._load()
        except (OSError, ValueError) as error:
            if last_valid is None:
                raise
            self._value, self.contents = parse(last_valid), last_valid
            self._fail(error)

    def current(self) -> T:
        """Return the last valid value, after reloading the files if they have changed. This is
        thread-safe.
        """
        with self._lock:
            state = self._state()
            if state != self._seen or (self.failed and time.monotonic() >= self._retry_at_s):
                self._seen = state
                try:
                    self._load()
                except (OSError, ValueError) as error:
                    self._fail(error)
                else:
                    log.info(self._kind.reloaded_event, path=str(self._paths[0]))
            return self._value

    def _load(self) -> None:
        contents = [path.read_bytes() for path in self._paths]
        self._value, self.contents, self.failed = self._parse(contents), contents, False

    def _fail(self, error: Exception) -> None:
        self.failed = True
        log.warning(self._kind.failed_event, path=str(self._paths[0]), error=str(error))
        # The cause may pass without a change to the files, as when a certificate is not valid yet.
        self._retry_at_s = time.monotonic() + _RETRY_S

    def _state(self) -> list[tuple[int, ...]] | None:
        # Kubernetes updates a mounted Secret by swapping a symlink. The inode changes even if the
        # timestamp does not.
        try:
            return [
                (stat.st_ctime_ns, stat.st_size, stat.st_ino)
                for stat in map(Path.stat, self._paths)
            ]
        except OSError:
            return None


class ReloadedFiles:
    """All the reloaded files of one process. `last_valid` holds the versions that the supervisor
    has kept.
    """

    def __init__(self, last_valid: Mapping[str, Contents] | None = None) -> None:
        self._last_valid = dict(last_valid or {})
        self._watched: dict[str, Reloaded[Any]] = {}

    def watch[T](
        self, kind: Kind, paths: Sequence[Path], parse: Callable[[Contents], T]
    ) -> Reloaded[T]:
        """Load the files. Raises OSError or ValueError if they are invalid and there is no earlier
        version.
        """
        files = self._watched[kind.name] = Reloaded(
            kind, paths, parse, self._last_valid.get(kind.name)
        )
        return files

    def take_changes(self) -> dict[str, Contents]:
        """Reload the files that have changed, and return the valid versions that the supervisor
        does not have yet.
        """
        changes = {}
        for name, files in self._watched.items():
            files.current()
            if files.contents != self._last_valid.get(name):
                changes[name] = self._last_valid[name] = files.contents
        return changes

    def contents(self) -> dict[str, Contents]:
        """Return the version of each set of files that is in use."""
        return {name: files.contents for name, files in self._watched.items()}

    def snapshot(self, process: str) -> Snapshot:
        """Return the metric that reports failed reloads."""
        failed = Gauge(
            "anvilmq_file_reload_failed",
            "1 if the tokens file, TLS files or link files are invalid, and their last valid version is still in use.",
            "file",
            "process",
        )
        for name, files in self._watched.items():
            failed.set(float(files.failed), (name, process))
        return [failed.family()]


def load_pem(context: ssl.SSLContext, cert: bytes, key: bytes, ca: bytes | None = None) -> None:
    """Load a certificate, its key and the trusted authorities from memory. Raises SSLError if one
    is invalid.
    """
    with _as_file(cert) as cert_path, _as_file(key) as key_path:
        # The empty password stops OpenSSL from prompting on the terminal for an encrypted key.
        context.load_cert_chain(cert_path, key_path, password="")
    if ca is not None:
        with _as_file(ca) as ca_path:
            context.load_verify_locations(ca_path)


@contextmanager
def _as_file(data: bytes) -> Iterator[str]:
    """Yield a path for the data, because the ssl module reads keys only from files. On Linux, it
    stays in memory.
    """
    with (
        os.fdopen(os.memfd_create("pem"), "w+b")
        if hasattr(os, "memfd_create")
        else tempfile.TemporaryFile() as file
    ):
        file.write(data)
        file.seek(0)
        yield f"/dev/fd/{file.fileno()}"
