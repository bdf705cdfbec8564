"""The worker's handle to one child process. Methods block, and only `kill` is thread-safe."""

import contextlib
import json
import logging
import os
import signal
import subprocess
import sys
import threading
from multiprocessing import Pipe
from typing import Final

from anvilmq import errors
from anvilmq._worker.isolation import messages
from anvilmq._worker.logs import handler_key

POLL_S: Final = 0.1
EXIT_WAIT_S: Final = 0.5
_MAX_STACK_BYTES: Final = 64 << 10
_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv[1]); from anvilmq._worker.isolation.child import main;"
    " main(int(sys.argv[2]), int(sys.argv[3]))"
)


class ChildProcess:
    """A new interpreter, because forking is unsafe once threads and gRPC are running.

    The child leads its own session. Signals that it sends to its process group therefore miss the
    worker, and killing the group also stops the processes that its handler has started.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._killed = False
        self.job_count = 0
        self._connection, remote = Pipe()
        self._stacks, stack_writer = Pipe(duplex=False)
        os.set_blocking(self._stacks.fileno(), False)
        with remote, stack_writer:
            fds = (remote.fileno(), stack_writer.fileno())
            self._process = subprocess.Popen(
                [
                    sys.executable,
                    "-P",
                    "-c",
                    _BOOTSTRAP,
                    json.dumps(sys.path, default=str),
                    *map(str, fds),
                ],
                stdin=subprocess.DEVNULL,
                pass_fds=fds,
                start_new_session=True,
            )

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def send(self, message: object) -> None:
        with contextlib.suppress(OSError):  # If the child has died, `receive` reports how.
            self._connection.send(message)

    def receive(self) -> object:
        """Wait briefly for a message, and return None if there is none. Raise HandlerCrashed if the
        child has died.
        """
        was_alive = self.is_alive
        try:
            message = self._connection.recv() if self._connection.poll(POLL_S) else None
        except EOFError, OSError:
            message, was_alive = None, False
        if message is None and not was_alive:
            stack = self._reap()
            error = errors.HandlerCrashed(
                f"the handler's process {_describe_exit(self._process.returncode)}"
            )
            error.add_note(stack)
            raise error
        if isinstance(message, messages.LogRecord):
            with contextlib.suppress(Exception):  # A broken logging handler must not fail the job.
                _emit(logging.makeLogRecord(message.fields), message.handled)
            return None
        return message

    def abort(self) -> str:
        """Kill the child and return the stack at which it was stopped."""
        self._process.send_signal(signal.SIGUSR2)
        return self._reap()

    def kill(self) -> None:
        with self._lock:
            # Signal the group only once, because its ID can be reused afterwards.
            if not self._killed:
                self._killed = True
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.killpg(self._process.pid, signal.SIGKILL)

    def close(self) -> None:
        self.kill()
        self._process.wait()
        self._connection.close()
        self._stacks.close()

    def _reap(self) -> str:
        """Give the child a moment to write its stack and exit, then kill what remains of its
        group.
        """
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(EXIT_WAIT_S)
        self.kill()
        self._process.wait()
        try:
            return os.read(self._stacks.fileno(), _MAX_STACK_BYTES).decode(errors="replace")
        except BlockingIOError:
            return ""


def _emit(record: logging.LogRecord, handled: frozenset[str]) -> None:
    # Error trackers patch `Logger.callHandlers`, and have already seen this record in the child.
    for handler in logging.getLogger().handlers or filter(None, [logging.lastResort]):
        if record.levelno >= handler.level and handler_key(handler) not in handled:
            handler.handle(record)


def _describe_exit(code: int) -> str:
    if code >= 0:
        return f"exited with code {code}"
    name = next((known.name for known in signal.Signals if known == -code), f"signal {-code}")
    return f"was killed by {name}" + (
        ". It may have run out of memory." if code == -signal.SIGKILL else ""
    )
