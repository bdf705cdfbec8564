"""Checks that apply to schedule, flow and queue files. In a cluster, the API server does this job.

A document is a Kubernetes manifest, a bare spec with `name` and `description` added, or the
protobuf JSON that a `get` command prints. Every function here raises ManifestError for invalid
input.
"""

import re
from collections.abc import Callable, Collection, Mapping
from functools import cache
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from google.protobuf.message import Message
from msgspec import inspect

from anvilmq._codec import option_values
from anvilmq_manifests import foreign_fields, inline, resources
from anvilmq_manifests.specs import JobTemplate, ManifestError, SchedulerSpec, TemplateSpec, When
from anvilmq_proto.v1.types_pb2 import JobSpec

API_VERSION: Final = resources.API_VERSION
_EXCLUDED_DATE: Final = re.compile(
    r"\d\d-\d\d|\d{4}-\d\d-\d\d(T00:00:00Z|/\d{4}-\d\d-\d\d)?", re.ASCII
)
# Protobuf cannot parse messages nested 100 deep. The broker enforces its own, lower limit.
_MAX_ENCODABLE_DEPTH: Final = 90
_WORDING: Final = (
    (r"^Object missing required field `(.*)`", r"missing required field '\1'; add it"),
    (r"^Expected `\w+` >=", "must be at least"),
    (r"^Expected `\w+` <=", "must be at most"),
    (r"^Expected (`\w+)(?: \| null)?`, got", r"must be \1`, got"),
    ("`int`", "a whole number"),
    ("`float`", "a number"),
    ("`str`", "a string"),
    ("`bool`", "a boolean"),
    ("`array`", "a list"),
    ("`object`", "a mapping"),
    ("a string, got a (boolean|number|whole number)$", r"\g<0>; put it in quotes"),
)
"""Turns msgspec's messages into the terms of YAML."""

_type_info: Callable[[Any], inspect.Type] = cache(inspect.type_info)


class UnknownField(ManifestError):
    """A document has a field that its type does not define."""


def is_manifest(document: Any) -> bool:
    """Return whether a document is a full Kubernetes manifest rather than only a spec."""
    if not isinstance(document, dict):
        raise ManifestError("expected a mapping of field names to values")
    return "kind" in document or "apiVersion" in document


def from_manifest[T, M: Message](
    document: dict[str, Any], kind: str, spec_type: type[T], build: Callable[[str, T], M]
) -> M:
    """Check a manifest's top-level fields, then call `build` with its name and spec."""
    if (document.get("kind"), document.get("apiVersion")) != (kind, API_VERSION):
        actual = f"{document.get('kind')} ({document.get('apiVersion')})"
        is_cronjob = document.get("kind") == "CronJob"
        remedy = (
            "convert it with `anvilmq import cronjobs`"
            if is_cronjob
            else "use kubectl for other resources"
        )
        raise ManifestError(f"expected a {kind} ({API_VERSION}), got {actual}; {remedy}")
    reject_unknown(document, ("apiVersion", "kind", "metadata", "spec", "status"))
    metadata = document.get("metadata")
    name = metadata.get("name") if isinstance(metadata, dict) else None
    if not isinstance(name, str):
        raise ManifestError("metadata.name: is required and must be a string")
    spec = decode(document.get("spec"), spec_type, "spec")
    try:
        return build(name, spec)
    except ManifestError as error:
        raise ManifestError(f"spec.{error}") from error


def from_proto_json[M: Message](
    document: dict[str, Any], message: M, writable: Collection[str]
) -> M:
    """Fill a message from its JSON form, reading only the top-level fields named in `writable`.

    Every other known field is ignored. Raises ManifestError if a top-level field is unknown, or if
    a writable field cannot be parsed.
    """
    reject_unknown(document, [field.json_name for field in message.DESCRIPTOR.fields])
    try:
        return json_format.ParseDict(
            {key: document[key] for key in writable if key in document}, message
        )
    except json_format.ParseError as error:
        raise ManifestError(str(error).partition("\n")[0]) from error


def decode[T](value: Any, spec_type: type[T], path: str = "") -> T:
    """Convert parsed data to a spec type. Unknown fields are rejected, and empty ones are unset."""
    try:
        return msgspec.convert(_normalize(value, _type_info(spec_type), path), spec_type)
    except msgspec.ValidationError as error:
        message, _, subpath = str(error).partition(" - at `$")
        for pattern, replacement in _WORDING:
            message = re.sub(pattern, replacement, message)
        raise _error_at(path + subpath.rstrip("`"), message) from error


def without_empty_fields(value: Any, spec_type: type[Any]) -> Any:
    """Return a valid spec as the API server would store it, without its null fields."""
    return _normalize(value, _type_info(spec_type), "")


def check_name(name: str, path: str = "name") -> None:
    """Check the name of a queue, schedule or template."""
    if not option_values.is_queue_name(name):
        raise _error_at(
            path,
            f"{name!r} must be 1-128 characters from A-Z a-z 0-9 _ . : - and not start with . : -",
        )


def check_job(job: JobTemplate | JobSpec, path: str) -> None:
    """Check a job's queue, name and payload."""
    if isinstance(job, JobTemplate):
        job = inline.resolve(job, "derived", "derived", path)
    check_name(job.queue, f"{path}.queue")
    if not option_values.is_job_name(job.name):
        raise ManifestError(
            f"{path}.name: {job.name!r} must be 1-128 bytes without control characters"
        )
    if isinstance(job, JobTemplate) and job.data_json is not None:
        if job.data is not msgspec.UNSET:
            raise ManifestError(
                f"{path}.dataJSON: cannot be combined with data; remove one of them"
            )
        try:
            msgspec.json.decode(job.data_json)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ManifestError(f"{path}.dataJSON: is not valid JSON: {error}") from error


def check_template(spec: TemplateSpec) -> None:
    """Check each job of a template, and that its tree of nodes is not too deep to encode."""
    # The converter requires parents to be listed before their children, so one pass finds every
    # depth. The root's parent is None, which counts as depth 0.
    depths: dict[str | None, int] = {}
    for index, node in enumerate(spec.nodes):
        check_job(node.job, f"nodes[{index}].job")
        depths[node.name] = depths.get(node.parent, 0) + 1
        if depths[node.name] > _MAX_ENCODABLE_DEPTH:
            raise ManifestError(f"nodes[{index}]: is nested too deeply; use fewer levels")
    for field, step in spec.steps_by_field.items():
        if step.job is not None:
            check_job(step.job, f"{field}.job")


def check_scheduler(spec: SchedulerSpec) -> None:
    """Check the timing and the target of a scheduler."""
    _check_timing(spec)
    if (spec.job_template is None) == (spec.flow is None):
        raise ManifestError("jobTemplate: set exactly one of jobTemplate and flow")
    if spec.job_template:
        check_job(spec.job_template, "jobTemplate")
    if spec.flow:
        check_name(spec.flow.template_ref.name, "flow.templateRef.name")


def _check_timing(spec: SchedulerSpec) -> None:
    has_cron = spec.schedule is not None or spec.schedules is not None
    if has_cron == (spec.every_seconds is not None):
        raise ManifestError(
            'schedule: set exactly one of schedule (such as "0 2 * * *") and everySeconds'
        )
    if spec.schedule is not None and spec.schedules is not None:
        raise ManifestError(
            "schedules: cannot be combined with schedule; list every expression here"
        )
    if spec.schedule is not None:
        _check_expression(spec.schedule, "schedule")
    for index, expression in enumerate(spec.schedules or ()):
        _check_expression(expression, f"schedules[{index}]")
    if has_cron and spec.offset_seconds:
        raise ManifestError("offsetSeconds: can only be used with everySeconds")
    _check_calendar(spec)
    if spec.every_seconds is not None:
        if spec.time_zone not in {"", "Etc/UTC"}:
            raise ManifestError(
                "timeZone: everySeconds always uses UTC; remove timeZone or use schedule instead"
            )
        if spec.offset_seconds >= spec.every_seconds:
            raise ManifestError(
                f"offsetSeconds: must be less than everySeconds ({spec.every_seconds})"
            )


def _check_expression(expression: str, field: str) -> None:
    if "TZ=" in expression.upper():
        raise ManifestError(f"{field}: cannot include a time zone; set timeZone instead")
    if not expression.startswith("@") and len(expression.split()) not in {5, 6}:
        expected = "5 fields (minute hour day month weekday) or 6 with seconds first"
        raise ManifestError(f"{field}: expected {expected}, got {expression!r}")


def _check_calendar(spec: SchedulerSpec) -> None:
    if spec.business_day == 0:
        raise ManifestError(
            "businessDay: cannot be 0; use 1 for the next business day or -1 for the previous one"
        )
    rules = {
        "everyWeeks": spec.every_weeks,
        "excludeDates": spec.exclude_dates,
        "businessDay": spec.business_day,
    }
    for field, value in rules.items():
        if value and spec.every_seconds is not None:
            raise ManifestError(
                f"{field}: needs a cron expression; replace everySeconds with schedule"
            )
    if spec.every_weeks and not spec.start_time:
        raise ManifestError("everyWeeks: needs a first week; set startTime to the first run")
    for index, entry in enumerate(spec.exclude_dates):
        if not _EXCLUDED_DATE.fullmatch(entry):
            raise ManifestError(
                f"excludeDates[{index}]: must be YYYY-MM-DD, a range YYYY-MM-DD/YYYY-MM-DD, "
                f"or MM-DD for every year, got {entry[:64]!r}"
            )


def _normalize(value: Any, schema: inspect.Type, path: str) -> Any:
    """Return a value without its null fields, at any depth.

    Reject an unknown field, a value that is not one of a field's choices, and any other type where
    `schema` expects a mapping.
    """
    match schema, value:
        case inspect.UnionType(types=(inner, *_)), _:
            # An optional field is a union whose first member is its real type.
            return _normalize(value, inner, path)
        case inspect.ListType(item_type=inner), list():
            return [_normalize(item, inner, f"{path}[{index}]") for index, item in enumerate(value)]
        case inspect.LiteralType(values=choices), _ if value not in choices:
            raise _error_at(path, f"must be one of {', '.join(map(str, choices))}, got {value!r}")
        case inspect.StructType(fields=fields), dict():
            types = {field.encode_name: field.type for field in fields}
            reject_unknown(value, types, path)
            # Null is a real value in free-form fields such as `data` and `default`.
            return {
                key: _normalize(item, types[key], f"{path}.{key}")
                for key, item in value.items()
                if item is not None or isinstance(types[key], inspect.AnyType)
            }
        case inspect.StructType(cls=cls), _ if cls is When:
            raise _error_at(
                path, "must be a mapping, such as {value: $(steps.check.result), in: [true]}"
            )
        case inspect.StructType(fields=fields), _:
            names = ", ".join(field.encode_name for field in fields)
            raise _error_at(path, f"must be a mapping with the fields {names}")
    return value


def reject_unknown(document: Mapping[Any, Any], known: Collection[str], path: str = "") -> None:
    """Check that a document has only known fields."""
    for key in document:
        if key not in known:
            field = f"{path}.{key}".lstrip(".")
            choices = foreign_fields.describe_choices(known, foreign_fields.equivalent(key, known))
            raise UnknownField(f"{field}: unknown field; {choices}")


def _error_at(path: str, message: str) -> ManifestError:
    return ManifestError(f"{path.lstrip('.')}: {message}" if path else message)
