"""Flow templates: stored trees with parameters, checked when they are stored, rendered when they run (semantics 5.9); pure.

What a placeholder is stands in substitution.py, what a parameter holds in parameters.py, whose a definition is in
definitions.py.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import commands, ids, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, parameters, substitution
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.schedules import definitions, localtime

TEMPLATE_TYPE: Final = 2
"""`DefinitionRecord.type` of a template."""
DRY_RUN: Final = "dry-run"
MAX_BYTES: Final = 16 << 20
"""Of a template as it is stored, and of the tree of a run, which must pass the link in one frame."""
PAGE_BYTES: Final = 4 << 20
"""Parameters of the templates of one page; a larger one goes alone."""
_JSON: Final = ("", "application/json")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_MAX_KEY: Final = 255
_MAX_LABEL: Final = 128
_MAX_HEADERS: Final = 8 << 10
_canonical: Final = msgspec.msgpack.Encoder(order="deterministic").encode
_canonical_json: Final = msgspec.json.Encoder(order="deterministic").encode
_encode: Final = msgspec.msgpack.Encoder().encode


class Template(msgspec.Struct, frozen=True):
    """A stored tree. owner: the resource that keeps it."""

    name: str
    spec: commands.TemplateSpec
    content_hash: str
    created_ms: int
    updated_ms: int
    owner: commands.Owner | None = None


class Upserted(msgspec.Struct, frozen=True):
    """What an upsert comes to. after: the very `stored` one when nothing is to be written."""

    outcome: definitions.Outcome
    after: Template


class Run(msgspec.Struct, frozen=True):
    """What `$(run.…)` stands for. id: of the flow. zone: that of the date, "" = UTC."""

    id: str
    at_ms: int
    zone: str = ""

    def values(self) -> dict[str, Any]:
        """By name of the placeholder."""
        at = datetime.fromtimestamp(self.at_ms / 1_000, UTC)
        local = localtime.to_local(self.at_ms, localtime.get_zone(self.zone)) if self.zone else at
        text = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
        return {"run.id": self.id, "run.time": text, "run.date": local.date().isoformat()}


# ------------------------------------------------------------------------------------------------- storing


def content_hash(spec: commands.TemplateSpec) -> str:
    """Hash of what a template says; an upsert with the same one changes nothing."""
    return hashlib.sha256(_canonical(spec)).hexdigest()[:32]


def check(spec: commands.TemplateSpec, bounds: limits.Limits) -> Rejection | None:
    """Why this cannot be stored: TEMPLATE_INVALID with the path, or too large a tree."""
    if (refused := parameters.check(spec.parameters) or flow.check_size(spec.nodes, bounds)) is not None:
        return refused
    if len(_canonical(spec)) > MAX_BYTES:
        return _too_large("template", "the template has", "give it less data")
    if spec.nodes[0].job.key:
        return invalid("root.job.idempotency_key", "the run_key is the key of the root: leave it out")
    known = [f"params.{it.name}" for it in spec.parameters]
    for place, node in enumerate(spec.nodes):
        for field, problem in _problems(node.job, known):
            return invalid(f"{path_by_key(spec.nodes, place)}.job.{field}", problem)
    return None


def _problems(job: commands.NewJob, known: list[str]) -> Iterator[tuple[str, str]]:
    """Fields with placeholders that cannot be, and why."""
    for field, text in _texts(job):
        try:
            substitution.check(text, known)
        except substitution.SubstitutionError as fault:
            yield field, str(fault)
    if job.content_type in _JSON and job.data:
        try:
            substitution.check_json(job.data, known)
        except substitution.SubstitutionError as fault:
            yield "data", str(fault)


def invalid(field: str, message: str) -> Rejection:
    """TEMPLATE_INVALID."""
    return Rejection("TEMPLATE_INVALID", f"{field}: {message}", field)


def path_by_key(nodes: Sequence[commands.NewNode], place: int) -> str:
    """Of a node of a template: "root", or its keys from the top down, "nodes.a.b"."""
    keys: list[str] = []
    while nodes[place].parent >= 0:
        keys.append(nodes[place].key)
        place = nodes[place].parent
    return ".".join(["nodes", *reversed(keys)]) if keys else "root"


def upsert(stored: Template | None, wanted: commands.UpsertTemplate, now_ms: int) -> Upserted | Rejection:
    """Make or change a template, idempotent by content; an owned one is its owner's, as a scheduler is [6.7]."""
    hashed = content_hash(wanted.spec)
    if stored is None:
        made = Template(wanted.name, wanted.spec, hashed, now_ms, now_ms, wanted.owner)
        return Upserted(definitions.Outcome.CREATED, made)
    refused = ownership.check_upsert("template", stored.name, stored.owner, wanted.owner, adopt=wanted.adopt)
    if refused is not None:
        return refused
    if ownership.is_stale(stored.owner, wanted.owner):
        return Upserted(definitions.Outcome.STALE_GENERATION, stored)
    after = stored if wanted.owner == stored.owner else replace(stored, owner=wanted.owner)
    if hashed != stored.content_hash:
        changed = replace(after, spec=wanted.spec, content_hash=hashed, updated_ms=now_ms)
        return Upserted(definitions.Outcome.UPDATED, changed)
    adopted = stored.owner is None and after.owner is not None
    return Upserted(definitions.Outcome.UPDATED if adopted else definitions.Outcome.UNCHANGED, after)


def record(it: Template, *, nodes: bool = True) -> commands.TemplateRecord:
    """The template as readers see it."""
    spec = it.spec if nodes else replace(it.spec, nodes=[])
    return commands.TemplateRecord(
        it.name, spec, it.owner, it.content_hash, len(it.spec.nodes), it.created_ms, it.updated_ms
    )


def owned_record(it: Template, owner: commands.Owner) -> commands.DefinitionRecord:
    """The template as its owner's controller compares it."""
    return commands.DefinitionRecord(TEMPLATE_TYPE, it.name, owner)


def listed_size(record: commands.TemplateRecord) -> int:
    """Bytes, as good as, of what a list shows of a template."""
    return sum(
        len(it.default_json or "") + len(it.description) + sum(map(len, it.enum_json)) for it in record.spec.parameters
    )


def _too_large(field: str, what: str, remedy: str) -> Rejection:
    message = f"{field}: {what} more than {MAX_BYTES} bytes; {remedy}"
    return Rejection("BATCH_TOO_LARGE", message, field, {"limit": str(MAX_BYTES), "unit": "bytes"})


# ------------------------------------------------------------------------------------------------- running


def run_key(name: str, key: str) -> str:
    """The idempotency key of the root of a run."""
    return f"tpl:{name}:{key}"


def digest(command: commands.RunTemplate, found: Template | None) -> bytes:
    """Of a run's parameters: as given, and with the defaults of the template as it is filled in.

    Each half may tell that a repeat is one: a template that was edited meanwhile fills in others.
    """
    given = _of_given(command.name, command.parameters_json)
    bound = parameters.bind(found.spec.parameters, command.parameters_json) if found else None
    try:
        return given + (_sha((command.name, bound)) if isinstance(bound, dict) else b"")
    except RecursionError:
        # What was decoded a few calls higher up may be too deep here; rendering will refuse it.
        return given


def is_same(kept: bytes, asked: bytes) -> bool:
    """Whether two digests are of one request."""
    halves = [asked[start : start + 32] for start in range(0, len(asked), 32)]
    return any(half == kept[start : start + 32] for start, half in zip((0, 32), halves, strict=False))


def reused(command: commands.RunTemplate, root: commands.NewJob, holder: commands.JobRef) -> Rejection:
    """The run key stands for a run with other parameters."""
    job_id = ids.encode(holder.created_ms, holder.number)
    message = (
        f"the run_key {command.run_key!r} of template {command.name!r} was used with other parameters, flow {job_id}; "
        "use another key, or repeat the request unchanged"
    )
    place = (root.queue, root.name, run_key(command.name, command.run_key))
    return rejections.key_reused(message, place, job_id, job_id, field="run_key")


def check_run(found: Template | None, command: commands.RunTemplate) -> Rejection | None:
    """A template that is not there, or is not the one that the caller means."""
    if found is None:
        return rejections.template_not_found(command.name, "template")
    kept = found.owner.spec_hash if found.owner else ""
    if command.expected_spec_hash and kept != command.expected_spec_hash:
        return rejections.revision_mismatch(kept)
    return None


def target_parameters(target: commands.FlowTarget, run: Run) -> str | Rejection:
    """The parameters that a tick gives, its `$(run.…)` filled in."""
    try:
        return substitution.render_json((target.parameters_json or "{}").encode(), run.values()).decode()
    except substitution.SubstitutionError as fault:
        return Rejection("PARAMETER_INVALID", f"parameters_json: {fault}", "parameters_json", {"parameter": ""})
    except localtime.UnknownZone:
        # It was there when the schedule was taken: newer data of zones has dropped or renamed it.
        message = f"the schedule's time zone {run.zone!r} is not known any more; give it one that is"
        return Rejection("TIME_ZONE_UNKNOWN", message, "", {"time_zone": run.zone})


def check_target(target: commands.FlowTarget, find: Callable[[str], Template | None]) -> Rejection | None:
    """Why a recurring definition cannot have this target: no such template, or parameters that do not fit."""
    found = find(target.template)
    if found is None:
        return rejections.template_not_found(target.template, "scheduler.spec.flow.template")
    given = target_parameters(target, Run(DRY_RUN, 0))
    if isinstance(given, Rejection):
        return replace(given, field="scheduler.spec.flow.parameters_json")
    bound = parameters.bind(found.spec.parameters, given, "scheduler.spec.flow.parameters_json")
    return bound if isinstance(bound, Rejection) else None


def render(
    it: Template,
    parameters_json: str,
    run: Run,
    bounds: limits.Limits,
    headers: Mapping[str, str] | None = None,
) -> list[commands.NewNode] | Rejection:
    """The tree of a run, or PARAMETER_INVALID, or what is wrong in the tree that it would be.

    Nothing much larger than MAX_BYTES is ever made: the engine renders, and has others to serve.
    """
    bound = parameters.bind(it.spec.parameters, parameters_json)
    if isinstance(bound, Rejection):
        return bound
    values = {**{f"params.{name}": value for name, value in bound.items()}, **run.values()}
    nodes: list[commands.NewNode] = []
    left = MAX_BYTES
    for place, node in enumerate(it.spec.nodes):
        try:
            job = _rendered(node.job, values, headers, substitution.Budget(left))
        except substitution.BudgetExceeded:
            return _too_large("parameters_json", "the flow would have", "give smaller parameters")
        except substitution.SubstitutionError as fault:
            path = path_by_key(it.spec.nodes, place)
            return Rejection("PARAMETER_INVALID", f"{path}.job: {fault}", "parameters_json", {"parameter": ""})
        if (refused := _refuse_job(job, bounds)) is not None:
            return flow.with_node_path(refused, it.spec.nodes, place)
        left -= len(_encode(job))
        if left < 0:
            return _too_large("parameters_json", "the flow would have", "give smaller parameters")
        nodes.append(replace(node, job=job))
    return flow.check_size(nodes, bounds) or nodes


def _rendered(
    job: commands.NewJob, values: substitution.Values, headers: Mapping[str, str] | None, room: substitution.Budget
) -> commands.NewJob:
    def each(texts: Mapping[str, str] | None) -> dict[str, str] | None:
        return {key: substitution.render(text, values, room) for key, text in texts.items()} if texts else None

    own = each(job.headers)
    key = substitution.render(job.key, values, room)
    data = job.data
    if job.content_type in _JSON and data:
        data = substitution.render_json(data, values, room)
    rendered = replace(
        job,
        data=data,
        key=key,
        group_id=substitution.render(job.group_id, values, room),
        labels=each(job.labels),
        headers={**(headers or {}), **(own or {})} or None,
    )
    return replace(rendered, digest=_sha(msgspec.structs.astuple(rendered))) if key else rendered


def _refuse_job(job: commands.NewJob, bounds: limits.Limits) -> Rejection | None:
    """What rendering may have made too long, or empty."""
    if len(job.data) > bounds.max_payload_bytes:
        sizes = {"size": str(len(job.data)), "limit": str(bounds.max_payload_bytes)}
        message = f"data: {len(job.data)} bytes are more than the limit of {bounds.max_payload_bytes}; send less"
        return Rejection("PAYLOAD_TOO_LARGE", message, "data", sizes)
    for field, text in (("idempotency_key", job.key), ("group_id", job.group_id)):
        if len(text.encode()) > _MAX_KEY or _CONTROL.search(text):
            return _wrong(field, f"must have at most {_MAX_KEY} bytes and no control characters once rendered")
    for key, text in (job.labels or {}).items():
        if len(text.encode()) > _MAX_LABEL or "\0" in text:
            return _wrong(f"labels.{key}", f"must have at most {_MAX_LABEL} bytes and no U+0000 once rendered")
    headers = job.headers or {}
    if sum(len(key.encode()) + len(text.encode()) for key, text in headers.items()) > _MAX_HEADERS:
        return _wrong("headers", f"must have at most {_MAX_HEADERS} bytes in all once rendered")
    return _wrong("headers", "must not have U+0000") if any("\0" in text for text in headers.values()) else None


def _wrong(field: str, message: str) -> Rejection:
    return Rejection("INVALID_FIELD", f"{field}: {message}", field)


def _texts(job: commands.NewJob) -> list[tuple[str, str]]:
    """Texts in which placeholders may stand, by their path."""
    return [
        ("idempotency_key", job.key),
        ("group_id", job.group_id),
        *((f"labels.{key}", text) for key, text in (job.labels or {}).items()),
        *((f"headers.{key}", text) for key, text in (job.headers or {}).items()),
    ]


def _of_given(name: str, text: str) -> bytes:
    """Of the text itself when it is no JSON, or is nested too deeply."""
    try:
        return _sha((name, msgspec.json.decode(text or "{}")))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return _sha((name, text))


def _sha(value: object) -> bytes:
    try:
        packed = _canonical(value)
    except OverflowError:
        # JSON has integers of more than 64 bits, msgpack has not.
        packed = _canonical_json(value)
    return hashlib.sha256(packed).digest()
