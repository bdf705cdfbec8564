"""Finds the conditions in a template that no run can meet (rule 9.1)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import parameters, references, substitution
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.graphs import Condition
from anvilmq_broker.domain.messages.templates import TemplateSpec


def impossible(spec: TemplateSpec) -> Iterator[Rejection]:
    """Yield a rejection for each comparison in a valid template that can never match."""
    for index, node in enumerate(spec.nodes[1:]):
        when = node.step and node.step.when
        if (
            when
            and (source := _source(when, spec.parameters))
            and (values := parameters.excludes(source, when.options))
        ):
            field = f"root.graph.steps[{index}].when.{'not_in_json' if when.negated else 'in_json'}"
            problem = f"in step {node.key!r}, the comparison can never match, because the value is always {values}"
            remedy = "correct the listed values or the parameter's type"
            yield Rejection("TEMPLATE_INVALID", f"{field}: {problem}; {remedy}", field)


def _source(when: Condition, declared: Sequence[Parameter]) -> Parameter | None:
    """Describe the values that a condition can have as a parameter, or return None if they are not known."""
    names = list(substitution.json_names(when.value))
    if not names or not when.value.lstrip().startswith(b'"'):
        return None
    if not substitution.is_placeholder(when.value) or names[0] in substitution.RUN_NAMES:
        return Parameter("")
    if references.parse(names[0]):
        return None
    return next(parameter for parameter in declared if names[0] == f"params.{parameter.name}")
