"""Warns of text that looks as if it depended on the run, but is taken literally."""

import re
from collections.abc import Iterator
from typing import Any, Final

from anvilmq_common import references
from anvilmq_manifests import foreign_references, pod_references, specs, strings

_SUBSCRIPT: Final = re.compile(r"\[(\*|\d+)\]")


def warnings(spec: specs.TemplateSpec) -> Iterator[str]:
    """Warn of references in parameter defaults, constant conditions, and Tekton's `[0]` syntax."""
    for index, param in enumerate(spec.params):
        for field, reference in _own_references(param.default, f"params[{index}].default"):
            yield pod_references.Unreplaced(
                f"{field}: {reference} stays as text, because a default cannot contain references; "
                "use the reference in the steps, or pass it from the scheduler or the outer template"
            )
    for field, step in spec.steps_by_field.items():
        if step.when is not None:
            yield from _condition_warnings(step.when, f"{field}.when")
        yield from _subscripts(step.for_each, f"{field}.forEach")
        if step.template is not None:
            yield from _subscripts(step.template.params, f"{field}.template.params")
        if step.job is not None:
            yield from _subscripts(pod_references.data_of(step.job), f"{field}.job.data")
            yield from _subscripts(step.job.pod, f"{field}.job.pod")
    yield from _subscripts(spec.pod_defaults, "podDefaults")
    yield from _subscripts(spec.result, "result")


def _condition_warnings(when: specs.When, field: str) -> Iterator[str]:
    """Warn of a condition that is the same in every run, or that misuses a reference."""
    for name, parts in (("all", when.all), ("any", when.any)):
        for index, part in enumerate(parts):
            yield from _condition_warnings(part, f"{field}.{name}[{index}]")
    if when.all or when.any:
        return  # It only combines other conditions, and has no comparison of its own.
    operands = {"value": when.value, "greaterThan": when.greater_than, "lessThan": when.less_than}
    yield from _subscripts(operands, field)  # Warn of an index that is written as Tekton's `[0]`.
    texts = [text for _, text in strings.with_fields(operands)]
    # Count an Argo or Tekton reference too. `foreign_references` already warns of it, and a second
    # warning that the condition has no reference would mislead.
    has_reference = any(
        references.names_in(text) or foreign_references.found_in(text) for text in texts
    )
    if not has_reference:
        yield (
            f"{field}: the condition has no reference, so its outcome is the same in every run; "
            "compare a parameter or a result, as in value: $(params.NAME)"
        )
    literal_lists = {"in": when.is_in, "notIn": when.not_in}
    for where, reference in _own_references(literal_lists, field):
        yield pod_references.Unreplaced(
            f"{where}: {reference} stays as text, because the list cannot contain references; put it in value"
        )


def _subscripts(value: Any, field: str) -> Iterator[str]:
    """Warn of Tekton's `[0]` or `[*]` in a reference. AnvilMQ reads it as part of a field name."""
    for where, reference in _own_references(value, field):
        if _SUBSCRIPT.search(reference):
            # `files[0]` becomes `files.0`, and `files[*]` becomes `files`.
            corrected = _SUBSCRIPT.sub(
                lambda match: "" if match[1] == "*" else f".{match[1]}", reference
            )
            yield f"{where}: the brackets in {reference} are read as part of a field's name; write {corrected}"


def _own_references(value: Any, field: str) -> Iterator[tuple[str, str]]:
    """Yield the path and text of each AnvilMQ reference in a value, except Tekton look-alikes."""
    for where, text in strings.with_fields(value, field):
        for name in references.names_in(text):
            reference = f"$({name})"
            is_ours = references.is_valid(name)
            is_also_tektons = bool(foreign_references.found_in(reference))
            if is_ours and not is_also_tektons:  # Tekton's syntax gets a warning of its own.
                yield where, reference
