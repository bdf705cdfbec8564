"""Validates and compiles graphs (rule 9.1).

A graph is a flow whose nodes all have a `step`. The first node is its root, and the others are the root's children.
"""

from __future__ import annotations

import difflib
import graphlib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import references, substitution
from anvilmq_broker.domain.flows.substitution import SubstitutionError
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunIf, Step, StepInfo, StepKind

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


def check(nodes: Sequence[NewNode], placeholders: Collection[str] | None, prefix: str) -> Rejection | None:
    """Return an INVALID_FIELD rejection if the graph is invalid.

    Args:
        placeholders: The names of a template's parameters, or None if the graph is not a template.
        prefix: The field path of the root node.
    """
    steps, field = nodes[1:], f"{prefix}.graph.steps"
    names = {node.key for node in steps}
    dependencies: dict[str, list[str]] = {}
    edges = reference_count = 0
    for index, node in enumerate(steps):
        try:
            _check_name(node.key, dependencies)
            used = _check_references(node, names, placeholders, MAX_REFERENCES - reference_count)
            dependencies[node.key] = _check_dependencies(node, names, used)
            _check_options(node)
        except _Invalid as error:
            return _rejection(f"{field}[{index}].{error.args[0]}", f"in step {node.key[:64]!r}, {error.args[1]}")
        edges, reference_count = edges + len(dependencies[node.key]), reference_count + len(used)
        if edges > MAX_EDGES:
            remedy = "let steps depend on one step that depends on the others"
            return _rejection(field, f"must have at most {MAX_EDGES} dependencies in total; {remedy}")
    try:
        graphlib.TopologicalSorter(dependencies).prepare()
    except graphlib.CycleError as error:
        cycle: list[str] = error.args[1][::-1]
        shown = cycle if len(cycle) <= _MAX_CYCLE_NAMES else [*cycle[: _MAX_CYCLE_NAMES - 2], "…", cycle[-1]]
        problem = f"the dependencies form a cycle ({' -> '.join(shown)}); remove one of them"
        return _rejection(f"{field}[{list(dependencies).index(cycle[0])}].depends_on", problem)
    return None


def _rejection(field: str, problem: str) -> Rejection:
    return Rejection("INVALID_FIELD", f"{field}: {problem}", field)


def _check_name(name: str, earlier: Collection[str]) -> None:
    if not _NAME.fullmatch(name):
        raise _Invalid("name", "the name must be 1 to 63 letters, digits, underscores or hyphens, without dots")
    if name in earlier:
        raise _Invalid("name", "the name is already used by an earlier step; step names must be unique")


def _check_references(
    node: NewNode, names: Collection[str], placeholders: Collection[str] | None, limit: int
) -> list[references.Reference]:
    used: list[references.Reference] = []
    for field, document in documents(node):
        try:
            for name in substitution.json_names(document):
                if (reference := references.parse(name)) is None:
                    _check_placeholder(name, placeholders)
                elif reference.step and reference.step not in names:
                    raise _Invalid(field, _unknown_step(reference.step, names))
                elif not reference.step and (field != "job.data" or step_of(node).kind is not StepKind.FOR_EACH):
                    raise _Invalid(field, "'$(item)' is available only in the data of a step that loops over items")
                elif len(used) == limit:
                    raise _Invalid(field, f"the graph exceeds the limit of {MAX_REFERENCES} references")
                else:
                    used.append(reference)
        except SubstitutionError as error:
            problem = str(error)
            raise _Invalid(field, f"the value {problem}" if problem.startswith("is ") else problem) from None
    return used


def _check_placeholder(name: str, placeholders: Collection[str] | None) -> None:
    if placeholders is not None:
        try:
            substitution.check(f"$({name})", placeholders)
        except SubstitutionError as error:
            raise SubstitutionError(f"{error}. A step can also use {references.FORMS}") from None
    elif name in substitution.RUN_NAMES or name.startswith("params."):
        raise SubstitutionError(f"{f'$({name[:200]})'!r} is available only in a template; store the flow as one")
    else:
        remedy = f"use {references.FORMS}, or '$$(' for a literal '$('"
        raise SubstitutionError(f"unknown placeholder {f'$({name[:200]})'!r}; {remedy}")


def _check_dependencies(node: NewNode, names: Collection[str], used: list[references.Reference]) -> list[str]:
    step = step_of(node)
    for name in step.depends_on:
        if name not in names:
            raise _Invalid("depends_on", _unknown_step(name, names))
    dependencies = list(dict.fromkeys([*step.depends_on, *(reference.step for reference in used if reference.step)]))
    if step.run_if is RunIf.FAILED and not dependencies:
        raise _Invalid("run_if", "no dependency can fail, so the step would never run; add the steps to watch")
    return dependencies


def _unknown_step(name: str, names: Collection[str]) -> str:
    similar = difflib.get_close_matches(name[:64], [known[:64] for known in names], 1)
    return f"there is no step named {name[:64]!r}" + (f"; did you mean {similar[0]!r}?" if similar else "")


def _check_options(node: NewNode) -> None:
    step = step_of(node)
    for field, text in references.string_fields(node.job):
        if references.is_mentioned(text):
            raise _Invalid(f"job.{field}", "results and items cannot be used here; pass the value in the job's data")
    if step.when is not None:
        field = "when.not_in_json" if step.when.negated else "when.in_json"
        if len(step.when.options) > MAX_OPTIONS:
            raise _Invalid(field, f"the list must have at most {MAX_OPTIONS} values, got {len(step.when.options)}")
        for option in step.when.options:
            try:
                msgspec.json.decode(option, type=str | int | float | bool | None)
            except (msgspec.DecodeError, RecursionError):
                raise _Invalid(field, "each value must be a string, a number, a boolean or null") from None
    if step.kind is StepKind.FOR_EACH:
        if not step.for_each.lstrip().startswith(b"[") and not substitution.is_placeholder(step.for_each):
            raise _Invalid("for_each_json", "the value must be an array, or a placeholder that refers to one")
        for field, value in (("idempotency_key", node.job.key), ("custom_id", node.job.custom_id)):
            if value:
                raise _Invalid(f"job.{field}", "all items would have the same value, which must be unique; remove it")


def step_of(node: NewNode) -> Step:
    """Return the step of a node that is known to be in a graph."""
    assert node.step is not None
    return node.step


def documents(node: NewNode) -> Iterator[tuple[str, bytes]]:
    """Yield the field path and the value of each of a step's fields that can contain references."""
    step = step_of(node)
    if step.when is not None:
        yield "when.value_json", step.when.value
    if step.kind is StepKind.FOR_EACH:
        yield "for_each_json", step.for_each
    if node.job.data and node.job.content_type in references.JSON_TYPES:
        yield "job.data", node.job.data


def with_documents(node: NewNode, changed: dict[str, bytes]) -> NewNode:
    """Return a node in which the fields that `documents` yielded have new values."""
    step = step_of(node)
    when = step.when and replace(step.when, value=changed["when.value_json"])
    return replace(
        node,
        job=replace(node.job, data=changed.get("job.data", node.job.data)),
        step=replace(step, when=when, for_each=changed.get("for_each_json", b"")),
    )


def compile_step(node: NewNode, values: substitution.Values, budget: substitution.Budget | None = None) -> NewNode:
    """Substitute the placeholders of a valid step, mark its references and add the dependencies that they imply.

    Raises:
        SubstitutionError: An object or an array is combined with text.
        BudgetExceeded: The inserted values exceed `budget`.
    """
    compiled, uses = dict[str, bytes](), dict[str, None]()
    for field, document in documents(node):
        used = {name: reference for name in substitution.json_names(document) if (reference := references.parse(name))}
        uses |= {reference.step: None for reference in used.values() if reference.step}
        deferred = dict.fromkeys(used, substitution.DEFERRED)
        compiled[field] = substitution.render_json(document, {**values, **deferred}, budget)
    step = step_of(node)
    step = replace(step, uses=tuple(uses), depends_on=tuple(dict.fromkeys([*step.depends_on, *uses])))
    return with_documents(replace(node, step=step), compiled)


def to_source(node: NewNode) -> NewNode:
    """Return a compiled node with readable references."""
    if node.step is None:
        return node
    return with_documents(node, {field: references.to_source(document) for field, document in documents(node)})


def info(node: NewNode) -> StepInfo:
    """Summarize a compiled step."""
    step, job = step_of(node), node.job
    gate = (job.delay_ms, job.expires_after_ms, job.lifo) if step.kind is StepKind.JOB else (0, 0, False)
    conditional = step.when is not None
    return StepInfo(
        step.kind, job.queue, step.depends_on, step.run_if, step.optional, conditional, step.parallelism,
        step.timeout_ms, gate,
    )  # fmt: skip
