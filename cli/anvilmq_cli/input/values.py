"""Parses option values. Each function raises a UsageError that names the option if the value is
invalid.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq.rpc import proto_values
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import files

if TYPE_CHECKING:
    from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper

    from anvilmq_cli.output.terminal import Terminal

JSON_TYPE: Final = "application/json"
_INLINE_SOURCE: Final = "the value"


def pairs(flag: str, texts: Iterable[str] | None) -> dict[str, str]:
    """Parse KEY=VALUE strings. A value can be empty or contain equals signs."""
    mapping: dict[str, str] = {}
    for text in texts or ():
        key, separator, value = text.partition("=")
        if not separator or not key:
            raise UsageError(flag, f"expected key=value, got {text!r}")
        if mapping.setdefault(key, value) != value:
            raise UsageError(flag, f"{key!r} is set twice with different values")
    return mapping


def key(flag: str, text: str | None) -> str:
    """Return a key, or "" if it is unset. An empty key is rejected because it would silently
    disable deduplication.
    """
    if text == "":
        raise UsageError(flag, "is empty; provide a key or omit the option")
    return text or ""


def group_id(text: str | None) -> str:
    """Return the value of --group-id. An empty ID is rejected because the option would be silently
    ignored.
    """
    if text == "":
        raise UsageError("--group-id", "is empty; provide a group ID or omit the option")
    return text or ""


def split_list(flag: str, text: str) -> list[str]:
    """Split a comma-separated list."""
    words = [word.strip() for word in text.split(",")]
    if not all(words):
        raise UsageError(flag, f"{text!r} contains an empty item; remove the extra comma")
    return words


def split_lists(flag: str, texts: Iterable[str] | None) -> list[str]:
    """Split and combine the values of a repeatable, comma-separated option."""
    return [word for text in texts or () for word in split_list(flag, text)]


def payload(flag: str, text: str | None, content_type: str, terminal: Terminal) -> bytes:
    """Read a payload from the value itself, from @FILE or from stdin (-). JSON payloads are
    validated.
    """
    if text is None:
        return b""
    source, data = _read(flag, text, terminal)
    if content_type in {"", JSON_TYPE}:
        data = data.removeprefix(BOM_UTF8)
        advice = "check your shell quoting" if source == _INLINE_SOURCE else "correct it"
        _check_json(flag, data, source, f"{advice}, or set --content-type")
    return data


def json_text(flag: str, text: str, terminal: Terminal) -> bytes:
    """Read and validate JSON from the value itself, from @FILE or from stdin (-)."""
    source, data = _read(flag, text, terminal)
    data = data.removeprefix(BOM_UTF8)
    advice = "check your shell quoting, and note that JSON strings need double quotes"
    _check_json(flag, data, source, advice if source == _INLINE_SOURCE else "")
    return data


def _read(flag: str, text: str, terminal: Terminal) -> tuple[str, bytes]:
    if text == "-":
        return "stdin", files.read(flag, text, terminal)
    if not text.startswith("@"):
        # Restore any bytes in the argument that were not valid UTF-8.
        return _INLINE_SOURCE, text.encode("utf-8", "surrogateescape")
    return text[1:], files.read(flag, text[1:], terminal)


def _check_json(flag: str, data: bytes, source: str, remedy: str) -> None:
    """Raise UsageError unless the data is valid JSON. `source` says where it came from, and
    `remedy` can be empty.
    """
    from anvilmq_manifests import parsing

    if wrong_encoding := parsing.encoding_problem(data):
        raise UsageError(flag, f"{source} {wrong_encoding}")
    try:
        msgspec.json.decode(data)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        message = f"{source} is not valid JSON: {error}"
        if remedy:
            message += f"; {remedy}"
        raise UsageError(flag, message) from error


def enum_name(flag: str, enum: EnumTypeWrapper, word: str) -> str:
    """Convert a word such as `waiting` to its protobuf enum name, JOB_STATE_WAITING."""
    known = proto_values.enum_values(enum)
    number = known.get(word.lower().replace("-", "_"))
    if number is None:
        raise UsageError(flag, f"must be one of {', '.join(known)}, got {word!r}")
    return enum.Name(number)
