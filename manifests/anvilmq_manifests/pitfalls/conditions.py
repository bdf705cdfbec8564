"""Warns of conditions that let a step run, or skip it, in other runs than its author expects."""

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from anvilmq_manifests import specs


def warnings(
    spec: specs.TemplateSpec, dependencies: Mapping[str, Collection[str]]
) -> Iterator[str]:
    """Warn of a `runIf` or a `when`. `dependencies` has each step's direct ones, by its name."""
    yield from _clean_up_warnings(spec, dependencies)
    sources = {
        f"$(steps.{step.name}.result{suffix})": step.job.result_from
        for step in spec.steps_by_field.values()
        if step.job and step.job.pod is not None and step.job.result_from != "Fields"
        for suffix in ("", "?")
    }
    for field, step in spec.steps_by_field.items():
        if step.when is not None:
            yield from _type_warnings(step.when, f"{field}.when", sources)


def _clean_up_warnings(
    spec: specs.TemplateSpec, dependencies: Mapping[str, Collection[str]]
) -> Iterator[str]:
    """Warn of `runIf: Succeeded` in a clean-up step, where it ignores the ordinary steps."""
    clean_ups = {step.name for step in spec.finally_steps}
    for index, step in enumerate(spec.finally_steps):
        is_unconditional = step.when is None and clean_ups.isdisjoint(dependencies[step.name])
        if step.run_if == "Succeeded" and is_unconditional:
            yield (
                f"finally[{index}].runIf: only other steps under finally are considered, so step {step.name!r} also runs "
                "after a failure; write when: {value: $(flow.state), in: [completed]}, or remove runIf"
            )


def _type_warnings(when: specs.When, field: str, sources: Mapping[str, object]) -> Iterator[str]:
    """Warn of each listed value that a pod's output does not equal, because of its type.

    `sources` has the `resultFrom` of each pod, by the reference to its whole result.
    """
    for name, parts in (("all", when.all), ("any", when.any)):
        for index, part in enumerate(parts):
            yield from _type_warnings(part, f"{field}.{name}[{index}]", sources)
    if not isinstance(when.value, str) or when.value not in sources:
        return
    is_text = sources[when.value] == "LastLineText"
    for name, options in (("in", when.is_in), ("notIn", when.not_in)):
        listed = [json.dumps(option) for option in options]
        for option in options:
            result = _as_text_result(option) if is_text else _as_json_result(option)
            if result is None or result in listed:
                continue
            quotes = "with quotes" if is_text else "without quotes"
            yield (
                f"{field}.{name}: the pod's output becomes {result}, which does not equal {json.dumps(option)}; "
                f"write {result} {quotes}"
            )


def _as_text_result(option: Any) -> str | None:
    """Return the JSON of the string that a printed number or boolean becomes, or else None."""
    return json.dumps(json.dumps(option)) if isinstance(option, int | float) else None


def _as_json_result(option: Any) -> str | None:
    """Return the JSON of the number or boolean that a printed string becomes, or else None."""
    if not isinstance(option, str):
        return None
    try:
        return json.dumps(msgspec.json.decode(option, type=bool | int | float))
    except msgspec.DecodeError, UnicodeError:
        return None
