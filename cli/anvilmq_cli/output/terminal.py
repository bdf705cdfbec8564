"""Wraps the standard streams. Results go to stdout, and all other messages go to stderr."""

import contextlib
import json
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Literal, TextIO

from anvilmq_cli.exits import FAILED, CommandExit, UsageError


class Terminal:
    """The standard streams. `quiet` suppresses notes and progress, but not errors.

    A failed write to stdout ends the command. A failed write to stderr is ignored.
    """

    def __init__(
        self,
        stdin: TextIO | None = None,
        stdout: TextIO | None = None,
        stderr: TextIO | None = None,
        *,
        program: Callable[[], str] = lambda: "anvilmq",
    ) -> None:
        # A stream is None if the process started with it closed. The stdout fallback is read-only
        # so that writes fail instead of silently discarding results.
        self.stdin = stdin or sys.stdin or _open_devnull("r")
        self.stdout = stdout or sys.stdout or _open_devnull("r")
        self.stderr = stderr or sys.stderr or _open_devnull("w")
        self.quiet = False
        self._program = program

    def with_program(self, text: str) -> str:
        """Make the commands that a message suggests start with the user's program, such as the
        kubectl plugin.
        """
        return text.replace("`anvilmq ", f"`{self._program()} ")

    @property
    def out_is_tty(self) -> bool:
        """Whether stdout is a terminal."""
        return self.stdout.isatty()

    @property
    def err_is_tty(self) -> bool:
        """Whether stderr is a terminal."""
        return self.stderr.isatty()

    def out(self, line: str) -> None:
        """Write a line to stdout, escaping control characters if it is a terminal."""
        self.write(f"{escape_controls(line) if self.out_is_tty else line}\n")

    def write(self, text: str) -> None:
        """Write text that is already escaped to stdout. Characters that its encoding lacks become
        JSON escapes.
        """
        with self._writing():
            try:
                self.stdout.write(text)
            except UnicodeEncodeError:
                self.stdout.write(
                    re.sub(r"[^\0-\x7f]+", lambda part: json.dumps(part[0])[1:-1], text)
                )

    def flush(self) -> None:
        """Flush stdout."""
        with self._writing():
            self.stdout.flush()

    def out_bytes(self, data: bytes) -> None:
        """Write a payload to stdout. Text ends with a newline, and binary data is never written to
        a terminal.
        """
        text = _text(data)
        if text is not None:
            self.out(text.removesuffix("\n"))
        elif self.out_is_tty:
            self.out(f"({len(data)} bytes of binary data; redirect the output to save it)")
        else:
            self.write_bytes(data)

    def write_bytes(self, data: bytes) -> None:
        """Write bytes to stdout unchanged."""
        with self._writing():
            self.stdout.flush()
            self.stdout.buffer.write(data)

    def note(self, line: str) -> None:
        """Write a line to stderr unless --quiet is set."""
        if not self.quiet:
            self.error(self.with_program(line))

    def error(self, line: str) -> None:
        """Write a line to stderr, escaping control characters."""
        with contextlib.suppress(OSError):
            self.stderr.write(f"{escape_controls(line)}\n")
            self.stderr.flush()

    def discard_unwritten_errors(self) -> None:
        """Drop the text that stderr cannot accept, which would make Python exit with code 120."""
        try:
            self.stderr.flush()
        except OSError:
            _discard(self.stderr)

    def confirm(self, question: str) -> bool:
        """Ask a yes-or-no question. Raises UsageError if stdin is not a terminal."""
        return self.ask(question, "[y/N]", "--yes").lower() in {"y", "yes"}

    def ask(self, question: str, hint: str, flag: str) -> str:
        """Read a confirmation. If stdin is not a terminal, raise a UsageError that suggests
        `flag`.
        """
        if not self.stdin.isatty():
            raise UsageError(
                "",
                f"{question} Cannot prompt because stdin is not a terminal; use {flag} to confirm",
            )
        self.stderr.write(f"{question} {hint} ")
        self.stderr.flush()
        with _interruptible():
            return self.stdin.readline().strip()

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        """Turn write errors into CommandExit. A broken pipe exits without a message."""
        try:
            yield
        except OSError as error:
            _discard(self.stdout)
            if isinstance(error, BrokenPipeError):
                raise CommandExit(FAILED) from error
            reason = error.strerror or "it is closed"
            raise CommandExit(FAILED, f"error: stdout cannot be written: {reason}") from error


def _discard(stream: TextIO) -> None:
    """Redirect a stream that cannot be written, so that Python's final flush succeeds."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _open_devnull(mode: Literal["r", "w"]) -> TextIO:
    return Path(os.devnull).open(mode, encoding="utf-8")


@contextlib.contextmanager
def _interruptible() -> Iterator[None]:
    """Let Ctrl-C interrupt a blocking read. The event loop's handler would wait until the read
    returns.
    """
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def escape_controls(text: str) -> str:
    """Escape non-printable characters, except tabs and newlines, so that text cannot control the
    terminal.
    """
    if text.isprintable():
        return text
    return "".join(
        c if c.isprintable() or c in "\n\t" else c.encode("unicode_escape").decode() for c in text
    )


def _text(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None
