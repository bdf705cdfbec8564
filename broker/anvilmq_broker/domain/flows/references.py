"""Resolves references to results and items, such as `$(steps.list.result.files)` and `$(item)`
(rule 9.5).

References are found once, in the source of a step. Compiling encloses each one in a byte that valid
JSON cannot contain, so no parameter, result or item can ever be mistaken for a reference.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Final

import msgspec

from anvilmq_broker.domain.flows import substitution
from anvilmq_broker.domain.flows.substitution import DEFERRED_MARK
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_common.jobs import UNAVAILABLE
from anvilmq_common.references import Reference, SubstitutionError, parse, quote

JSON: Final = "application/json"
JSON_TYPES: Final = ("", JSON)
INCOMPLETE: Final = "application/json; omitted="
"""Starts the stored content type of a result that lacks some fields. A JSON object follows, with a
reason for each path.
"""
_FIELDS_REMEDY: Final = (
    ", because it is a string; to return fields from a pod, set resultFrom: Fields"
)
_Members = dict[str, msgspec.Raw] | list[msgspec.Raw]
_decode_members: Final = msgspec.json.Decoder(_Members).decode


class _NoField(LookupError):
    """A JSON value does not have a field."""


def string_fields(job: NewJob) -> list[tuple[str, str]]:
    """Return (field, value) for each string field that supports placeholders."""
    return [
        ("idempotency_key", job.key),
        ("group_id", job.group_id),
        ("custom_id", job.custom_id),
        *((f"labels.{key}", text) for key, text in (job.labels or {}).items()),
        *((f"headers.{key}", text) for key, text in (job.headers or {}).items()),
    ]


def found_in(*documents: bytes) -> list[Reference]:
    """Return the references in compiled documents."""
    tokens = dict.fromkeys(
        token for document in documents for token in document.split(DEFERRED_MARK)[1::2]
    )
    return [reference for token in tokens if (reference := parse(_name_in(token)))]


def results_in(*documents: bytes) -> list[Reference]:
    """Return the references to results in compiled documents."""
    return [reference for reference in found_in(*documents) if reference.part == "result"]


def as_number(document: bytes) -> Decimal | None:
    """Return the exact value of a valid JSON document, or None if it is not a number."""
    try:
        return Decimal(document.decode())
    except InvalidOperation:
        return None


def in_payload(job: NewJob) -> bool:
    """Return whether the payload of a compiled step contains references."""
    return job.content_type in JSON_TYPES and DEFERRED_MARK in job.data


def to_source(document: bytes) -> bytes:
    """Return a compiled document as valid JSON in which people can read the references."""
    pieces = document.split(DEFERRED_MARK)
    pieces[1::2] = [
        b'"$(%s)"' % name[1:-1] if name.startswith(b'"') else b"$(%s)" % name
        for name in pieces[1::2]
    ]
    return b"".join(pieces)


class Source:
    """A result or an item. Each object or array in it is parsed at most once, and values keep their
    original bytes.
    """

    def __init__(self, data: bytes, content_type: str = "") -> None:
        self._given = data
        self._data = data.strip() or b"null"
        self._content_type = content_type
        self.omitted = _omitted_fields(content_type)
        self._is_valid: bool | None = None
        self._members: dict[tuple[str, ...], _Members] = {}

    @property
    def stored(self) -> tuple[bytes, str]:
        """The value as it was given, and its content type."""
        return self._given, self._content_type

    @property
    def is_json(self) -> bool:
        """Whether the value is valid JSON. The broker does not check the results that it stores."""
        if self._is_valid is None:
            is_json_type = self._content_type in JSON_TYPES or bool(self.omitted)
            self._is_valid = is_json_type and substitution.is_json(self._data)
        return self._is_valid

    @property
    def text(self) -> bytes:
        """The whole of a JSON value, even if it is incomplete."""
        return self._data

    def problem(self, path: tuple[str, ...] = ()) -> str:
        """Return why not even an optional reference can use the value at a path, or else ""."""
        if self._content_type == UNAVAILABLE:
            return f"is not available, because {self._data.decode(errors='replace')}"
        for omitted, reason in self.omitted.items():
            if all(one == other for one, other in zip(path, omitted.split("."), strict=False)):
                return f"is incomplete, because {reason}"
        return "" if self.is_json else "is not JSON"

    def get(self, path: tuple[str, ...] = ()) -> bytes:
        """Return the JSON value at a path, or raise LookupError with an explanation."""
        if problem := self.problem(path):
            raise LookupError(problem)
        value: bytes | msgspec.Raw = self._data
        for depth, field in enumerate(path):
            members = self._members_at(path[:depth], value)
            if isinstance(members, dict) and field in members:
                value = members[field]
            elif (
                isinstance(members, list)
                and substitution.INDEX.fullmatch(field)
                and int(field) < len(members)
            ):
                value = members[int(field)]
            else:
                remedy = _FIELDS_REMEDY if self._data.startswith(b'"') else ""
                raise _NoField(f"has no field {'.'.join(path[: depth + 1])[:200]!r}{remedy}")
        return bytes(value)

    def _members_at(self, path: tuple[str, ...], value: bytes | msgspec.Raw) -> _Members:
        if path not in self._members:
            try:
                self._members[path] = _decode_members(value)
            except msgspec.DecodeError, RecursionError:
                self._members[path] = []
        return self._members[path]


def incomplete_type(omitted: Mapping[str, str]) -> str:
    """Return the content type of a JSON result that lacks these fields."""
    return INCOMPLETE + msgspec.json.encode(omitted).decode() if omitted else ""


def _omitted_fields(content_type: str) -> dict[str, str]:
    if content_type.startswith(INCOMPLETE):
        with suppress(msgspec.DecodeError):  # A worker can send any content type.
            return msgspec.json.decode(content_type.removeprefix(INCOMPLETE), type=dict[str, str])
    return {}


def resolve(document: bytes, sources: Mapping[str, Source], max_bytes: int) -> bytes:
    """Replace the references in a compiled document.

    Args:
        sources: The values by `Reference.source`.

    Raises:
        SubstitutionError: A reference has no usable value, or the document would be larger than
            `max_bytes`.
    """
    pieces = document.split(DEFERRED_MARK)
    size, values = sum(map(len, pieces[::2])), dict[bytes, bytes]()
    for token, count in Counter(pieces[1::2]).items():
        is_whole = token.startswith(b'"')
        name = _name_in(token)
        value = _value(name, sources)
        values[token] = value if is_whole else _as_text(name, value)
        size += count * len(values[token])
        if size > max_bytes:
            raise SubstitutionError(
                f"{quote(name)} makes the value larger than the limit of {max_bytes} bytes"
            )
    pieces[1::2] = map(values.__getitem__, pieces[1::2])
    return b"".join(pieces)


def describe(document: bytes) -> str:
    """Name a compiled document in an error message."""
    source = to_source(document).decode(errors="replace").strip('"')
    return repr(source if len(source) <= 200 else f"{source[:199]}…")


def _name_in(token: bytes) -> str:
    return msgspec.json.decode(token if token.startswith(b'"') else b'"%s"' % token, type=str)


def _value(name: str, sources: Mapping[str, Source]) -> bytes:
    reference = parse(name)
    assert reference is not None
    subject = f"the {reference.part}" + (f" of step {reference.step!r}" if reference.step else "")
    if reference.source not in sources:
        if reference.optional:
            return b"null"
        raise SubstitutionError(f"{quote(name)}: {subject} has been removed")
    try:
        return sources[reference.source].get(reference.path)
    except LookupError as error:
        if reference.optional and isinstance(error, _NoField):
            return b"null"
        raise SubstitutionError(f"{quote(name)}: {subject} {error}") from None


def _as_text(name: str, value: bytes) -> bytes:
    if value.startswith((b"{", b"[")):
        raise SubstitutionError(
            substitution.COMPOSITE.format(
                name[:200], "an object" if value[:1] == b"{" else "an array"
            )
        )
    return value[1:-1] if value.startswith(b'"') else value
