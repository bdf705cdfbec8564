"""Validates and compiles graphs (rule 9.1).

A graph is a flow whose nodes all have a `step`. The first node is its root, and the others are the
root's children.
"""

import difflib
import graphlib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import references, substitution
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import Condition, RunIf, StepInfo, StepKind, StepOptions
from anvilmq_broker.domain.rejections import invalid_field
from anvilmq_common import references as grammar
from anvilmq_common.references import Obstacle, Outline, Reference, SubstitutionError

MAX_EDGES: Final = 10_000
"""Maximum number of dependencies in a graph, including those that references imply."""
MAX_REFERENCES: Final = 10_000
"""Maximum number of references in a graph. Repeats within one field count once."""
MAX_OPTIONS: Final = 64
"""Maximum number of values that a condition can list."""
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,62}")
_MAX_CYCLE_NAMES: Final = 20


class _Invalid(Exception):
    """A step is invalid. The arguments are the field, relative to the step, and the problem."""


def check(
    nodes: Sequence[NewNode], placeholders: Collection[str] | None, prefix: str
) -> Rejection | None:
    """Return an INVALID_FIELD rejection if the graph is invalid.

    Args:
        placeholders: The names of a template's parameters, or None if the graph is not a template.
        prefix: The field path of the root node.
    """
    root = f"{prefix}.graph"
    steps = {node.key: step_of(node) for node in nodes[1:]}
    loops = {name for name, step in steps.items() if step.kind is StepKind.FOR_EACH}
    outline = Outline(steps, loops, {name for name, step in steps.items() if step.cleanup})
    fields: dict[str, str] = {}
    dependencies: dict[str, list[str]] = {}
    edges = reference_count = 0
    first_cleanup = len(nodes) - 1 - step_of(nodes[0]).cleanup_steps
    for index, node in enumerate(nodes[1:]):
        field = (
            f"{root}.steps[{index}]"
            if index < first_cleanup
            else f"{root}.finally_steps[{index - first_cleanup}]"
        )
        try:
            _check_name(node.key, dependencies)
            used = _check_references(node, outline, placeholders, MAX_REFERENCES - reference_count)
            dependencies[node.key], fields[node.key] = (
                _check_dependencies(node, outline, used),
                field,
            )
            _check_options(node)
        except _Invalid as error:
            name = (
                "template.parameters_json"
                if step_of(node).template and error.args[0] == "job.data"
                else error.args[0]
            )
            return invalid_field(f"{field}.{name}", f"in step {node.key[:64]!r}, {error.args[1]}")
        edges, reference_count = edges + len(dependencies[node.key]), reference_count + len(used)
        if edges > MAX_EDGES:
            remedy = "let steps depend on one step that depends on the others"
            return invalid_field(
                f"{root}.steps", f"must have at most {MAX_EDGES} dependencies in total; {remedy}"
            )
    try:
        _check_references(nodes[0], outline, placeholders, MAX_REFERENCES - reference_count)
    except _Invalid as error:
        return invalid_field(f"{root}.{error.args[0]}", error.args[1])
    try:
        graphlib.TopologicalSorter(dependencies).prepare()
    except graphlib.CycleError as error:
        cycle: list[str] = error.args[1][::-1]
        shown = (
            cycle
            if len(cycle) <= _MAX_CYCLE_NAMES
            else [*cycle[: _MAX_CYCLE_NAMES - 2], "…", cycle[-1]]
        )
        problem = f"the dependencies form a cycle ({' -> '.join(shown)}); remove one of them"
        return invalid_field(f"{fields[cycle[0]]}.depends_on", problem)
    return None


def _check_name(name: str, earlier: Collection[str]) -> None:
    if not _NAME.fullmatch(name):
        raise _Invalid(
            "name", "the name must be 1 to 63 letters, digits, underscores or hyphens, without dots"
        )
    if name in earlier:
        raise _Invalid(
            "name", "the name is already used by an earlier step; step names must be unique"
        )


def _check_references(
    node: NewNode, outline: Outline, placeholders: Collection[str] | None, limit: int
) -> list[Reference]:
    used: list[Reference] = []
    step = step_of(node)
    for field, document in documents(node):
        has_item = field == "job.data" and step.kind is StepKind.FOR_EACH
        try:
            for name in substitution.json_names(document):
                if (reference := grammar.parse(name)) is None:
                    _check_placeholder(name, placeholders)
                elif obstacle := outline.obstacle(
                    reference, has_item=has_item, is_cleanup=step.cleanup
                ):
                    raise _Invalid(field, _explain(obstacle, reference, outline))
                elif len(used) == limit:
                    raise _Invalid(
                        field, f"the graph exceeds the limit of {MAX_REFERENCES} references"
                    )
                else:
                    used.append(reference)
        except substitution.InvalidJson as error:
            raise _Invalid(field, f"the value {error}") from None
        except SubstitutionError as error:
            raise _Invalid(field, str(error)) from None
    return used


def _explain(obstacle: Obstacle, reference: Reference, outline: Outline) -> str:
    subject = f"step {reference.step!r}"
    match obstacle:
        case Obstacle.NO_ITEM:
            return "'$(item)' is available only in the data of a step that loops over items"
        case Obstacle.NOT_CLEANUP:
            return f"'$(flow.{reference.part})' is available only in the steps under 'finally'"
        case Obstacle.UNKNOWN_STEP:
            return _unknown_step(reference.step, outline.steps)
        case Obstacle.RUNS_LAST:
            return f"{subject} is under 'finally' and runs last, so only other steps under 'finally' can depend on it"
        case Obstacle.NOT_A_LOOP:
            return f"{subject} has no items, because it is not a loop; use its result"


def _check_placeholder(name: str, placeholders: Collection[str] | None) -> None:
    if placeholders is not None:
        try:
            substitution.check(f"$({name})", placeholders)
        except SubstitutionError as error:
            raise SubstitutionError(f"{error}. A step can also use {grammar.FORMS}") from None
    elif name in grammar.RUN_NAMES or name.startswith("params."):
        raise SubstitutionError(
            f"{f'$({name[:200]})'!r} is available only in a template; store the flow as one"
        )
    else:
        remedy = f"use {grammar.FORMS}, or '$$(' for a literal '$('"
        raise SubstitutionError(f"unknown placeholder {f'$({name[:200]})'!r}; {remedy}")


def _check_dependencies(node: NewNode, outline: Outline, used: list[Reference]) -> list[str]:
    step = step_of(node)
    for name in step.depends_on:
        if obstacle := outline.dependency_obstacle(name, is_cleanup=step.cleanup):
            raise _Invalid("depends_on", _explain(obstacle, Reference(name, ()), outline))
    dependencies = list(
        dict.fromkeys([*step.depends_on, *(reference.step for reference in used if reference.step)])
    )
    if (
        step.run_if is RunIf.FAILED
        and step.cleanup
        and not any(name in outline.cleanups for name in dependencies)
    ):
        remedy = "compare '$(flow.state)' with 'failed' in a condition instead"
        raise _Invalid(
            "run_if",
            f"only other steps under 'finally' are considered, so it would never run; {remedy}",
        )
    if step.run_if is RunIf.FAILED and not dependencies:
        raise _Invalid(
            "run_if", "no dependency can fail, so the step would never run; add the steps to watch"
        )
    return dependencies


def _unknown_step(name: str, names: Collection[str]) -> str:
    similar = difflib.get_close_matches(name[:64], [known[:64] for known in names], 1)
    return f"there is no step named {name[:64]!r}" + (
        f"; did you mean {similar[0]!r}?" if similar else ""
    )


def _check_options(node: NewNode) -> None:
    """Raise _Invalid if a step's job options, condition or loop settings are invalid."""
    step = step_of(node)
    for field, text in references.string_fields(node.job):
        if grammar.is_mentioned(text):
            raise _Invalid(
                f"job.{field}",
                "results and items cannot be used here; pass the value in the job's data",
            )
    if step.when:
        for path, comparison in step.when.comparisons.items():
            _check_comparison(comparison, path)
    if step.kind is StepKind.FOR_EACH:
        is_array = step.for_each.lstrip().startswith(b"[")
        if not is_array and not substitution.is_placeholder(step.for_each):
            raise _Invalid(
                "for_each_json",
                "the value must be an array, or a placeholder that refers to one, such as '$(steps.NAME.result)'",
            )
        for field, value in (("idempotency_key", node.job.key), ("custom_id", node.job.custom_id)):
            if value:
                raise _Invalid(
                    f"job.{field}",
                    "all items would have the same value, which must be unique; remove it",
                )


def _check_comparison(when: Condition, path: str) -> None:
    field = f"{path}.not_in_json" if when.negated else f"{path}.in_json"
    if len(when.options) > MAX_OPTIONS:
        raise _Invalid(
            field, f"the list must have at most {MAX_OPTIONS} values, got {len(when.options)}"
        )
    for option in when.options:
        try:
            msgspec.json.decode(option, type=str | int | float | bool | None)
        except msgspec.DecodeError, RecursionError:
            raise _Invalid(
                field, "each value must be a string, a number, a boolean or null"
            ) from None
    for name, document in () if when.options else when.documents.items():
        if references.as_number(document) is None and not substitution.is_placeholder(document):
            raise _Invalid(
                f"{path}.{name}",
                "the value must be a number, or a placeholder that refers to one, such as '$(steps.NAME.result)'",
            )


def step_of(node: NewNode) -> StepOptions:
    """Return the step of a node that is known to be in a graph."""
    assert node.step is not None
    return node.step


def documents(node: NewNode) -> Iterator[tuple[str, bytes]]:
    """Yield the field path and the value of each of a step's fields that can contain references."""
    step = step_of(node)
    for path, comparison in step.when.comparisons.items() if step.when else ():
        yield from ((f"{path}.{name}", document) for name, document in comparison.documents.items())
    if step.result:
        yield "result_json", step.result
    if step.kind is StepKind.FOR_EACH:
        yield "for_each_json", step.for_each
    if node.job.data and node.job.content_type in references.JSON_TYPES:
        yield "job.data", node.job.data


def with_documents(node: NewNode, changed: dict[str, bytes]) -> NewNode:
    """Return a node in which the fields that `documents` yielded have new values."""
    step = step_of(node)
    when = step.when and _with_documents(step.when, "when", changed)
    return replace(
        node,
        job=replace(node.job, data=changed.get("job.data", node.job.data)),
        step=replace(
            step,
            when=when,
            for_each=changed.get("for_each_json", b""),
            result=changed.get("result_json", b""),
        ),
    )


def _with_documents(when: Condition, path: str, changed: dict[str, bytes]) -> Condition:
    return replace(
        when,
        value=changed.get(f"{path}.value_json", b""),
        above=changed.get(f"{path}.greater_than_json", b""),
        below=changed.get(f"{path}.less_than_json", b""),
        parts=tuple(
            _with_documents(part, f"{path}.{when.list_name}[{index}]", changed)
            for index, part in enumerate(when.parts)
        ),
    )


def compile_step(
    node: NewNode, values: substitution.Values, budget: substitution.Budget | None = None
) -> NewNode:
    """Substitute the placeholders of a valid step, mark its references and add the dependencies
    that they imply.

    Raises:
        SubstitutionError: An object or an array is combined with text.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    compiled, found = dict[str, bytes](), list[Reference]()
    for field, document in documents(node):
        used = {
            name: reference
            for name in substitution.json_names(document)
            if (reference := grammar.parse(name))
        }
        # A graph's result refers to its own steps, which are not its dependencies.
        found += (
            reference
            for reference in used.values()
            if reference.part != "item" and field != "result_json"
        )
        deferred = dict.fromkeys(used, substitution.DEFERRED)
        compiled[field] = substitution.render_json(document, {**values, **deferred}, budget)
    step = step_of(node)
    is_required = {
        reference: reference.part == "result" and not reference.optional for reference in found
    }
    step = replace(
        step,
        uses=tuple(
            dict.fromkeys(reference.source for reference in found if is_required[reference])
        ),
        reads=tuple(
            dict.fromkeys(reference.source for reference in found if not is_required[reference])
        ),
        depends_on=tuple(
            dict.fromkeys(
                [*step.depends_on, *(reference.step for reference in found if reference.step)]
            )
        ),
    )
    return with_documents(replace(node, step=step), compiled)


def to_source(node: NewNode) -> NewNode:
    """Return a compiled node with readable references."""
    if node.step is None:
        return node
    return with_documents(
        node, {field: references.to_source(document) for field, document in documents(node)}
    )


def info(node: NewNode) -> StepInfo:
    """Summarize a compiled step."""
    step, job = step_of(node), node.job
    gate = (
        (job.delay_ms, job.expires_after_ms, job.lifo)
        if step.kind is StepKind.JOB
        else (0, 0, False)
    )
    conditional = step.when is not None
    return StepInfo(
        step.kind, job.queue, step.depends_on, step.run_if, step.optional, conditional, step.parallelism,
        step.timeout_ms, gate, step.cleanup, step.template.name if step.template else "", step.max_failures,
        step.cleanup_limit_ms,
    )  # fmt: skip
