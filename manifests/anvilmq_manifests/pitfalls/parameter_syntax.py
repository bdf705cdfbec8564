"""Warns of a declared parameter that a pod names in a syntax which is not replaced."""

import re
from collections.abc import Iterator
from typing import Final

from anvilmq_manifests import pod_defaults, pod_references, specs
from anvilmq_manifests.pod_references import PodString, scripts

_OTHER_SYNTAX: Final = re.compile(
    r"""
    (?<!\$) (?:
        \$\{? params\.(\w+) \}?
        | (?<![{$]) \{\{ \s{0,20} params\.(\w+) \s{0,20} \}\}
        | \$\( \s{1,20} params\.(\w+) \s{0,20} \)
        | \$\( params\.(\w+) $
    )
    """,
    re.VERBOSE,
)


def warnings(spec: specs.TemplateSpec) -> Iterator[str]:
    """Warn of the fields in which `$(params.NAME)` would work."""
    declared = {param.name for param in spec.params}
    for field, step in spec.steps_by_field.items():
        if step.job is None or step.job.pod is None:
            continue
        pod = pod_defaults.merge(step.job.pod, spec.pod_defaults)
        for string in pod_references.strings_in(pod, containing=""):
            if string.kind:
                yield from _of_string(string, f"{field}.job.pod{string.field}", declared)


def _of_string(string: PodString, where: str, declared: set[str]) -> Iterator[str]:
    for match in _OTHER_SYNTAX.finditer(string.text):
        name = next(filter(None, match.groups()))
        if name in declared:
            yield f"{where}: {match[0]} stays as text; write $(params.{name})"
    if string.kind != "variable" or string.container.get("envFrom"):
        return
    for name in scripts.variables_in(string.text):
        is_reference = pod_references.REFERENCE.fullmatch(f"$({name})")
        if name in declared and name not in string.variables and not is_reference:
            yield (
                f"{where}: $({name}) stays as text; write $(params.{name}); "
                f"for the text itself, write $$({name})"
            )
