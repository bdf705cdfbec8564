"""Warns of a parameter that nothing refers to. A pod does not receive it by itself."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from anvilmq_manifests import pod_references, specs, strings

_USE: Final = re.compile(r"(?<!\$)\$\(params(?:\.|\[\\?[\"'])(\w+)")
"""Also matches Tekton's `$(params["day"])`, which gets a warning of its own."""


def warnings(spec: Mapping[str, Any], parsed: specs.TemplateSpec) -> Iterator[str]:
    """Warn of each unused parameter of a spec, which is given both as written and as parsed."""
    fields = {name: value for name, value in spec.items() if name not in ("params", "description")}
    jobs = [node.job for node in parsed.nodes]
    jobs += [step.job for step in parsed.steps_by_field.values() if step.job]
    # The text of `dataJSON` can hide a reference behind JSON's escapes.
    payloads = [pod_references.data_of(job) for job in jobs if job.data_json]
    texts = [text for _, text in strings.with_fields([fields, payloads])]
    return missing_from(texts, [param.name for param in parsed.params], "params")


def missing_from(texts: Iterable[str], parameters: Sequence[str], field: str) -> Iterator[str]:
    """Warn of the parameters that no text refers to. `field` is the path of their list."""
    used = {name for text in texts for name in _USE.findall(text)}
    for index, name in enumerate(parameters):
        if name not in used:
            yield (
                f"{field}[{index}]: {name} is never used; "
                f"write $(params.{name}) in a job's data or a pod's variable, or remove the parameter"
            )
