"""Replaces the references in a pod template with values from the payload and the flow."""

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_manifests import allowed_names, pod_references, quantities, schema
from anvilmq_manifests.resources import FLOW_TEMPLATE, Malformed
from anvilmq_pods.handlers import Handler

_VERSION: Final = re.compile(
    r"(?a)(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64}|@sha512:[0-9a-f]{128})?"
)
FORMATS: Final = {
    "image": ("tag or digest", _VERSION),
    "quantity": ("quantity", quantities.PATTERN),
    "key": ("key", schema.DATA_KEY),
}
"""The name and format of each kind of value that is validated once its references are replaced."""


class PayloadUnusable(ValueError):
    """The payload cannot be passed to the pod, so a retry would fail too."""


def is_step(handler: Handler) -> bool:
    """Return whether a handler is defined by a step of a FlowTemplate."""
    return handler.owner is not None and handler.owner.kind == FLOW_TEMPLATE


def allowed_names_of(handler: Handler) -> allowed_names.AllowedNames:
    return (handler.allowed_names or {}) if is_step(handler) else {}


def unreplaced(handler: Handler, payload: bytes) -> list[str]:
    """Return the references that stay as text in a step's pod, if its job has no values at all."""
    if (
        not is_step(handler)
        or pod_references.detach(payload.decode(errors="replace"))[1] is not None
    ):
        return []
    return sorted(
        {
            text
            for string in pod_references.strings_in(handler.pod, allowed_names_of(handler))
            for text in string.flow_references
        }
    )


def replace_references(
    template: dict[str, Any],
    handler: Handler,
    payload: str,
    values: Mapping[str, msgspec.Raw] | None,
) -> None:
    """Replace the references in a pod template, in place. Raises PayloadUnusable or Malformed.

    `$(data.FIELD)` is read from the payload. Other references, such as `$(params.day)`, are read
    from `values`, which the broker has resolved. They stay as text if `values` is None.
    """
    for string in pod_references.strings_in(template, allowed_names_of(handler)):
        supports_references = bool(string.kind)
        if supports_references:
            key = string.path[-1]
            # `holder` is the dict or list that has the string.
            string.holder[key] = _resolved_text(string, handler, payload, values)


def _resolved_text(
    string: pod_references.PodString,
    handler: Handler,
    payload: str,
    values: Mapping[str, msgspec.Raw] | None,
) -> str:
    """Return one string of a pod with its references replaced from the payload and from `values`.

    `string.kind` is the kind of field, such as "variable", "image", or "name" for a field that
    `allowedNames` restricts. Raises PayloadUnusable or Malformed if the result would be invalid.
    """
    label = string.holder.get("name") if string.kind == "variable" else string.text
    subject = f"{string.kind} {label}"  # Errors name the field this way, as in "variable DAY".
    if string.kind == "image":
        # The repository is fixed. Only the tag or digest can change.
        fixed_prefix, unresolved = split_image(string, handler)
    else:
        fixed_prefix = ""
        unresolved = string.text
    flow_values = _flow_values(string, values, subject)
    resolved = _substitute(unresolved, payload, flow_values, subject)
    if string.kind == "name":
        _check_allowed_name(resolved, string, handler, subject)
    if string.kind in FORMATS:
        format_name, pattern = FORMATS[string.kind]
        if not pattern.fullmatch(resolved):
            # Omit the ":" or "@" before an image's tag or digest.
            shown = resolved[1:200] if fixed_prefix else resolved[:200]
            source = "the value that it refers to" if flow_values else "the payload"
            problem = f"{shown!r} is not a valid {format_name}"
            raise PayloadUnusable(f"{subject}: {problem}; correct {source}")
    return fixed_prefix + resolved


def _flow_values(
    string: pod_references.PodString,
    values: Mapping[str, msgspec.Raw] | None,
    subject: str,
) -> dict[str, str]:
    """Return the text that replaces each of a pod string's references to the flow.

    The broker resolves such references, as in `$(params.day)`, and sends their JSON with the job.
    `values` has that JSON by reference, or is None if the job carries none.

    Raises:
        PayloadUnusable: A value is missing, because its reference was added after the run started.
    """
    if values is None:
        return {}
    try:
        return {name: _unquoted(values[name]) for name in string.flow_references}
    except KeyError as error:
        problem = f"{subject} needs {error.args[0]}, which is newer than this run; start a new run"
        raise PayloadUnusable(problem) from None


def _check_allowed_name(
    name: str,
    string: pod_references.PodString,
    handler: Handler,
    subject: str,
) -> None:
    """Raise PayloadUnusable unless `allowedNames` permits this name in the pod's field `string`."""
    # A job's data is not trusted, so the list comes from the handler.
    problem = allowed_names.problem(
        name, allowed_names.list_for(string.path), allowed_names_of(handler)
    )
    if problem:
        raise PayloadUnusable(f"{subject}: {name[:200]!r} {problem}")


def is_replaceable(string: pod_references.PodString, handler: Handler) -> bool:
    """Return whether a handler can replace the references in an image, a key or a quantity.

    Any handler can use `$(data.FIELD)`. Only a step has the flow's values, such as `$(params.day)`.
    """
    has_values = is_step(handler) or not string.flow_references
    # An image, a key or a quantity cannot contain `$`. A `$` that is not part of a reference would
    # remain after the replacement, and Kubernetes would reject the pod.
    has_stray_dollar = "$" in pod_references.REFERENCE.sub("", string.text)
    return has_values and not has_stray_dollar


def split_image(string: pod_references.PodString, handler: Handler) -> tuple[str, str]:
    """Split an image such as `app:$(params.tag)` into `app` and `:$(params.tag)`.

    Raises:
        Malformed: The repository has a reference. Or the tag or digest has one that this handler
            has no value for, such as `$(params.tag)` in a handler that is not a step of a flow.
    """
    match = pod_references.TAGGED_IMAGE.fullmatch(string.text)
    if match and is_replaceable(string, handler):
        return match[1], match[2]
    if is_step(handler):
        remedy = "list the images in allowedNames.images, or write it as REPOSITORY:$(params.NAME)"
    else:
        remedy = "write it as REPOSITORY:$(data.FIELD), and put the value in the job's data"
    raise Malformed(f"image {string.text}: only the tag or digest can be a reference; {remedy}")


def _substitute(text: str, payload: str, flow_values: Mapping[str, str], subject: str) -> str:
    """Return a text with its references replaced. Raises PayloadUnusable, which blames `subject`.

    `$(data.FIELD)` is read from the payload. Any other reference is read from `flow_values`, and
    stays as it is if it has no value there.
    """

    def replace(match: re.Match[str]) -> str:
        """Return a reference's value, with `$` escaped so that Kubernetes does not expand it."""
        reference = match[0]
        if pod_references.is_data(reference):
            field_path = match[1].split(".")[1:]  # `data.user.id` becomes ["user", "id"].
            try:
                value = _lookup(payload, field_path)
            except LookupError, msgspec.DecodeError, ValueError, RecursionError:
                problem = f"{subject} needs {reference}, but the payload has no such field; add it"
                raise PayloadUnusable(problem) from None
        else:
            value = flow_values.get(reference, reference)
            if value == reference:
                return reference  # There is nothing to replace it with, so keep it as written.
        if "\0" in value:
            problem = f"{reference} contains a NUL character, which a variable cannot hold"
            raise PayloadUnusable(f"{problem}; remove it")
        return escape_dollars(value)

    return pod_references.REFERENCE.sub(replace, text)


def _lookup(payload: str, path: list[str]) -> str:
    """Return a string field without its quotes, and any other value as the producer wrote it."""
    if not path:
        return payload
    value = msgspec.Raw(payload)
    for name in path:
        children = msgspec.json.decode(value, type=dict[str, msgspec.Raw] | list[msgspec.Raw])
        if isinstance(children, dict):
            value = children[name]
        else:
            items_by_index = {str(n): item for n, item in enumerate(children)}
            value = items_by_index[name]
    return _unquoted(value)


def _unquoted(value: msgspec.Raw) -> str:
    text = bytes(value).decode()
    return msgspec.json.decode(text, type=str) if text.startswith('"') else text


def escape_dollars(value: str) -> str:
    """Keep Kubernetes from expanding $(NAME) in a value."""
    return value.replace("$", "$$")
