"""Flow templates are stored job trees with parameters. They are validated on save and rendered per
run (rule 5.9).
"""

import hashlib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import (
    conditions,
    flow,
    graph,
    parameters,
    references,
    substitution,
)
from anvilmq_broker.domain.messages.adding import NewJob, PolicyPatch
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode, RunSource
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.messages.templates import (
    RunTemplate,
    TemplateRecord,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.rejections import invalid_field
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.domain.state import UpsertOutcome
from anvilmq_common import run_placeholders
from anvilmq_common.references import SubstitutionError, split_parameter

RUN_KEY_PREFIX: Final = "tpl:"
DRY_RUN: Final = "dry-run"
MAX_BYTES: Final = 16 << 20
"""Maximum size of a stored template or a rendered flow. Each must fit in one IPC frame."""
PAGE_BYTES: Final = 4 << 20
"""Maximum total size of the parameters in a template page. A larger template gets its own page."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_MAX_KEY: Final = 255
_MAX_SLOT_KEY: Final = 1 << 10
_MAX_LABEL: Final = 128
_MAX_HEADERS: Final = 8 << 10
_ALWAYS_IN_DIGEST: Final = {NewJob: 18, PolicyPatch: 9}
"""The number of leading fields that every digest covers. Never change these numbers."""
_canonical: Final = msgspec.msgpack.Encoder(order="deterministic").encode
_canonical_json: Final = msgspec.json.Encoder(order="deterministic").encode
_encode: Final = msgspec.msgpack.Encoder().encode


class Template(msgspec.Struct, frozen=True):
    """A stored template. `owner` is the custom resource that manages it, if any."""

    name: str
    spec: TemplateSpec
    content_hash: str
    created_ms: int
    updated_ms: int
    owner: Owner | None = None

    @property
    def revision(self) -> str:
        """Identifies the spec and the pods of its resource, which the broker does not store."""
        return f"{self.content_hash}/{self.owner.spec_hash if self.owner else ''}"


class Upserted(msgspec.Struct, frozen=True):
    """The result of an upsert. If nothing needs to be written, `after` is the same object as the
    stored template.
    """

    outcome: UpsertOutcome
    after: Template


class RunValues(msgspec.Struct, frozen=True):
    """The source of the `$(run.*)` placeholders. `id` is the flow ID, and `zone` is the time zone
    for `run.date`.
    """

    id: str
    at_ms: int
    zone: str = ""
    time: str = ""
    """Overrides the value of `run.time`."""
    previous_time: str = ""
    """The value of `run.previousTime`, which is empty if the run has no previous tick."""
    previous_date: str = ""

    def values(self) -> dict[str, Any]:
        """Return the values by placeholder name. Raises UnknownZone."""
        values = run_placeholders.by_name(self.id, self.at_ms, self.date())
        if self.time:
            values["run.time"] = self.time
        values["run.previousTime"] = self.previous_time
        values["run.previousDate"] = self.previous_date
        return values

    def after(self, previous_ms: int | None, zone: str = "") -> RunValues:
        """Return the run with the time and date of its previous tick, if it has one.

        `zone` gives that tick its date. After an edit, it can differ from the run's own.
        """
        if previous_ms is None:
            return self
        time = run_placeholders.format_time(previous_ms)
        date = known_date(previous_ms, zone) or ""
        return replace(self, previous_time=time, previous_date=date)

    def like(self, source: RunSource) -> RunValues:
        """Return the run with the previous tick that a stored run has."""
        return replace(self, previous_time=source.previous_time, previous_date=source.previous_date)

    def date(self) -> str:
        """Return the value of `run.date`."""
        zone = localtime.get_zone(self.zone) if self.zone else UTC
        return run_placeholders.format_date(self.at_ms, zone)


@lru_cache(maxsize=1_024)
def known_date(at_ms: int, zone: str) -> str | None:
    """Return the value of `run.date`, or None if the time zone no longer exists."""
    try:
        return RunValues("", at_ms, zone).date()
    except localtime.UnknownZone:
        return None


def content_hash(spec: TemplateSpec) -> str:
    """Identify a version of a spec for clients. Compare specs by value instead, because new fields
    change the hash.
    """
    return hashlib.sha256(_canonical(spec)).hexdigest()[:32]


def check(spec: TemplateSpec, bounds: limits.Limits) -> Rejection | None:
    """Return a rejection if the template is invalid or too large."""
    rejection = parameters.check(spec.parameters) or flow.check_size(spec.nodes, bounds)
    if rejection is not None:
        return rejection
    if len(_canonical(spec)) > MAX_BYTES:
        return _too_large("template", "the template", "reduce its job data")
    root = spec.nodes[0]
    is_graph = root.step is not None
    if root.job.key:
        field = "root.graph.idempotency_key" if is_graph else "root.job.idempotency_key"
        return invalid(field, "must not be set, because the root job uses run_key as its key")
    placeholders = _parameter_placeholders(spec)
    concurrency_key = spec.concurrency.key if spec.concurrency else ""
    try:
        substitution.check(concurrency_key, placeholders)
    except SubstitutionError as error:
        return invalid("concurrency.key", str(error))
    if is_graph:
        rejection = graph.check(spec.nodes, placeholders, "root")
        if rejection is not None:
            return replace(rejection, reason="TEMPLATE_INVALID")
    for index, node in enumerate(spec.nodes):
        # Leave out the payload of a graph's step, because `graph.check` has validated it.
        job = node.job if node.step is None else replace(node.job, data=b"")
        for field, problem in _problems(job, placeholders):
            return invalid(f"{path_by_key(spec.nodes, index)}.job.{field}", problem)
    return None


def _parameter_placeholders(spec: TemplateSpec) -> list[str]:
    """Return the placeholder names that refer to a template's parameters.

    An object or array parameter also gets `params.NAME.FIELD`, which stands for any of its fields.
    """
    names = [f"params.{parameter.name}" for parameter in spec.parameters]
    field_names = [
        f"params.{parameter.name}.FIELD"
        for parameter in spec.parameters
        if parameters.has_fields(parameter)
    ]
    return names + field_names


def _problems(job: NewJob, known: list[str]) -> Iterator[tuple[str, str]]:
    """Yield (field, message) for each field that has an invalid placeholder."""
    for field, text in references.string_fields(job):
        try:
            substitution.check(text, known)
        except SubstitutionError as error:
            yield field, str(error)
    if job.content_type in references.JSON_TYPES and job.data:
        try:
            substitution.check_json(job.data, known)
        except SubstitutionError as error:
            yield "data", str(error)


def invalid(field: str, message: str) -> Rejection:
    return Rejection("TEMPLATE_INVALID", f"{field}: {message}", field)


def path_by_key(nodes: Sequence[NewNode], index: int) -> str:
    """Return a node's path for error messages, such as "root" or "nodes.a.b"."""
    if nodes[index].step is not None:
        return flow.path(nodes, index)
    keys: list[str] = []
    while nodes[index].parent >= 0:
        keys.append(nodes[index].key)
        index = nodes[index].parent
    return ".".join(["nodes", *reversed(keys)]) if keys else "root"


def upsert(stored: Template | None, command: UpsertTemplate, now_ms: int) -> Upserted | Rejection:
    """Create or update a template (rule 6.7).

    The owner is the Kubernetes resource that manages the template, if any. A command from an older
    generation of that resource changes nothing. `stored` is None if the template does not exist.
    """
    # Reject conditions that can never match, but only in a new or edited template. Earlier releases
    # accepted such conditions, and applying an unchanged template must keep working.
    if not _is_same_source(stored, command):
        impossible_condition = next(conditions.impossible(command.spec), None)
        if impossible_condition:
            return impossible_condition
    if stored is None:
        created = Template(
            command.name, command.spec, content_hash(command.spec), now_ms, now_ms, command.owner
        )
        return Upserted(UpsertOutcome.CREATED, created)
    rejection = ownership.check_upsert(
        "template", stored.name, stored.owner, command.owner, adopt=command.adopt
    )
    if rejection is not None:
        return rejection
    if ownership.is_stale(stored.owner, command.owner):
        return Upserted(UpsertOutcome.STALE_GENERATION, stored)
    with_owner = stored if command.owner == stored.owner else replace(stored, owner=command.owner)
    if command.spec != stored.spec:
        changed = replace(
            with_owner,
            spec=command.spec,
            content_hash=content_hash(command.spec),
            updated_ms=now_ms,
        )
        return Upserted(UpsertOutcome.UPDATED, changed)
    is_adopted = stored.owner is None and with_owner.owner is not None
    outcome = UpsertOutcome.UPDATED if is_adopted else UpsertOutcome.UNCHANGED
    return Upserted(outcome, with_owner)


def _is_same_source(stored: Template | None, command: UpsertTemplate) -> bool:
    """Return whether the author has changed nothing. A newer operator may convert the same resource
    differently.
    """
    if stored is None:
        return False
    spec_hash = stored.owner and stored.owner.spec_hash
    return stored.spec == command.spec or bool(
        spec_hash and command.owner and command.owner.spec_hash == spec_hash
    )


def record(template: Template, *, nodes: bool = True) -> TemplateRecord:
    """Convert a template to its query result."""
    spec = template.spec if nodes else replace(template.spec, nodes=[])
    return TemplateRecord(
        template.name,
        spec,
        template.owner,
        template.content_hash,
        sum(node.step is None or node.parent >= 0 for node in template.spec.nodes),
        template.created_ms,
        template.updated_ms,
        [rejection.message for rejection in conditions.impossible(template.spec)],
    )


def listed_size(record: TemplateRecord) -> int:
    """Estimate the size of a template in a list response, in bytes."""
    return sum(
        len(parameter.default_json or "")
        + len(parameter.description)
        + sum(map(len, parameter.enum_json))
        for parameter in record.spec.parameters
    )


def _too_large(field: str, subject: str, remedy: str) -> Rejection:
    message = f"{field}: {subject} exceeds the limit of {MAX_BYTES} bytes; {remedy}"
    return Rejection("BATCH_TOO_LARGE", message, field, {"limit": str(MAX_BYTES), "unit": "bytes"})


def run_key(name: str, key: str) -> str:
    """Return the idempotency key for the root job of a run."""
    return f"{RUN_KEY_PREFIX}{name}:{key}"


def digest(command: RunTemplate, template: Template | None) -> bytes:
    """Return two concatenated hashes: one of the supplied parameters, and one with defaults
    applied.

    A match on either hash identifies a repeated request, even if the template's defaults have
    changed since.
    """
    name = command.name
    if command.run_time_ms or command.time_zone:
        # These are hashed only if they are set, so that other requests still match the hashes from
        # earlier releases.
        name = f"{name} {command.run_time_ms} {command.time_zone}"
    supplied_hash = _hash_supplied(name, command.parameters_json)
    bound = parameters.bind(template.spec.parameters, command.parameters_json) if template else None
    if not isinstance(bound, dict):
        # The template is missing or rejects the parameters, so there is no second hash.
        return supplied_hash
    try:
        return supplied_hash + _sha((name, bound))
    except RecursionError:
        # The value is too deeply nested to hash. Rendering will reject it.
        return supplied_hash


def reused(command: RunTemplate, root: NewJob, holder: JobRef) -> Rejection:
    """Return the rejection for a request that reuses a run key with other parameters or run time.

    `holder` is the earlier run that has the key. The key is stored under the queue and name of
    `root`, which describes that run's root job.
    """
    job_id = ids.encode(holder.created_ms, holder.number)
    message = (
        f"the run_key {command.run_key!r} of template {command.name!r} was already used with different parameters "
        f"or for another time (flow {job_id}); use another key, or repeat the original request unchanged"
    )
    receipt_key = (root.queue, root.name, run_key(command.name, command.run_key))
    return rejections.key_reused(message, receipt_key, job_id, job_id, field="run_key")


def check_run(template: Template | None, command: RunTemplate) -> Rejection | None:
    """Return a rejection if the template is missing or lacks the expected spec hash and version."""
    if template is None:
        return rejections.template_not_found(command.name, "template")
    stored = template.owner.spec_hash if template.owner else ""
    if command.expected_spec_hash and stored != command.expected_spec_hash:
        return rejections.revision_mismatch(stored)
    if command.version and command.version != template.spec.version:
        message = (
            f"{describe_version(command.name, template, command.version)}; apply that version first"
        )
        return Rejection("REVISION_MISMATCH", message, "version", {"revision": stored})
    return None


def describe_version(name: str, current: Template | None, required: str) -> str:
    """Explain that a template does not have the version that a run requires."""
    actual = (
        f"version {current.spec.version!r}" if current and current.spec.version else "no version"
    )
    return f"the run requires version {required!r} of template {name!r}, which has {actual}"


def target_parameters(target: FlowTarget, run: RunValues) -> str | Rejection:
    """Return a scheduler's flow parameters with the `$(run.*)` placeholders substituted."""
    try:
        document = (target.parameters_json or "{}").encode()
        return substitution.render_json(document, run.values()).decode()
    except SubstitutionError as error:
        return Rejection(
            "PARAMETER_INVALID", f"parameters_json: {error}", "parameters_json", {"parameter": ""}
        )
    except localtime.UnknownZone:
        # A time zone database update removed or renamed the zone after the scheduler was saved.
        message = (
            f"the schedule's time zone {run.zone!r} no longer exists; set a current IANA time zone"
        )
        return Rejection("TIME_ZONE_UNKNOWN", message, "", {"time_zone": run.zone})


def check_target(target: FlowTarget, find: Callable[[str], Template | None]) -> Rejection | None:
    """Return a rejection if a scheduler names a missing template or passes invalid parameters."""
    template = find(target.template)
    if template is None:
        return rejections.template_not_found(target.template, "scheduler.spec.flow.template")
    sample = RunValues(DRY_RUN, 0).after(0)
    given = target_parameters(target, sample)
    if isinstance(given, Rejection):
        return replace(given, field="scheduler.spec.flow.parameters_json")
    bound = parameters.bind(template.spec.parameters, given, "scheduler.spec.flow.parameters_json")
    return bound if isinstance(bound, Rejection) else None


def render(
    template: Template,
    parameters_json: str,
    run: RunValues,
    bounds: limits.Limits,
    headers: Mapping[str, str] | None = None,
) -> list[NewNode] | Rejection:
    """Render the nodes for a run, or return a rejection if the parameters or the resulting jobs are
    invalid.

    Rendering stops as soon as the output exceeds MAX_BYTES.
    """
    bound = parameters.bind(template.spec.parameters, parameters_json)
    if isinstance(bound, Rejection):
        return bound
    values = {**{f"params.{name}": value for name, value in bound.items()}, **run.values()}
    nodes: list[NewNode] = []
    remaining = MAX_BYTES
    for index, node in enumerate(template.spec.nodes):
        try:
            rendered = _render_node(node, values, headers, substitution.Budget(remaining))
        except substitution.BudgetExceeded:
            return _too_large("parameters_json", "the rendered flow", "use smaller parameters")
        except SubstitutionError as error:
            path = path_by_key(template.spec.nodes, index)
            return Rejection(
                "PARAMETER_INVALID", f"{path}.job: {error}", "parameters_json", {"parameter": ""}
            )
        job = rendered.job
        for field in ("group_id", "custom_id"):
            if getattr(node.job, field) and not getattr(job, field):
                empty = invalid_field(
                    field, "must not be empty after rendering; give its parameter a value"
                )
                return flow.with_node_path(empty, template.spec.nodes, index)
        if (rejection := _check_rendered_job(job, bounds)) is not None:
            return flow.with_node_path(rejection, template.spec.nodes, index)
        # In a graph, the step's definition counts too.
        measured = job if node.step is None else rendered
        remaining -= len(_encode(measured))
        if remaining < 0:
            return _too_large("parameters_json", "the rendered flow", "use smaller parameters")
        nodes.append(rendered)
    if template.spec.concurrency is not None:
        limit = _render_limit(template.spec.concurrency, values)
        if isinstance(limit, Rejection):
            return limit
        # The first node is the root, which carries the limit for the whole run.
        nodes[0] = replace(nodes[0], step=replace(graph.step_of(nodes[0]), concurrency=limit))
    if (rejection := flow.check_size(nodes, bounds)) is not None:
        return rejection
    return nodes


def limit_for_run(
    spec: TemplateSpec, given: Mapping[str, msgspec.Raw], run: RunValues
) -> RunLimit | Rejection:
    """Render a template's concurrency limit for an existing run, whose parameters are `given`.

    The template may have been edited since the run started, so `given` may no longer fit its
    parameters. Only the parameters that the limit's key uses are therefore validated. If one of
    them is missing or null in `given`, its default is used.
    """
    assert spec.concurrency is not None
    names_in_key = {split_parameter(name)[0] for name in substitution.names(spec.concurrency.key)}
    needed = [
        parameter for parameter in spec.parameters if f"params.{parameter.name}" in names_in_key
    ]
    known = {
        parameter.name: given[parameter.name] for parameter in needed if parameter.name in given
    }
    known_json = parameters.without_nulls(needed, msgspec.json.encode(known))
    bound = parameters.bind(needed, known_json.decode())
    if isinstance(bound, Rejection):
        return bound
    values = {f"params.{name}": value for name, value in bound.items()}
    return _render_limit(spec.concurrency, values | run.values())


def _render_limit(limit: RunLimit, values: substitution.Values) -> RunLimit | Rejection:
    """Fill in the placeholders of a concurrency limit's key, or else return a rejection."""
    try:
        key = substitution.render(limit.key, values, substitution.Budget(_MAX_SLOT_KEY))
    except (SubstitutionError, substitution.BudgetExceeded) as error:
        # BudgetExceeded has no message of its own.
        problem = (
            str(error)
            or f"its values must total at most {_MAX_SLOT_KEY} bytes; use shorter parameters"
        )
        return Rejection(
            "PARAMETER_INVALID", f"concurrency.key: {problem}", "parameters_json", {"parameter": ""}
        )
    return replace(limit, key=key)


def _render_node(
    node: NewNode,
    values: substitution.Values,
    headers: Mapping[str, str] | None,
    budget: substitution.Budget,
) -> NewNode:
    if node.step is None:
        return replace(node, job=_render_job(node.job, values, headers, budget))
    compiled = graph.compile_step(node, values, budget)
    job = _render_job(replace(node.job, data=b""), values, headers, budget)
    return replace(compiled, job=with_digest(replace(job, data=compiled.job.data)))


def _render_job(
    job: NewJob,
    values: substitution.Values,
    headers: Mapping[str, str] | None,
    budget: substitution.Budget,
) -> NewJob:
    def render_values(texts: Mapping[str, str] | None) -> dict[str, str] | None:
        return (
            {key: substitution.render(text, values, budget) for key, text in texts.items()}
            if texts
            else None
        )

    job_headers = render_values(job.headers)
    key = substitution.render(job.key, values, budget)
    data = job.data
    if job.content_type in references.JSON_TYPES and data:
        data = substitution.render_json(data, values, budget)
    rendered = replace(
        job,
        data=data,
        key=key,
        group_id=substitution.render(job.group_id, values, budget),
        custom_id=substitution.render(job.custom_id, values, budget),
        labels=render_values(job.labels),
        headers={**(headers or {}), **(job_headers or {})} or None,
    )
    return with_digest(rendered)


def with_digest(job: NewJob) -> NewJob:
    """Set the digest of a rendered job, if it has an idempotency key."""
    return replace(job, digest=_sha(_digest_content(replace(job, digest=b"")))) if job.key else job


def _digest_content(value: object) -> object:
    """Leave out the newer fields that a job does not set, so that they do not change the digests in
    stored receipts.
    """
    if not isinstance(value, NewJob | PolicyPatch):
        return value
    fields, count = msgspec.structs.astuple(value), _ALWAYS_IN_DIGEST[type(value)]
    defaults = value.__struct_defaults__[len(value.__struct_defaults__) - len(fields) + count :]
    newer = zip(value.__struct_fields__[count:], fields[count:], defaults, strict=True)
    return [
        *map(_digest_content, fields[:count]),
        *((name, field) for name, field, unset in newer if field != unset),
    ]


def _check_rendered_job(job: NewJob, bounds: limits.Limits) -> Rejection | None:
    """Check the limits that substitution can cause a job to exceed."""
    if len(job.data) > bounds.max_payload_bytes:
        sizes = {"size": str(len(job.data)), "limit": str(bounds.max_payload_bytes)}
        message = f"data: must be at most {bounds.max_payload_bytes} bytes after rendering, got {len(job.data)}"
        return Rejection("PAYLOAD_TOO_LARGE", message, "data", sizes)
    for field, text in (
        ("idempotency_key", job.key),
        ("group_id", job.group_id),
        ("custom_id", job.custom_id),
    ):
        if len(text.encode()) > _MAX_KEY or _CONTROL.search(text):
            return invalid_field(
                field,
                f"must be at most {_MAX_KEY} bytes and contain no control characters after rendering",
            )
    for key, text in (job.labels or {}).items():
        if len(text.encode()) > _MAX_LABEL or "\0" in text:
            return invalid_field(
                f"labels.{key}",
                f"must be at most {_MAX_LABEL} bytes and contain no U+0000 after rendering",
            )
    headers = job.headers or {}
    if sum(len(key.encode()) + len(text.encode()) for key, text in headers.items()) > _MAX_HEADERS:
        return invalid_field(
            "headers", f"must be at most {_MAX_HEADERS} bytes in total after rendering"
        )
    return (
        invalid_field("headers", "must not contain U+0000")
        if any("\0" in text for text in headers.values())
        else None
    )


def _hash_supplied(name: str, text: str) -> bytes:
    """Hash the supplied parameters, falling back to the raw string if they cannot be decoded."""
    try:
        return _sha((name, msgspec.json.decode(text or "{}")))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return _sha((name, text))


def _sha(value: object) -> bytes:
    try:
        packed = _canonical(value)
    except OverflowError:
        # JSON allows integers wider than 64 bits, but MessagePack does not.
        packed = _canonical_json(value)
    return hashlib.sha256(packed).digest()
