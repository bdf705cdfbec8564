"""Warns of steps that would be skipped while the run continues and succeeds."""

from collections.abc import Iterator, Mapping
from typing import Any

from anvilmq_common import bypasses, references
from anvilmq_common.references import Reference
from anvilmq_manifests import pod_references, specs, strings


def warnings(
    spec: specs.TemplateSpec, pod_values: Mapping[str, Mapping[str, str]]
) -> Iterator[str]:
    """Warn of two cases in which a step is skipped because a result that it requires is missing.

    - An optional step fails. A step that requires its result is skipped, but a later step that
      depends on the skipped one still runs.
    - One condition in a step's `when.any` requires a missing result. The step is skipped even if
      another condition is met.

    `pod_values` has the references in each step's pod, by the step's name.
    """
    dependencies = links_of(spec, pod_values)
    yield from _optional_failure_warnings(spec, dependencies)
    yield from _when_any_warnings(spec, dependencies, pod_values)


def links_of(
    spec: specs.TemplateSpec, pod_values: Mapping[str, Mapping[str, str]]
) -> dict[str, bypasses.Links]:
    """Return the dependencies of every step, by the step's name."""
    return {
        step.name: _links(step, pod_values.get(step.name)) for step in spec.steps_by_field.values()
    }


def _when_any_warnings(
    spec: specs.TemplateSpec,
    links: Mapping[str, bypasses.Links],
    pod_values: Mapping[str, Mapping[str, str]],
) -> Iterator[str]:
    """Warn of each step that a missing result can skip although a condition in `when.any` is met.

    Args:
        links: The dependencies of every step, by the step's name.
        pod_values: The references in each step's pod, by the step's name.
    """
    may_lack_result = _may_lack_result(spec, links)
    for field, step in spec.steps_by_field.items():
        if step.when is None or len(step.when.any) < 2:
            continue
        handles_failure = step.run_if in ("Failed", "Finished") or field.startswith("finally")
        # A step that handles failure also runs in a failed run, where any other step can lack a
        # result.
        uncertain_steps = set(links) if handles_failure else may_lack_result
        # Do not warn of a result that the step's input also needs, because the step could not run
        # without it anyway.
        needed_by_input = _steps_with_required_results(
            _input_references(step, pod_values.get(step.name))
        )
        steps_to_warn_of = uncertain_steps - needed_by_input
        yield from _overruled_conditions(field, step.name, step.when.any, steps_to_warn_of)


def _optional_failure_warnings(
    spec: specs.TemplateSpec, links: Mapping[str, bypasses.Links]
) -> Iterator[str]:
    """Warn if an optional step's failure skips a step that reads its result, but not a later step.

    `links` has each step's dependencies by its name. Their `required` field names the steps whose
    results it needs.
    """
    ordinary = [links[step.name] for step in spec.steps]  # This omits the clean-up steps.
    optional_steps = {step.name for step in spec.steps if step.optional}
    for index, reader in enumerate(ordinary):
        for optional in sorted(reader.required & optional_steps):
            later = bypasses.step_after_skip(ordinary, optional, reader)
            if later is not None:
                problem = (
                    f"if the optional step {optional!r} fails, step {reader.name!r} is skipped, "
                    f"but step {later!r} still runs"
                )
                yield f"steps[{index}]: {problem}; {bypasses.remedy(optional)}"


def _overruled_conditions(
    field: str, name: str, choices: list[specs.When], uncertain: set[str]
) -> Iterator[str]:
    """Warn if a result that only some conditions of `when.any` read can skip the whole step.

    `uncertain` names the steps that may have no result.
    """
    required = [_steps_with_required_results(_condition_references(choice)) for choice in choices]
    # Do not warn of a result that every condition needs. Without that result no condition could be
    # met, so skipping the step is correct.
    needed_by_all = set.intersection(*required)
    for index, needed in enumerate(required):
        for other in sorted(needed & (uncertain - needed_by_all)):
            yield (
                f"{field}.when.any[{index}]: if step {other!r} does not complete, step {name!r} does not run, "
                f"even if another condition is met; write $(steps.{other}.result?) to get null instead"
            )


def _may_lack_result(spec: specs.TemplateSpec, links: Mapping[str, bypasses.Links]) -> set[str]:
    """Return the steps that can end without a result in a run that succeeds."""
    names = {
        step.name for step in spec.steps if step.when or step.optional or step.run_if == "Failed"
    }
    # A step that requires one of those results is skipped in turn, so repeat until no step is
    # added.
    while True:
        dependents = {name for name, step in links.items() if step.required & names}
        if dependents.issubset(names):
            return names
        names |= dependents


def _links(step: specs.StepSpec, pod_values: Mapping[str, str] | None) -> bypasses.Links:
    """Summarize how a step depends on others, through `dependsOn`, its condition and its input.

    `pod_values` holds the references in the step's pod, or is None if there are none.
    """
    tested = _condition_references(step.when) if step.when else []
    used = [*tested, *_input_references(step, pod_values)]
    return bypasses.Links(
        name=step.name,
        dependencies=frozenset({*step.depends_on, *(reference.step for reference in used)}),
        required=frozenset(_steps_with_required_results(used)),
        tested=frozenset(reference.step for reference in tested),
        needs_success=step.run_if in (None, "Succeeded"),
    )


def _input_references(
    step: specs.StepSpec, pod_values: Mapping[str, str] | None
) -> list[Reference]:
    """Return the references to other steps in a step's data, template params, `forEach` and pod.

    `pod_values` has the pod's references as its values, in the form in which they are sent to the
    broker. It is None if the pod has no reference for the broker to resolve.
    """
    data = pod_references.data_of(step.job) if step.job else None
    params = step.template.params if step.template else None
    return _references_in([data, params, step.for_each, pod_values])


def _condition_references(when: specs.When) -> list[Reference]:
    """Return the references to other steps in a condition, including its `all` and `any`."""
    comparisons = [when, *when.all, *when.any]
    return _references_in([[one.value, one.greater_than, one.less_than] for one in comparisons])


def _references_in(value: Any) -> list[Reference]:
    """Return the references to other steps in the strings of a value."""
    texts = (text for _, text in strings.with_fields(value))
    return [
        reference for text in texts for reference in references.found_in(text) if reference.step
    ]


def _steps_with_required_results(used: list[Reference]) -> set[str]:
    """Return the steps whose results these references need. An optional `result?` needs none."""
    return {
        reference.step
        for reference in used
        if reference.part == "result" and not reference.optional
    }
