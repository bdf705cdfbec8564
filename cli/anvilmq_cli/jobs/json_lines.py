"""Reads the input of `load` twice: once to count and hash it, and once to send it."""

import contextlib
import hashlib
import json
import shutil
import tempfile
from codecs import BOM_UTF8
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, NamedTuple

import msgspec

from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import files
from anvilmq_cli.output.terminal import Terminal
from anvilmq_manifests import parsing

MAX_LINE_BYTES: Final = 15 << 20
"""Slightly less than the broker's limit on one request."""


class Line(NamedTuple):
    """A non-blank line or an array element, with its 1-based position in the file."""

    number: int
    text: bytes


class Source:
    """A seekable file that holds JSON Lines or one JSON array.

    An array that spans several lines is always split into its elements. A file that is a single
    line starting with `[` could also be one payload, so it is split only if `prefer_array` is set.
    """

    def __init__(self, file: IO[bytes], name: str, *, prefer_array: bool) -> None:
        """Hash the file, choose its format and count its jobs. Raises UsageError."""
        self._file = file
        self.name = name
        self._elements: list[msgspec.Raw] | None = None
        self.digest = _hash_utf8_file(file, name)
        self.count = sum(1 for _ in self.lines())
        first_line = next((line.text for line in self.lines()), b"")
        opens_array = first_line.startswith(b"[")
        is_single_line = self.count == 1
        self.is_ambiguous = opens_array and is_single_line and not prefer_array
        if is_single_line:
            is_array = opens_array and prefer_array
        else:
            # If the first line also closes the array, the file is JSON Lines of array payloads.
            is_array = opens_array and not first_line.endswith(b"]")
        if is_array:
            self._elements = self._read_array()
            self.count = len(self._elements)

    def lines(self) -> Iterator[Line]:
        """Yield each job's JSON. An oversized line is cut just above MAX_LINE_BYTES, so the caller
        can reject it.
        """
        if self._elements is not None:
            for number, element in enumerate(self._elements, start=1):
                yield Line(number, msgspec.json.format(bytes(element), indent=-1))
            return
        self._file.seek(0)
        limit = MAX_LINE_BYTES + len(BOM_UTF8 + b"\r\n") + 1
        for number, text in enumerate(iter(lambda: self._file.readline(limit), b""), start=1):
            rest = text
            while rest and not rest.endswith(b"\n"):
                rest = self._file.readline(limit)
            if len(text) == limit or (text := text.removeprefix(BOM_UTF8).strip()):
                yield Line(number, text)

    def _read_array(self) -> list[msgspec.Raw]:
        self._file.seek(0)
        data = self._file.read(parsing.MAX_BYTES + 1)
        if len(data) > parsing.MAX_BYTES:
            remedy = "convert it to JSON Lines with jq -c '.[]'"
            raise UsageError(
                "", f"a JSON array is limited to {parsing.MAX_BYTES >> 20} MiB; {remedy}"
            )
        try:
            return msgspec.json.decode(data.removeprefix(BOM_UTF8), type=list[msgspec.Raw])
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise UsageError("", f"{self.name} is not a valid JSON array: {error}") from error


def _hash_utf8_file(file: IO[bytes], name: str) -> str:
    """Return the file's SHA-256 hash. Raises UsageError if it starts like UTF-16 or UTF-32."""
    file.seek(0)
    head = file.read(4)
    encoding = json.detect_encoding(head)
    if not encoding.startswith("utf-8"):
        raise UsageError("", f"{name} is encoded as {encoding.upper()}; save it as UTF-8")
    digest = hashlib.sha256(head)
    while chunk := file.read(1 << 20):
        digest.update(chunk)
    return digest.hexdigest()


@contextlib.contextmanager
def open_source(path: str, terminal: Terminal, *, prefer_array: bool) -> Iterator[Source]:
    """Open a file, or stdin if the path is "-". Stdin is first copied to a temporary file."""
    with contextlib.ExitStack() as stack:
        try:
            file: IO[bytes] = (
                terminal.stdin.buffer if path == "-" else stack.enter_context(Path(path).open("rb"))
            )
            if path == "-":
                pipe, file = file, stack.enter_context(tempfile.SpooledTemporaryFile(8 << 20))
                shutil.copyfileobj(pipe, file)
            elif not file.seekable():
                raise UsageError("", f"{path} is a pipe; send it to stdin and use - instead")
            source = Source(file, files.display_name(path), prefer_array=prefer_array)
        except OSError as error:
            raise UsageError("", f"{path} cannot be read: {error.strerror}") from error
        yield source
