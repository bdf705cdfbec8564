"""Explains the references that stay as text, or that can skip a step unexpectedly."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from anvilmq_common import references as grammar
from anvilmq_manifests import allowed_names, foreign_references, specs
from anvilmq_manifests.pod_references import misspellings, scripts
from anvilmq_manifests.pod_references.locating import (
    TAGGED_IMAGE,
    PodString,
    is_data,
    strings_in,
)
from anvilmq_manifests.strings import with_fields

_VARIABLE_REMEDY: Final = "put it in the value of a variable"
_NEEDS_TEMPLATE: Final = "stays as text, because only the steps of a FlowTemplate can use it"
_SCHEDULER_REMEDY: Final = "move the job into a template, and run that with flow.templateRef"
_POOL_REMEDY: Final = "pass the value in the job's data, and write $(data.FIELD) in a variable"
_GENERAL_REMEDY: Final = (
    "references work only in a pod's variables, image tags and resource quantities, and in the key of a secretKeyRef or "
    "configMapKeyRef"
)


class Unreplaced(str):
    """The message about a reference that will certainly stay as text.

    A new or changed definition is rejected with it. For a stored one, it is a warning.
    """

    __slots__ = ()


class _Remedies(NamedTuple):
    """How a job that is not a step can get a value that only steps can refer to."""

    general: str
    by_reference: Mapping[str, str]

    def of(self, reference: str) -> str:
        return self.by_reference.get(reference, self.general)


def _tick_remedy(job: specs.JobTemplate, attribute: str) -> str:
    """Say where a scheduled job finds one of its tick's values, such as `tick_date`."""
    if job.http is not None:
        return (
            f"read the request's header AnvilMQ-Job-{attribute.title().replace('_', '-')} instead"
        )
    if job.pod is not None:
        return f"read the variable ANVILMQ_JOB_{attribute.upper()} instead"
    return f"read job.{attribute} in the handler instead"


def scheduler_warnings(job: specs.JobTemplate) -> Iterator[str]:
    """Yield the references that stay as text in the job of a JobScheduler."""
    remedy = _SCHEDULER_REMEDY
    if job.pod is not None or job.http is not None:
        remedy += (
            "; a flow has no waitingRuns Latest, so Forbid then skips a run instead of delaying it"
        )
    field = f"jobTemplate.{'http' if job.http else 'pod'}"
    tick_remedies = {
        f"$({name})": f"{_tick_remedy(job, attribute)}, or {remedy}"
        for name, attribute in grammar.TICK_ATTRIBUTES.items()
    }
    remedies = _Remedies(remedy, tick_remedies)
    yield from _outside_template(strings_in(job.http or job.pod), field, remedies)
    options = {
        "data": job.data,
        "dataJSON": job.data_json,
        "groupId": job.group_id,
        "headers": job.headers,
        "labels": job.labels,
    }
    for where, text in with_fields(options, "jobTemplate"):
        for name in filter(grammar.is_valid, grammar.names_in(text)):
            # The date reaches the handler, but cannot be part of a group ID or a label.
            is_payload = where.startswith("jobTemplate.data")
            advice = remedies.of(f"$({name})") if is_payload else remedy
            yield Unreplaced(f"{where}: $({name}) {_NEEDS_TEMPLATE}; {advice}")


def pool_warnings(handler: Mapping[str, Any], field: str) -> Iterator[str]:
    """Yield the references that stay as text in the handler at the path `field` of a WorkerPool."""
    form = "http" if handler.get("http") else "pod"
    strings = strings_in(handler.get(form), handler.get("allowedNames") or ())
    return _outside_template(strings, f"{field}.{form}", _Remedies(_POOL_REMEDY, {}))


def _outside_template(
    strings: Iterable[PodString], field: str, remedies: _Remedies
) -> Iterator[str]:
    """Warn of the strings of a job that is not a step."""
    for string in strings:
        where = f"{field}{string.field}"
        yield from misplaced(string, where, flow_remedies=remedies)
        for reference in string.flow_references:
            yield Unreplaced(f"{where}: {reference} {_NEEDS_TEMPLATE}; {remedies.of(reference)}")


def rejection_remedy(pod: Any, rejection: str) -> str:
    """Return a remedy if Kubernetes has rejected a name that contains a reference, or else "".

    The caller appends it to the message `rejection`.
    """
    for string in strings_in(pod):
        if (
            string.references
            and string.text in rejection
            and (name := allowed_names.list_for(string.path))
        ):
            return f"; to use a reference in this field, list the possible values in allowedNames.{name}"
    return ""


def misplaced(
    string: PodString, where: str, *, flow_remedies: _Remedies | None = None
) -> Iterator[str]:
    """Warn of the references in a string that cannot be replaced where they are written.

    `string` is that string, and `where` is its path. `string.kind` names the kind of field, such as
    "variable" for the value of an environment variable. It is empty if the field does not support
    references. `flow_remedies` is set for a job that is not a step.
    """
    yield from misspellings.warnings(string, where, is_step=flow_remedies is None)
    if string.kind == "image" and string.references and not TAGGED_IMAGE.fullmatch(string.text):
        yield f"{where}: only the tag or digest can be a reference, unless a FlowTemplate has allowedNames.images"
    if string.kind == "variable" and re.search(r"(?<!\$)\$\(params\)", string.text):
        yield f"{where}: $(params) stays as text; name one parameter, as in $(params.NAME)"
    if not string.kind:
        yield from _unsupported_field_warnings(string, where, flow_remedies)
        yield from scripts.pasted_values(string, where)


def _unsupported_field_warnings(
    string: PodString, where: str, flow_remedies: _Remedies | None
) -> Iterator[str]:
    """Warn of each reference in a string whose field, at the path `where`, supports none."""
    remedy = _unsupported_field_remedy(string)
    for reference in string.references:
        if foreign_references.found_in(reference):
            continue  # Argo and Tekton syntax gets a warning of its own.
        name = reference.removeprefix("$(").removesuffix(")")
        # Other text can look similar. In a script, $(run.sh) is a shell command.
        is_meant_as_reference = (
            is_data(reference) or name.startswith("steps.") or grammar.is_valid(name)
        )
        if not is_meant_as_reference:
            continue
        if flow_remedies is None or is_data(reference):
            yield Unreplaced(f"{where}: {reference} stays as text; {remedy}")
        else:
            yield Unreplaced(
                f"{where}: {reference} {_NEEDS_TEMPLATE}; {flow_remedies.of(reference)}"
            )


def _unsupported_field_remedy(string: PodString) -> str:
    """Return advice for a user who wrote a reference in a field that does not support one."""
    # A path inside a container has the form ("spec", "containers", INDEX, FIELD, ...).
    container_field = string.path[3] if string.container else None
    if container_field in ("command", "args"):
        script_advice = scripts.reading_advice(string, "VARIABLE")
        if script_advice is not None:
            return f"{_VARIABLE_REMEDY}, and {script_advice}"
        # The image's entry point is unknown, and may be a shell.
        return (
            f'{_VARIABLE_REMEDY}, and write "$VARIABLE" if this is a shell script, '
            "or $(VARIABLE) if it is an argument that is not run as code"
        )
    if string.path[-1] in ("subPath", "subPathExpr"):
        return f"{_VARIABLE_REMEDY}, and write $(VARIABLE) in subPathExpr"
    if string.path[0] not in ("spec", "metadata"):
        return "a request has no references, so pass the value in the job's data, which is its body"
    list_name = allowed_names.list_for(string.path)
    if list_name:
        return (
            "it works here only in a FlowTemplate that lists the possible values in "
            f"allowedNames.{list_name}"
        )
    return _GENERAL_REMEDY


def inherited_skip(
    reference: str, step: specs.StepSpec, spec: specs.TemplateSpec, where: str
) -> Iterator[str]:
    """Warn if a step that handles failure inherits a `$(steps.NAME.result)` from podDefaults.

    Such a step is meant to run after a failure. If step NAME fails, however, the result is missing
    and the step is skipped. This is easy to miss, because the reference is not written in the step.
    """
    assert step.job is not None
    parsed = grammar.parse(reference.removeprefix("$(").removesuffix(")"))
    if not parsed or not parsed.step:
        return
    requires_result = parsed.part == "result" and not parsed.optional
    if not requires_result:
        return
    own_strings = strings_in(step.job.http or step.job.pod)
    is_inherited = all(reference not in string.references for string in own_strings)
    if not is_inherited:
        return
    is_cleanup = any(step is cleanup for cleanup in spec.finally_steps)
    handles_failure = step.run_if in ("Failed", "Finished") or is_cleanup
    if handles_failure:
        result_name = f"steps.{parsed.step}.result"
        optional_reference = reference.replace(result_name, f"{result_name}?", 1)
        yield (
            f"{where}: step {step.name!r} inherits {reference} from podDefaults, "
            f"so it is skipped unless step {parsed.step!r} succeeds; "
            f"override the value in this step, or write {optional_reference}"
        )
