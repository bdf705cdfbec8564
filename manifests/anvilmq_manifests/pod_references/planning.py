"""Decides which references in a template's pods the broker can resolve."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq_common import references as grammar
from anvilmq_common.references import Obstacle, Outline
from anvilmq_manifests import allowed_names, foreign_references, pod_defaults, specs, strings
from anvilmq_manifests.pod_references import misspellings
from anvilmq_manifests.pod_references.advice import Unreplaced, inherited_skip, misplaced
from anvilmq_manifests.pod_references.locating import strings_in
from anvilmq_manifests.pod_references.payload import RESERVED, digest

_PROBLEMS: Final = {
    Obstacle.NO_ITEM: "the step does not loop over items; add forEach",
    Obstacle.NOT_CLEANUP: "it has a value only during clean-up; move the step to finally",
    Obstacle.UNKNOWN_STEP: "there is no step named {!r}; correct the name",
    Obstacle.RUNS_LAST: "step {!r} cannot finish before this one starts; refer to an earlier step",
    Obstacle.NOT_A_LOOP: "step {!r} is not a loop; use its result",
}


class Plan(NamedTuple):
    """How the references in a template's pods are treated.

    Attributes:
        reserved: The reserved object of each step that needs one, by the step's name.
        warnings: One message for each reference that stays as text, or that can skip a step
            unexpectedly.
        digests: The value of TEXT_HEADER for each step that has a pod.
        dependencies: The steps that each one waits for directly, by the step's name.
    """

    reserved: dict[str, dict[str, str]]
    warnings: list[str]
    digests: dict[str, str]
    dependencies: dict[str, set[str]]


def plan(spec: specs.TemplateSpec) -> Plan:
    """Decide which references in a template's pods and requests are replaced.

    The broker rejects a whole template for one reference that it cannot resolve, so such references
    are found here first. One in the value of an environment variable stays as text, so that a
    stored template keeps running, but `pitfalls.check` rejects it. Any other one is an error.

    Raises:
        ManifestError: A field other than a variable has an unresolvable reference, or
            `allowedNames` is invalid.
    """
    _check_allowed_names(spec)
    steps = {step.name: step for step in spec.steps_by_field.values()}
    dependencies = {name: _dependencies(step) for name, step in steps.items()}
    loops = {name for name, step in steps.items() if step.for_each is not msgspec.UNSET}
    outline = Outline(steps, loops, {step.name for step in spec.finally_steps})
    reserved: dict[str, dict[str, str]] = {}
    warnings: list[str] = []
    digests: dict[str, str] = {}
    for field, step in spec.steps_by_field.items():
        if step.job is None or not step.job.has_handler:
            continue
        reserved_object, step_warnings = _plan_step(field, step, spec, outline, dependencies)
        warnings += step_warnings
        # The object maps a reference to itself if it is replaced, and else to its escaped form.
        kept_as_text = [
            reference for reference, value in reserved_object.items() if value != reference
        ]
        has_replaced_references = len(kept_as_text) < len(reserved_object)
        if has_replaced_references:
            reserved[step.name] = reserved_object
        if step.job.http is None:
            # The runner computes the same digest from the step's current pod. A mismatch shows that
            # the step was edited after the run started.
            digests[step.name] = digest(kept_as_text)
    return Plan(
        reserved=reserved,
        warnings=list(dict.fromkeys(warnings)),
        digests=digests,
        dependencies=dependencies,
    )


def _plan_step(
    field: str,
    step: specs.StepSpec,
    spec: specs.TemplateSpec,
    outline: Outline,
    dependencies: Mapping[str, set[str]],
) -> tuple[dict[str, str], list[str]]:
    """Return the reserved object for a step's pod or HTTP request, and its references' warnings.

    The object maps each reference to itself if the broker can resolve it, and otherwise to its
    escaped form `$$(...)`, which the broker leaves as text. A resolvable reference to another step
    also adds that step to this one's `dependencies`.

    Raises:
        ManifestError: A reference cannot be resolved. The value of an environment variable is
            exempt, and only gets a warning.
    """
    assert step.job is not None
    form = "pod" if step.job.http is None else "http"
    reserved_object: dict[str, str] = {}
    warnings: list[str] = []
    handler = step.job.http or pod_defaults.merge(step.job.pod, spec.pod_defaults)
    for string in strings_in(handler, spec.allowed_names):
        where = f"{field}.job.{form}{string.field}"
        warnings.extend(misplaced(string, where))
        for reference in string.flow_references:
            problem = _obstacle(reference, step, spec, outline, dependencies)
            if not problem:
                # Record the new dependency, so that a later reference cannot close a cycle.
                dependencies[step.name].update(grammar.steps_in(reference))
                # Warn if this reference comes from podDefaults and can skip the step unexpectedly.
                warnings.extend(inherited_skip(reference, step, spec, where))
                reserved_object[reference] = reference
            elif string.kind == "variable":
                # Argo and Tekton syntax gets a warning of its own.
                if not foreign_references.found_in(reference):
                    message = f"{where}: {reference} stays as text, because {problem}"
                    # Text that only resembles a reference may be meant as it is.
                    is_valid = grammar.is_valid(reference.removeprefix("$(").removesuffix(")"))
                    warnings.append(Unreplaced(message) if is_valid else message)
                reserved_object[reference] = f"${reference}"
            else:
                message = f"{where}: {reference} cannot be replaced, because {problem}"
                raise specs.ManifestError(message)
    return reserved_object, warnings


def _check_allowed_names(spec: specs.TemplateSpec) -> None:
    for name, patterns in spec.allowed_names.items():
        if not patterns:
            raise specs.ManifestError(
                f"allowedNames.{name}: must not be empty; add a name, or remove the list"
            )
    for index, pattern in enumerate(spec.allowed_names.get("images", ())):
        if not allowed_names.IMAGE_PATTERN.fullmatch(pattern):
            remedy = (
                "must be * or start with a registry's host, as in registry.example.com/builders/*"
            )
            raise specs.ManifestError(f"allowedNames.images[{index}]: {remedy}")


def data_of(job: specs.JobTemplate) -> Any:
    """Return a job's `data`, or else its decoded `dataJSON`, or else {}.

    Return None if `dataJSON` is invalid.
    """
    if job.data is not msgspec.UNSET:
        return job.data
    try:
        return msgspec.json.decode(job.data_json or "{}")
    except msgspec.DecodeError, ValueError, RecursionError:
        return None


def steps_with_used_results(spec: specs.TemplateSpec | specs.StepSpec) -> set[str]:
    """Return the steps whose results a template or a step refers to anywhere."""
    texts = (text for _, text in strings.with_fields(msgspec.to_builtins(spec)))
    parsed = (grammar.parse_if_valid(name) for text in texts for name in grammar.names_in(text))
    return {reference.step for reference in parsed if reference and reference.part == "result"}


def _dependencies(step: specs.StepSpec) -> set[str]:
    """Return the steps that a step lists in `dependsOn`, or refers to outside its pod."""
    data = data_of(step.job) if step.job else None
    for_each = step.for_each or None  # Turn msgspec.UNSET into None, which JSON can encode.
    # Encoding the fields as JSON lets one search find the references at any depth.
    text = msgspec.json.encode([data, step.when, step.template, for_each]).decode()
    return {*step.depends_on, *grammar.steps_in(text)}


def _obstacle(
    reference: str,
    step: specs.StepSpec,
    spec: specs.TemplateSpec,
    outline: Outline,
    dependencies: Mapping[str, set[str]],
) -> str:
    """Return why the broker cannot resolve a reference for a step, with a remedy, or "" if it can.

    `outline` knows the template's steps, loops and clean-up steps. `dependencies` has the steps
    that each one waits for.
    """
    assert step.job is not None
    name = reference.removeprefix("$(").removesuffix(")")
    if not grammar.is_valid(name):
        return misspellings.explanation(reference, is_step=True)
    if problem := _parameter_problem(name, spec):
        return problem
    if problem := _graph_problem(name, step, outline, dependencies):
        return problem
    # The resolved values reach the runner under a reserved key of the step's data.
    data = data_of(step.job)
    if not isinstance(data, dict) or RESERVED in data:
        return f"the step's data is not an object, or has the key {RESERVED}; move the data into a field of an object"
    return ""


def _parameter_problem(name: str, spec: specs.TemplateSpec) -> str:
    """Return why the template's parameters cannot supply the reference `$(name)`.

    Return "" if they can, or if the reference is not to a parameter.
    """
    # `params.build.image` splits into `params.build` and ["image"].
    name_without_fields, fields = grammar.split_parameter(name)
    root, _, parameter = name_without_fields.partition(".")
    if root != "params":
        return ""
    types = {param.name: param.type for param in spec.params}
    if parameter not in types:
        choices = f", or use one of {', '.join(types)}" if types else ""
        return f"there is no parameter named {parameter!r}; add it to params{choices}"
    if fields and types[parameter] not in ("Object", "Array"):
        return f"parameter {parameter!r} has no fields; give it the type Object or Array"
    if len(fields) > grammar.MAX_FIELDS:
        return f"it has more than {grammar.MAX_FIELDS} fields; select a larger part"
    return ""


def _graph_problem(
    name: str, step: specs.StepSpec, outline: Outline, dependencies: Mapping[str, set[str]]
) -> str:
    """Return why a step's place in the graph keeps it from using `$(name)`, or "" if it can use it.

    `outline` knows the template's steps, loops and clean-up steps. `dependencies` has the steps
    that each one waits for.
    """
    parsed = grammar.parse(name)
    if not parsed:
        return ""  # The name starts with `params` or `run`, which every step can use.
    has_item = step.name in outline.loops
    is_cleanup = step.name in outline.cleanups
    # This finds, for example, an unknown step, or `$(item)` outside a loop.
    if obstacle := outline.obstacle(parsed, has_item=has_item, is_cleanup=is_cleanup):
        return _PROBLEMS[obstacle].format(parsed.step)
    # Referring to this step itself, or to one that depends on it, would form a cycle.
    if parsed.step and step.name in with_dependencies(parsed.step, dependencies):
        return _PROBLEMS[Obstacle.RUNS_LAST].format(parsed.step)
    return ""


def with_dependencies(name: str, dependencies: Mapping[str, set[str]]) -> set[str]:
    """Return a step and all those that it waits for, directly or through others."""
    reached, level = set[str](), {name}
    while level:
        reached |= level
        level = {other for one in level for other in dependencies.get(one, ())} - reached
    return reached
