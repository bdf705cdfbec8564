"""Warns of failure handlers and clean-up steps that get skipped, and of the steps after them."""

from collections.abc import Iterator, Mapping

from anvilmq_common.bypasses import Links
from anvilmq_manifests import pod_references, specs


def warnings(spec: specs.TemplateSpec, links: Mapping[str, Links]) -> Iterator[str]:
    """Warn of each such step. `links` has the dependencies of each step by its name."""
    yield from _of_ordinary_steps(spec, links)
    yield from _of_clean_ups(spec, links)


def _of_clean_ups(spec: specs.TemplateSpec, links: Mapping[str, Links]) -> Iterator[str]:
    """Warn of a clean-up step that is skipped without a result, unless its author has said so."""
    ordinary = {step.name for step in spec.steps}
    for index, step in enumerate(spec.finally_steps):
        # A reference that comes from podDefaults has a warning of its own.
        written = pod_references.steps_with_used_results(step)
        needed = links[step.name].required & ordinary & written
        for other in sorted(needed - links[step.name].tested - set(step.depends_on)):
            yield (
                f"finally[{index}]: clean-up step {step.name!r} is skipped if step {other!r} fails, even halfway; "
                f"write $(steps.{other}.result?) instead of $(steps.{other}.result) to get null, "
                f"or else add {other} to its dependsOn"
            )


def _of_ordinary_steps(spec: specs.TemplateSpec, links: Mapping[str, Links]) -> Iterator[str]:
    handlers = {step.name for step in spec.steps if step.run_if == "Failed"}
    for index, step in enumerate(spec.steps):
        dependencies = links[step.name].dependencies
        required = links[step.name].required
        if not dependencies:
            continue
        first = min(dependencies)
        if step.run_if in ("Failed", "Finished") and dependencies <= required:
            yield (
                f"steps[{index}].runIf: step {step.name!r} never runs after a failure, because it needs the result "
                f"of step {first!r}; write $(steps.{first}.result?) instead of $(steps.{first}.result) to get null, "
                "or remove runIf"
            )
        is_unconditional = step.run_if is None and step.when is None and not required
        if is_unconditional and dependencies <= handlers:
            yield (
                f"steps[{index}]: step {step.name!r} also runs when nothing has failed and step {first!r} is skipped; "
                f"write when: {{value: $(steps.{first}.state), in: [completed]}} to run it only after that step, "
                "or else runIf: Succeeded"
            )
