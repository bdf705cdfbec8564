"""What all kinds of definitions in files have in common: YAML or JSON, several documents, manifests, jobs in them."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Generic, Literal, TypeVar

import msgspec
from msgspec import UNSET, Meta, UnsetType

from anvilmq import _values
from anvilmq.cli.exits import UsageProblem
from anvilmq_proto.v1 import types_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.cli.output.terminal import Terminal

API: Final = "anvilmq.io/v1alpha1"
_YEARS_100_S: Final = 3_153_600_000

T = TypeVar("T")
P = TypeVar("P", bound="Part")
M = TypeVar("M", bound="Message")


class Problem(Exception):
    """A document, or a part of it, is no definition. The message says what would be right."""


def camel(name: str) -> str:
    """A key as manifests spell it."""
    head, *rest = name.split("_")
    return head + "".join("JSON" if word == "json" else word.capitalize() for word in rest)


class Part(msgspec.Struct, rename=camel, forbid_unknown_fields=True):
    """Base of what stands in a manifest: a key that is not known is refused."""


Count = Annotated[int, Meta(ge=1)]
Seconds = Annotated[int, Meta(ge=0, le=_YEARS_100_S)]
SomeSeconds = Annotated[int, Meta(ge=1, le=_YEARS_100_S)]
DelaySeconds = Annotated[int, Meta(ge=0, le=604_800)]
Instant = Annotated[datetime, Meta(tz=True)]


class Backoff(Part):
    """How long a run waits before it is tried again."""

    type: Literal["Fixed", "Exponential"] = "Exponential"
    delay_seconds: DelaySeconds | None = None
    max_delay_seconds: DelaySeconds | None = None
    jitter_percent: Annotated[int, Meta(ge=0, le=100)] | None = None


class JobTemplate(Part):
    """The job that a tick makes. data: any JSON; data_json: the same as a text."""

    queue: str
    name: str
    data: Any = UNSET
    data_json: str | UnsetType = UNSET
    headers: dict[str, str] = {}
    labels: dict[str, str] = {}
    priority: Annotated[int, Meta(ge=0, le=2_097_151)] = 0
    delay_seconds: Seconds = 0
    max_attempts: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    backoff: Backoff | None = None
    lease_seconds: Annotated[int, Meta(ge=1, le=3_600)] | None = None
    attempt_timeout_seconds: Seconds | None = None
    expires_after_seconds: SomeSeconds | None = None
    max_stalled: Annotated[int, Meta(ge=0, le=100)] | None = None
    group_id: str = ""
    ttl_seconds_after_finished: Seconds | None = None


class Entry(msgspec.Struct, Generic[T], frozen=True):
    """One document. where: file, place and name, for messages. found: the definition, or what is wrong with it."""

    where: str
    found: T | Problem


def job_of(template: JobTemplate, where: str) -> types_pb2.JobSpec:
    """The job that it describes. where: its path, for messages. Raises Problem."""
    if template.data is not UNSET and template.data_json is not UNSET:
        raise Problem(f"{where}.dataJSON: excludes data; leave one of them out")
    message = types_pb2.JobSpec(
        queue=template.queue,
        name=template.name,
        data=_data(template, where),
        headers=template.headers,
        labels=template.labels,
        priority=template.priority,
        delay_ms=template.delay_seconds * 1_000,
        expires_after_ms=thousandfold(template.expires_after_seconds),
        group_id=template.group_id,
    )
    policy = types_pb2.JobPolicy(
        max_attempts=template.max_attempts,
        lease_ms=thousandfold(template.lease_seconds),
        attempt_timeout_ms=thousandfold(template.attempt_timeout_seconds),
        max_stalled=template.max_stalled,
        retain_completed_ms=thousandfold(template.ttl_seconds_after_finished),
        retain_failed_ms=thousandfold(template.ttl_seconds_after_finished),
    )
    if template.backoff is not None:
        policy.backoff.CopyFrom(_backoff(template.backoff))
    if policy.ListFields():
        message.policy.CopyFrom(policy)
    check_job(message, where)
    return message


def _data(template: JobTemplate, where: str) -> bytes:
    if template.data_json is not UNSET:
        try:
            msgspec.json.decode(template.data_json)
        except (msgspec.DecodeError, RecursionError) as problem:
            raise Problem(f"{where}.dataJSON: is no JSON: {problem}") from problem
        return template.data_json.encode()
    return b"" if template.data is UNSET else msgspec.json.encode(template.data)


def _backoff(it: Backoff) -> types_pb2.Backoff:
    return types_pb2.Backoff(
        kind=f"BACKOFF_KIND_{it.type.upper()}",
        delay_ms=thousandfold(it.delay_seconds),
        max_delay_ms=thousandfold(it.max_delay_seconds),
        jitter=None if it.jitter_percent is None else it.jitter_percent / 100,
    )


def thousandfold(seconds: int | None) -> int | None:
    """Milliseconds; None stays."""
    return None if seconds is None else seconds * 1_000


def read(path: str, terminal: Terminal, definition: Callable[[Any], T]) -> Iterator[Entry[T]]:
    """The definitions of a file, of stdin for "-". UsageProblem when it cannot be read at all."""
    named = "stdin" if path == "-" else path
    documents = [part for document in _documents(_bytes(path, terminal), named) for part in parts(document)]
    if not documents:
        raise UsageProblem("FILE", f"{named} has no definition in it")
    for place, document in enumerate(documents, start=1):
        name = name_of(document)
        where = f"{named}{f' ({place})' if len(documents) > 1 else ''}{f': {name}' if name else ''}"
        try:
            yield Entry(where, definition(document))
        except Problem as problem:
            yield Entry(where, problem)


def manifest(document: dict[str, Any], kind: str, content: type[P]) -> tuple[str, P]:
    """Name and content of a manifest of that kind. Raises Problem."""
    version, found = document.get("apiVersion"), document.get("kind")
    if found != kind or version != API:
        raise Problem(f"is a {found} of {version}; only {kind} of {API} is read here, the rest is for kubectl")
    refuse_unknown(document, ("apiVersion", "kind", "metadata", "spec", "status"))
    metadata = document.get("metadata")
    name = metadata.get("name") if isinstance(metadata, dict) else None
    if not isinstance(name, str):
        raise Problem("metadata.name: is missing, or no text")
    return name, converted(document.get("spec"), content, "spec")


def refuse_unknown(document: dict[Any, Any], known: Collection[str]) -> None:
    """Whether a document has only these keys at its top. Raises Problem."""
    for key in document:
        if key not in known:
            raise Problem(f"{key}: unknown field; known are {', '.join(known)}")


def check_name(name: str, where: str = "name") -> None:
    """Whether a definition or a queue may be called so. where: its path, for messages. Raises Problem."""
    if not _values.is_queue_name(name):
        raise Problem(f"{where}: {name!r} is not 1-128 of A-Z a-z 0-9 _ . : -, or begins with . : -")


def check_job(job: types_pb2.JobSpec, where: str) -> None:
    """Whether a broker takes the queue and the name of a job. where: its path, for messages. Raises Problem."""
    check_name(job.queue, f"{where}.queue")
    if not _values.is_job_name(job.name):
        raise Problem(f"{where}.name: {job.name!r} is not 1-128 bytes without control characters")


def from_proto_json(document: dict[str, Any], message: M, wanted: Collection[str]) -> M:
    """The message, filled from the wanted fields of its proto JSON; the rest is the broker's. Raises Problem."""
    from google.protobuf import json_format

    refuse_unknown(document, [field.json_name for field in message.DESCRIPTOR.fields])
    try:
        json_format.ParseDict({key: document[key] for key in wanted if key in document}, message)
    except (json_format.ParseError, RecursionError) as problem:
        raise Problem(str(problem).partition("\n")[0]) from problem
    return message


def converted(value: Any, kind: type[P], prefix: str = "") -> P:
    """The part of a document that this is. Raises Problem with its path."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as problem:
        what, _, path = str(problem).partition(" - at `$")
        place = f"{prefix}{path.rstrip('`')}".strip(".")
        if "unknown field" in what or "enum" in what:
            what = f"{what}; known are {_known_at(msgspec.inspect.type_info(kind), path)}"
        raise Problem(f"{place}: {what}" if place else what) from problem


def _known_at(kind: msgspec.inspect.Type, path: str) -> str:
    """The fields, or the values, that may stand at a place such as ".nodes[0].job"."""
    found: msgspec.inspect.Type | None = kind
    for name, _ in re.findall(r"(\w+)|(\[[^\]]*\])", path.rstrip("`")):
        found = _plain(found)
        if name:
            fields = found.fields if isinstance(found, msgspec.inspect.StructType) else ()
            found = next((field.type for field in fields if field.encode_name == name), None)
        else:
            found = getattr(found, "item_type", None) or getattr(found, "value_type", None)
    match _plain(found):
        case msgspec.inspect.StructType(fields=fields):
            return ", ".join(field.encode_name for field in fields)
        case msgspec.inspect.EnumType(cls=cls):
            return ", ".join(str(member.value) for member in cls)
        case msgspec.inspect.LiteralType(values=values):
            return ", ".join(map(str, values))
    return ""


def _plain(kind: msgspec.inspect.Type | None) -> msgspec.inspect.Type | None:
    """What an optional type is when it is there."""
    if isinstance(kind, msgspec.inspect.UnionType):
        return next((it for it in kind.types if not isinstance(it, msgspec.inspect.NoneType)), None)
    return kind


def name_of(document: Any) -> str:
    """How it is called, "" when nobody can tell."""
    if not isinstance(document, dict):
        return ""
    metadata = document.get("metadata")
    found = document.get("name") or (metadata.get("name") if isinstance(metadata, dict) else "")
    return found if isinstance(found, str) else ""


def parts(document: Any) -> Iterator[Any]:
    """What a document holds: itself, the elements of a list, the `items` of a listing."""
    if isinstance(document, list):
        for part in document:
            yield from parts(part)
    elif isinstance(document, dict) and isinstance(document.get("items"), list):
        yield from document["items"]
    elif document is not None:
        yield document


def _bytes(path: str, terminal: Terminal) -> bytes:
    if path == "-":
        return terminal.read_bytes()
    try:
        return Path(path).read_bytes()
    except OSError as problem:
        raise UsageProblem("FILE", f"{path} cannot be read: {problem.strerror}") from problem


def _documents(data: bytes, named: str) -> list[Any]:
    try:
        found = msgspec.json.decode(data)
        # Once more, as msgspec takes the last of two keys without a word.
        json.loads(data, object_pairs_hook=lambda pairs: _refuse_twice((key, named) for key, _ in pairs))
    except (ValueError, RecursionError):
        return _yaml_documents(data, named)
    return [found]


def _refuse_twice(keys: Iterable[tuple[str, str]]) -> None:
    """UsageProblem for a key that is there twice in one mapping: one of its values would be lost. Each with its place."""
    seen: set[str] = set()
    for key, where in keys:
        if key in seen:
            raise UsageProblem("FILE", f"{where}: {key!r} is there twice; leave one of them out")
        seen.add(key)


def _yaml_documents(data: bytes, named: str) -> list[Any]:
    import yaml

    class Loader(yaml.SafeLoader):
        """Times stay texts, as they do in JSON. A key that is there twice is refused."""

        def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
            # Before << is replaced by what it stands for: keys of that may be there again.
            node = super().compose_mapping_node(anchor)
            keys = [key for key, _ in node.value if isinstance(key, yaml.ScalarNode)]
            _refuse_twice((key.value, f"{named}, line {key.start_mark.line + 1}") for key in keys)
            return node

    Loader.yaml_implicit_resolvers = {
        first: [each for each in resolvers if each[0] != "tag:yaml.org,2002:timestamp"]
        for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }
    try:
        return list(yaml.load_all(data, Loader))
    except (yaml.YAMLError, RecursionError) as problem:
        raise UsageProblem("FILE", f"{named} is no YAML: {' '.join(str(problem).split())}") from problem
