"""Finds the steps that a run bypasses when an optional step fails (rule 9.4).

A step that needs the result of a failed optional step is skipped, but the steps after the skipped
one still run. That is dangerous if the skipped step was a check that should guard them. `lint`
warns of this in advance, and the broker reports it when it happens.
"""

from collections.abc import Sequence
from typing import NamedTuple


class Links(NamedTuple):
    """How a step depends on the other steps of its graph.

    Attributes:
        dependencies: All the steps that it waits for.
        required: The steps whose results it cannot run without.
        tested: The steps that its condition refers to.
        needs_success: Whether it runs only if no dependency counts as failed.
    """

    name: str
    dependencies: frozenset[str]
    required: frozenset[str]
    tested: frozenset[str]
    needs_success: bool


def step_after_skip(steps: Sequence[Links], optional: str, reader: Links) -> str | None:
    """Return the name of a step that may run by accident after `reader` is skipped, or None.

    Suppose that the step named `optional` fails. `reader` is then skipped if it needs the result of
    `optional`. A later step is not returned if its condition tests the failed step or a skipped
    step, because its author has planned for this case. `steps` must omit the clean-up steps, which
    always run.
    """
    if optional not in reader.required:
        return None  # The failure does not skip `reader`.
    if optional in reader.tested:
        return None  # The condition of `reader` tests the optional step, so the skip is deliberate.
    skipped = _skipped_with(steps, reader.name)
    for step in steps:
        is_also_skipped = step.name in skipped or optional in step.required
        is_meant_to_run_after_failure = not step.needs_success
        if is_also_skipped or is_meant_to_run_after_failure:
            continue
        is_deliberate = optional in step.tested or not skipped.isdisjoint(step.tested)
        follows_skipped_step = not skipped.isdisjoint(step.dependencies)
        if follows_skipped_step and not is_deliberate:
            return step.name
    return None


def remedy(optional: str) -> str:
    """Return the advice for a warning that the failure of the step named `optional` skips another
    step.
    """
    return f"remove optional from step {optional!r}, or write $(steps.{optional}.result?) and handle null"


def _skipped_with(steps: Sequence[Links], name: str) -> set[str]:
    """Return `name` and the names of all steps that need its result, directly or through other
    steps.
    """
    skipped = {name}
    while True:
        more = {step.name for step in steps if not skipped.isdisjoint(step.required)} - skipped
        if not more:
            return skipped
        skipped |= more
