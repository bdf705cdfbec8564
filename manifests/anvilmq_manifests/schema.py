"""Checks manifests against the schemas of the CRDs and of a pod, as the API server would."""

import difflib
import functools
import json
import re
from collections.abc import Iterator, Mapping
from importlib import resources
from typing import Any, Final

from anvilmq_manifests import foreign_fields, quantities
from anvilmq_manifests.specs import ManifestError

POD: Final = "V1PodTemplateSpec"
METADATA: Final = "V1ObjectMeta"
_TYPES: Final[Mapping[str, tuple[type | tuple[type, ...], str]]] = {
    "object": (dict, "a mapping"),
    "array": (list, "a list"),
    "string": (str, "a string"),
    "boolean": (bool, "true or false"),
    "integer": (int, "a whole number"),
    "number": ((int, float), "a number"),
    "quantity": ((str, int, float), "a quantity, such as 500m or 1Gi"),
}
_MAX_QUOTED_PAYLOAD: Final = 200
DATA_KEY: Final = re.compile(r"(?a)(?!\.\.|\.$)[\w.-]{1,253}")
"""Matches the key of a Secret or ConfigMap."""

Schema = Mapping[str, Any]


def check(value: Any, name: str, path: str) -> Any:
    """Validate a value against a schema, and drop its null fields as the API server does.

    Args:
        name: The kind of resource whose spec this is, POD or METADATA.
        path: The path of the value, for messages.

    Raises:
        ManifestError: The value does not match the schema.
    """
    return _check(value, _schemas()[name], path)


def objects(
    value: Mapping[str, Any], name: str, path: str
) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yield the type's name, the path and the fields of a valid object and of each one in it."""
    yield name, path, value
    for field, item in value.items():
        field_schema = _schemas()[name]["properties"][field]
        if "$ref" in field_schema:
            yield from objects(item, field_schema["$ref"], f"{path}.{field}")
        elif "$ref" in field_schema.get("items", {}):
            for index, element in enumerate(item):
                yield from objects(
                    element, field_schema["items"]["$ref"], f"{path}.{field}[{index}]"
                )


@functools.cache
def _schemas() -> dict[str, Schema]:
    schemas: dict[str, Schema] = json.loads(
        resources.files(__package__).joinpath("schemas.json").read_bytes()
    )
    return schemas


def _check(value: Any, schema: Schema, path: str) -> Any:
    """Validate a value recursively, and return it without its null fields. Raises ManifestError."""
    if "$ref" in schema:
        schema = _schemas()[schema["$ref"]]
    if "type" not in schema:
        return value  # A free-form field accepts anything.
    _check_type(value, schema, path)
    if "enum" in schema and value not in schema["enum"]:
        raise ManifestError(
            f"{path}: must be one of {', '.join(map(str, schema['enum']))}, got {value!r}"
        )
    if schema["type"] == "quantity":
        _check_quantity(value, path)
    elif isinstance(value, dict):
        return _check_object(value, schema, path)
    elif isinstance(value, list):
        return _check_list(value, schema, path)
    elif isinstance(value, str):
        _check_string(value, schema, path)
    else:
        _check_range(value, schema.get("minimum"), schema.get("maximum"), f"{path}: must be")
    return value


def _check_type(value: Any, schema: Schema, path: str) -> None:
    type_name = schema["type"]
    python_type, description = _TYPES[type_name]
    # In Python a bool is also an int, but it must not pass as a number.
    is_boolean = isinstance(value, bool)
    if isinstance(value, python_type) and is_boolean == (type_name == "boolean"):
        return
    remedy = ""
    if type_name == "string" and isinstance(value, int | float):
        remedy = "; put it in quotes"
    elif "properties" in schema:
        remedy = f" with the fields {', '.join(schema['properties'])}"
    elif "additionalProperties" in schema:
        remedy = ", such as {NAME: VALUE}"
    raise ManifestError(f"{path}: must be {description}{remedy}")


def _check_quantity(value: object, path: str) -> None:
    # The runner checks a quantity after it has replaced its references.
    if "$(" not in str(value) and not quantities.PATTERN.fullmatch(str(value)):
        raise ManifestError(
            f"{path}: {value!r} is not a quantity; write a value such as 500m, 1G or 1Gi"
        )


def _check_string(value: str, schema: Schema, path: str) -> None:
    _check_range(
        len(value), schema.get("minLength"), schema.get("maxLength"), f"{path}: its length must be"
    )
    if "pattern" not in schema:
        return
    # Python's $ also matches before a final line break, so use \Z to match as the API server does.
    pattern = re.sub(r"\$$", r"\\Z", schema["pattern"])
    if not re.search(pattern, value):
        raise ManifestError(f"{path}: must match the pattern {schema['pattern']}; correct it")


def _check_range(number: float, least: float | None, most: float | None, subject: str) -> None:
    if least is not None and number < least:
        raise ManifestError(f"{subject} at least {least}, got {number}")
    if most is not None and number > most:
        raise ManifestError(f"{subject} at most {most}, got {number}")


def _check_list(items: list[Any], schema: Schema, path: str) -> list[Any]:
    _check_range(
        len(items),
        schema.get("minItems"),
        schema.get("maxItems"),
        f"{path}: its number of items must be",
    )
    checked = [
        _check(item, schema["items"], f"{path}[{index}]") for index, item in enumerate(items)
    ]
    if schema.get("uniqueItems"):
        for index, item in enumerate(checked):
            if item in checked[:index]:
                raise ManifestError(f"{path}[{index}]: repeats an earlier item; remove it")
    return checked


def _check_object(fields: dict[str, Any], schema: Schema, path: str) -> dict[str, Any]:
    """Validate a mapping's fields, and return them without the null ones. Raises ManifestError."""
    _check_range(
        len(fields), None, schema.get("maxProperties"), f"{path}: its number of entries must be"
    )
    known = schema.get("properties", {})
    checked = {}
    for name, value in fields.items():
        field_schema = known.get(name, schema.get("additionalProperties"))
        if field_schema is None:
            raise ManifestError(f"{path}.{name}: unknown field; {_suggestion(name, list(known))}")
        # Only a job has both of these fields.
        is_job_payload = name == "data" and "dataJSON" in known
        if is_job_payload:
            _check_payload(value, f"{path}.data")
        # Null is a real value in free-form fields such as `data`, whose schema is empty.
        is_free_form = not field_schema
        if value is not None or is_free_form:
            checked[name] = _check(value, field_schema, f"{path}.{name}")
    for name in schema.get("required", ()):
        if name not in checked:
            raise ManifestError(f"{path}.{name}: is required; add it")
    return checked


def _check_payload(value: Any, path: str) -> None:
    """Raise ManifestError unless a job's `data` is a mapping or null."""
    if value is None or isinstance(value, dict):
        return
    remedy = "write any other payload as JSON text in dataJSON"
    if isinstance(value, str) and len(value) <= _MAX_QUOTED_PAYLOAD:
        escaped = json.dumps(value).replace("'", "''")  # YAML doubles a quote inside single quotes.
        remedy += f", as in dataJSON: '{escaped}'"
    raise ManifestError(f"{path}: must be a mapping; {remedy}")


def _suggestion(name: str, known: list[str]) -> str:
    """List the valid fields, after one with the same meaning or else a similar spelling."""
    similar = difflib.get_close_matches(str(name), known, n=1)
    likely = foreign_fields.equivalent(name, known) or next(iter(similar), None)
    return foreign_fields.describe_choices(known, likely)
