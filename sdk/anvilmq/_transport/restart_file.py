"""A file through which a job's command follows its worker's outages (rule 1.24).

The file holds `Times`. A program holds a shared lock on it during each call, so that the worker can
pause the attempt's timeout.
"""

import contextlib
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from anvilmq._transport import threads

_TIMES: Final = struct.Struct("dd")


class Times(NamedTuple):
    """When the latest restart grace period and the latest outage end, in monotonic seconds."""

    grace_until: float = 0.0
    outage_until: float = 0.0


class Writer:
    """The worker's side. Raises OSError if the file cannot be created."""

    def __init__(self) -> None:
        import tempfile  # Every client imports this module, and few of them need tempfile.

        self._directory = Path(tempfile.mkdtemp(prefix="anvilmq-job-"))
        try:
            self._descriptor, self.path = tempfile.mkstemp(dir=self._directory)
        except OSError:
            self._directory.rmdir()
            raise
        self._times = Times()
        try:
            # A command may change its user, as with gosu. Unrelated users could block its calls
            # with a lock, so they must not be able to list the file's name.
            self._directory.chmod(0o711)
            Path(self.path).chmod(0o644)
            os.write(self._descriptor, _TIMES.pack(*self._times))
        except OSError:
            self.remove()
            raise

    def set_times(self, times: Times) -> None:
        if times != self._times:
            with contextlib.suppress(OSError):
                os.pwrite(self._descriptor, _TIMES.pack(*times), 0)
                self._times = times

    def has_pending_calls(self) -> bool:
        import fcntl

        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)
        return False

    def remove(self) -> None:
        """Remove the file, which ends the wait of any program that outlives the attempt."""
        os.close(self._descriptor)
        with contextlib.suppress(OSError):
            Path(self.path).unlink(missing_ok=True)
            self._directory.rmdir()


class Reader:
    """The side of a program that the command runs. A missing file means that there is no outage."""

    def __init__(self, path: str) -> None:
        self._path = Path(path)
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def times(self) -> Times:
        # The file is empty until a worker first writes to it.
        content = self._read().ljust(_TIMES.size, b"\0")
        return Times(*_TIMES.unpack_from(content))

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the shared lock. Concurrent calls use one descriptor."""
        call = object()
        with threads.process_lock():
            if not self._calls:
                self._lock()
            self._calls.add(call)
        try:
            yield
        finally:
            with threads.process_lock():
                self._calls.discard(call)
                if not self._calls:
                    self._held.close()

    def _lock(self) -> None:
        import fcntl

        with contextlib.suppress(OSError):
            file = self._held.enter_context(self._path.open("rb"))
            fcntl.flock(file, fcntl.LOCK_SH)

    def _reset(self) -> None:
        self._calls: set[object] = set()
        self._held = contextlib.ExitStack()

    def _read(self) -> bytes:
        try:
            return self._path.read_bytes()
        except OSError:
            return b""
