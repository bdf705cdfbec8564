"""Finds the conditions in a template that no run can meet (rule 9.1)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, parameters, substitution
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_common.references import RUN_NAMES, parse

_FLOW_STATES: Final = ('"completed"', '"failed"', '"cancelled"')
_STEP_STATES: Final = (*_FLOW_STATES, '"skipped"', '"removed"')


def impossible(spec: TemplateSpec, *, states_only: bool = False) -> Iterator[Rejection]:
    """Yield a rejection for each comparison in a valid template that can never match."""
    for index, node in enumerate(spec.nodes):
        if not node.step or not node.step.when:
            continue
        for path, when in node.step.when.comparisons.items():
            for name, document in when.documents.items():
                source = _source(document, spec.parameters)
                if source is None or (states_only and not source.enum_json):
                    continue
                if when.options:
                    values, remedy = (
                        parameters.excludes(source, when.options),
                        "correct the listed values",
                    )
                    remedy += (
                        " or the parameter's type" if source.name or not source.enum_json else ""
                    )
                else:
                    values = parameters.excludes(replace(source, enum_json=()), ["0"])
                    remedy = "use a result, or a parameter of type Integer or Number"
                if values:
                    at_fault = (
                        "not_in_json" if when.negated else "in_json" if when.options else name
                    )
                    field = f"{flow.path(spec.nodes, index)}.{path}.{at_fault}"
                    problem = (
                        f"the comparison can never match, because the value is always {values}"
                    )
                    yield Rejection(
                        "TEMPLATE_INVALID",
                        f"{field}: in step {node.key!r}, {problem}; {remedy}",
                        field,
                    )


def impossible_states(nodes: list[NewNode], prefix: str) -> Iterator[Rejection]:
    """Yield a rejection for each comparison of a state, in a graph that is not a template, that can never match."""
    for rejection in impossible(TemplateSpec(nodes), states_only=True):
        message, field = (
            text.replace("root", prefix, 1) for text in (rejection.message, rejection.field)
        )
        yield Rejection("INVALID_FIELD", message, field)


def _source(document: bytes, declared: Sequence[Parameter]) -> Parameter | None:
    """Describe the values that a field of a condition can have as a parameter, or return None if they are not known."""
    names = list(substitution.json_names(document))
    if not names or not document.lstrip().startswith(b'"'):
        return None
    if not substitution.is_placeholder(document) or names[0] in RUN_NAMES:
        return Parameter("")
    if reference := parse(names[0]):
        states = _STEP_STATES if reference.step else _FLOW_STATES
        return Parameter("", enum_json=states) if reference.part == "state" else None
    return next(
        (parameter for parameter in declared if names[0] == f"params.{parameter.name}"), None
    )
