"""Parses YAML or JSON files that hold one document, several documents, or lists of them."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from anvilmq_manifests import yaml_loader
from anvilmq_manifests.specs import ManifestError

MAX_BYTES: Final = yaml_loader.MAX_BYTES
_OBJECT_START: Final = re.compile(r"\s*(?=\{)")


def read_file(path: Path) -> bytes:
    """Read a whole file of a limited size. Raises ManifestError."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_BYTES + 1)
    except OSError as error:
        raise ManifestError(f"{path} cannot be read: {error.strerror}") from None
    return check_size(data, str(path))


def check_size(data: bytes, source: str) -> bytes:
    """Return the contents of a file, or raise ManifestError if they are too large."""
    if len(data) > MAX_BYTES:
        raise ManifestError(f"{source} exceeds the limit of {MAX_BYTES >> 20} MiB")
    return data


def parse(
    data: bytes,
    source: str,
    duplicates: list[str] | None = None,
    boolean_lines: set[int] | None = None,
) -> list[Any]:
    """Return a file's non-empty documents, with lists expanded. Raises ManifestError.

    `source` names the file in errors. If `duplicates` is given, a repeated YAML key below the top
    level adds a warning to that list instead of raising. If `boolean_lines` is given, the numbers
    of the lines with an unquoted y or n are added to it.
    """
    return list(_flatten(_parse(data, source, duplicates, boolean_lines)))


def encoding_problem(data: bytes) -> str:
    """Explain why the data is not UTF-8, or return "" if it is."""
    try:
        data.decode()
    except UnicodeDecodeError as error:
        guess = (
            "UTF-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "Windows-1252 or Latin-1"
        )
        return f"is not UTF-8 (byte {data[error.start]:#x} at offset {error.start} suggests {guess}); save it as UTF-8"
    return ""


def _flatten(document: Any) -> Iterator[Any]:
    if isinstance(document, list):
        for element in document:
            yield from _flatten(element)
    elif isinstance(document, dict) and isinstance(document.get("items"), list):
        yield from document["items"]
    elif document is not None:
        yield document


def _parse(
    data: bytes,
    source: str,
    duplicates: list[str] | None = None,
    boolean_lines: set[int] | None = None,
) -> Any:
    """Parse a file as JSON, or else as YAML, or else as a series of JSON objects.

    A duplicate key is an error. If `duplicates` is given, a nested one in YAML only adds a warning
    to that list. Raises ManifestError, whose message names the file as `source`.
    """
    utf8_data = _to_utf8(data, source)
    try:
        return _parse_json(utf8_data, source)
    except ManifestError:
        raise  # The file is JSON with a duplicate key, so do not try it as YAML.
    except msgspec.DecodeError, ValueError, RecursionError:
        try:
            return yaml_loader.load_all(utf8_data, duplicates, boolean_lines)
        except ValueError as yaml_error:
            json_objects = _split_json(utf8_data.decode())
            if len(json_objects) > 1:
                return [_parse(text.encode(), source) for text in json_objects]
            raise ManifestError(f"{source}: {yaml_error}") from None


def _to_utf8(data: bytes, source: str) -> bytes:
    """Convert the file named `source` from UTF-8, -16 or -32 to UTF-8. Raises ManifestError."""
    encoding = json.detect_encoding(data)
    try:
        return data.decode(encoding).encode()
    except UnicodeError:
        problem = encoding_problem(data) or f"is not valid {encoding}"
        raise ManifestError(f"{source} {problem}") from None


def _parse_json(data: bytes, source: str) -> Any:
    """Parse the file named `source` as JSON. Raises ManifestError if an object repeats a key."""

    def check_keys(pairs: list[tuple[str, Any]]) -> None:
        """Raise ManifestError if the members of a JSON object repeat a key."""
        for key, count in Counter(key for key, _ in pairs).items():
            if count == 1:
                continue
            if yaml_loader.has_secret(data):
                problem = "has a duplicate key, which is not shown because the file holds a Secret"
                raise ManifestError(f"{source}: {problem}; remove one of them")
            raise ManifestError(f"{source}: duplicate key {key!r}; remove one of them")

    # msgspec silently keeps the last of two equal keys, so check for them separately.
    json.loads(data, object_pairs_hook=check_keys)
    return msgspec.json.decode(data)


def _split_json(text: str) -> list[str]:
    """Split consecutive JSON objects, as `jq '.items[]'` prints them. Return [] for other text."""
    decoder = json.JSONDecoder()
    values = list[str]()
    position = 0
    try:
        while match := _OBJECT_START.match(text, position):
            _, position = decoder.raw_decode(text, match.end())
            values.append(text[match.end() : position])
    except ValueError, RecursionError:
        return []
    return [] if text[position:].strip() else values
