"""Warns of a container that runs, but ignores some of its arguments, variables or defaults."""

import functools
import re
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final

from anvilmq_manifests import pod_defaults, pod_references, specs
from anvilmq_manifests.pod_references import scripts

_READS_ARGUMENTS: Final = re.compile(
    r"\$\{?[#!]?[\d@*#]|\b(shift|getopts|eval|BASH_ARGV)\b|\bfor \w+[;\s]+do\b"
)
"""Matches a script that may read its arguments, as with `$1` or `shift`."""
_SOURCES_FILE: Final = re.compile(r"\bsource\b|(^|[;&\n]) *\. ")
_PLACEHOLDERS: Final = ("--", "-", "_", "sh", "bash")
"""The words that customarily follow a script to fill `$0`."""
_PRINTS_VALUE: Final = re.compile(
    r"""(?:^|[;&\n])\s*(?:(?:echo|printf)\s+(?:-n\s+|['"]%s(?:\\n)?['"]\s+)?['"]?[$\d\[{][^;&|>\n]*|print\([^'"\n].*\))\s*\Z"""
)
"""Matches a script whose last command prints a variable, a number or JSON."""
_RESULT_FILE: Final = re.compile(r"ANVILMQ_RESULT_FILE|termination-log")


def warnings(spec: specs.TemplateSpec) -> Iterator[str]:
    """Warn of the containers of each step."""
    pods = {}
    for field, step in spec.steps_by_field.items():
        if step.job is None or step.job.pod is None:
            continue
        pod = pod_defaults.merge(step.job.pod, spec.pod_defaults)
        pods[field] = pod
        yield from pod_warnings(pod, f"{field}.job.pod")
        yield from _missed_defaults(step.job.pod, spec.pod_defaults, f"{field}.job.pod")
    yield from _printed_results(spec, pods)


def pod_warnings(pod: Any, field: str) -> Iterator[str]:
    """Warn of the ignored arguments and unreplaced variables of the pod at the path `field`."""
    for list_name in ("initContainers", "containers"):
        for container in _listed(pod, list_name):
            where = f"{field}.spec.{list_name}[{container.get('name')}]"
            yield from _ignored_arguments(container, where)
    yield from _late_variables(pod, field)


def _listed(pod: Any, list_name: str = "containers") -> list[Mapping[str, Any]]:
    """Return the containers in one list of a pod, which need not be valid."""
    match pod:
        case {"spec": dict(spec)} if isinstance(spec.get(list_name), list):
            return [item for item in spec[list_name] if isinstance(item, dict)]
    return []


def _ignored_arguments(container: Mapping[str, Any], where: str) -> Iterator[str]:
    script = scripts.find(container)
    if script is None or not script.is_shell or _READS_ARGUMENTS.search(script.text):
        return
    if _may_pass_arguments_to_file(script):
        return
    if any(argument not in _PLACEHOLDERS for argument in script.arguments):
        yield (
            f"{where}: the shell runs only the first string after its options, and ignores the others; "
            'put the whole script in one string, or read them with "$0" and "$@"'
        )


def _may_pass_arguments_to_file(script: scripts.Script) -> bool:
    """A sourced file inherits the arguments after `$0`, which may be a name or its path."""
    if not script.arguments or not _SOURCES_FILE.search(script.text):
        return False
    name, *inherited = script.arguments
    if inherited or PurePosixPath(name).name in script.text:
        return True
    is_command = "/" in name or len(name.split()) > 1
    return not is_command


def _late_variables(pod: Any, field: str) -> Iterator[str]:
    """Warn of `$(NAME)` in a variable that comes before NAME, which Kubernetes leaves as text."""
    for string in pod_references.strings_in(pod):
        if string.kind != "variable" or string.container.get("envFrom"):
            continue
        position = string.variables.index(string.holder.get("name"))
        later = string.variables[position + 1 :]
        for name in scripts.variables_in(string.text):
            if name in later and name not in string.variables[: position + 1]:
                yield (
                    f"{field}{string.field}: $({name}) stays as text, because a variable can use only "
                    f"earlier ones; move {name} above it, or write $$({name}) for the text itself"
                )


def _missed_defaults(pod: Any, defaults: Any, field: str) -> Iterator[str]:
    """Warn if a step's only container has another name than the first one in `podDefaults`."""
    own_names = [container.get("name") for container in _listed(pod)]
    default_names = [container.get("name") for container in _listed(defaults)]
    if len(own_names) != 1 or not default_names or own_names[0] in default_names:
        return
    (own,) = own_names
    default = default_names[0]
    yield (
        f"{field}.spec.containers[{own}]: containers are merged by name, so this one gets nothing from "
        f"{default!r} in podDefaults, which runs beside it; rename it to {default!r}, "
        f"or add {{name: {default}}} to the step's containers if both should run"
    )


def _printed_results(spec: specs.TemplateSpec, pods: Mapping[str, Any]) -> Iterator[str]:
    """Warn of a step that prints the result which the template reads. `pods` has each by path."""
    read = functools.cache(lambda: pod_references.steps_with_used_results(spec))
    for field, pod in pods.items():
        step = spec.steps_by_field[field]
        containers = _listed(pod)
        if step.job is None or step.job.result_from or not containers:
            continue
        script = scripts.find(containers[0])
        may_write_file = _RESULT_FILE.search(str(containers[0]))
        if script is None or may_write_file or "terminationMessagePath" in containers[0]:
            continue
        if _PRINTS_VALUE.search(script.text) and step.name in read():
            yield (
                f"{field}.job: the result of step {step.name!r} is used, but printed output is not a result; "
                "set resultFrom: LastLine to use the last line, or else resultFrom: TerminationMessage "
                "if a program writes to $ANVILMQ_RESULT_FILE"
            )
