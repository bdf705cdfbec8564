"""Turns a program's output into a job's log and result, using bounded memory."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from anvilmq._codec import UnavailableResult
from anvilmq.context import MAX_LINE_BYTES, Job
from anvilmq_common.jobs import MAX_RESULT_BYTES

STORE_ELSEWHERE: Final = "store the data elsewhere and return a reference"
FIRST_LINES: Final = 100
"""The broker keeps this many lines from the start of a log, so they are always sent."""
MAX_LINES: Final = 800
"""Older lines in a burst are not sent. One burst and the first lines fit into the worker's buffer
together.
"""
_FLUSH_S: Final = 0.25


class LineSplitter:
    """Splits a stream into lines, and keeps only the start of a line that is too long for the
    log.
    """

    def __init__(self, max_bytes: int = MAX_LINE_BYTES) -> None:
        self._max_bytes = max_bytes
        self._partial = b""

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that this chunk completes."""
        *lines, partial = (self._partial + chunk).split(b"\n")
        self._partial = partial[: self._max_bytes]
        return [line[: self._max_bytes] for line in lines]

    def finish(self) -> list[bytes]:
        """Return the last line if the stream ended without a newline."""
        partial, self._partial = self._partial, b""
        return [partial] if partial else []


class LogWriter:
    """Appends lines to a job's log in batches, so that a flood of output cannot overwhelm the
    worker.

    Attributes:
        last_line: The last line that was not blank, which often explains a failure.
    """

    def __init__(self, job: Job, on_flush: Callable[[], None] = lambda: None) -> None:
        self.last_line = ""
        self._job = job
        self._on_flush = on_flush
        self._lines: deque[bytes] = deque(maxlen=MAX_LINES)
        self._count = 0
        self._omitted = 0
        self._timer: asyncio.TimerHandle | None = None

    def write(self, lines: Iterable[bytes]) -> None:
        """Buffer lines for the next batch."""
        for line in lines:
            self._count += 1
            if self._count <= FIRST_LINES:
                self._send(line)
            else:
                self._omitted += len(self._lines) == MAX_LINES
                self._lines.append(line)
            if self._timer is None:
                self._timer = asyncio.get_running_loop().call_later(_FLUSH_S, self.flush)
        if self._count <= FIRST_LINES:
            self.flush()

    def flush(self) -> None:
        """Pass the buffered lines to the worker. Call this before the handler returns."""
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        if self._omitted:
            self._job.log(f"[{self._omitted:,} lines were omitted]", level="warning")
            self._omitted = 0
        while self._lines:
            self._send(self._lines.popleft())
        self._on_flush()

    def _send(self, data: bytes) -> None:
        line = data.decode(errors="replace").removesuffix("\r")
        self._job.log(line)
        self.last_line = line.strip() or self.last_line


class ResultBuffer:
    """Keeps as much of a stream as fits in a result."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.is_truncated = False

    def feed(self, chunk: bytes) -> None:
        """Append a chunk, and discard the part that does not fit."""
        free = MAX_RESULT_BYTES - len(self.data)
        self.data += chunk[:free]
        self.is_truncated |= len(chunk) > free

    def result(self, job: Job) -> msgspec.Raw | str | UnavailableResult | None:
        """Return the output unchanged if it is JSON, as text if it is not, or None if it is
        empty. Output that does not fit makes the result unavailable.
        """
        too_large = f"the output exceeds {MAX_RESULT_BYTES >> 10} KiB as JSON; {STORE_ELSEWHERE}"
        if self.is_truncated:
            return unavailable(job, too_large)
        if not self.data.strip():
            return None
        try:
            return msgspec.json.decode(self.data.decode(), type=msgspec.Raw).copy()
        except msgspec.DecodeError, ValueError, RecursionError:
            text = self.data.decode(errors="replace").removesuffix("\n")
        # Escapes make the encoded text longer, by up to six bytes for each character.
        if len(msgspec.json.encode(text)) > MAX_RESULT_BYTES:
            return unavailable(job, too_large)
        return text


def unavailable(job: Job, cause: str) -> UnavailableResult:
    """Return a result that lets the job complete, but fails each of its readers with the cause."""
    job.log(f"the result is not available, because {cause}", level="warning")
    return UnavailableResult(cause.encode())


def with_detail(summary: str, detail: str) -> str:
    """Append a program's own explanation to an error message, if it gave one."""
    detail = " ".join(detail.split())[:500]
    return f"{summary}: {detail}" if detail else summary
