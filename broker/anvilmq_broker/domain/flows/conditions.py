"""Finds the conditions in a template that no run can meet (rule 9.1)."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, parameters, substitution
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import Condition
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_common.references import RUN_NAMES, parse

_FLOW_STATES: Final = ('"completed"', '"failed"', '"cancelled"')
_STEP_STATES: Final = (*_FLOW_STATES, '"skipped"', '"removed"')


def impossible(spec: TemplateSpec, *, states_only: bool = False) -> Iterator[Rejection]:
    """Yield a rejection for each comparison in a valid template that can never match.

    With `states_only`, check only operands that have a fixed set of values, such as a step's state.
    """
    for index, node in enumerate(spec.nodes):
        if not node.step or not node.step.when:
            continue
        for path, comparison in node.step.when.comparisons.items():
            for operand_field, document in comparison.documents.items():
                # The operand's type and allowed values, or None if they are not known.
                operand = _source(document, spec.parameters)
                if operand is None or (states_only and not operand.enum_json):
                    continue
                problem = _why_never_matches(comparison, operand)
                if problem is None:
                    continue
                if comparison.negated:
                    at_fault = "not_in_json"
                elif comparison.options:
                    at_fault = "in_json"
                else:
                    at_fault = operand_field
                field = f"{flow.path(spec.nodes, index)}.{path}.{at_fault}"
                message = f"{field}: in step {node.key!r}, {problem}"
                yield Rejection("TEMPLATE_INVALID", message, field)


def _why_never_matches(comparison: Condition, operand: Parameter) -> str | None:
    """Return why a comparison can never match and how to fix it, or None if it can match.

    `operand` describes the type and the allowed values of the value that is compared. It has a
    name only if it is one of the template's parameters.
    """
    if comparison.options:
        # The operand is compared with a list. `excludes` returns "" if the operand can equal a
        # listed value. Otherwise it describes the values that the operand can have.
        actual_values = parameters.excludes(operand, comparison.options)
        remedy = "correct the listed values"
        is_state = not operand.name and bool(operand.enum_json)
        if not is_state:
            remedy += " or the parameter's type"
    else:
        # The operand is compared with numeric bounds. Use 0 to test whether its type is numeric.
        actual_values = parameters.excludes(replace(operand, enum_json=()), ["0"])
        remedy = "use a result, or a parameter of type Integer or Number"
    if not actual_values:
        return None
    return f"the comparison can never match, because the value is always {actual_values}; {remedy}"


def impossible_states(nodes: list[NewNode], prefix: str) -> Iterator[Rejection]:
    """Yield a rejection for each comparison of a state, in a graph that is not a template, that can
    never match.
    """
    for rejection in impossible(TemplateSpec(nodes), states_only=True):
        message, field = (
            text.replace("root", prefix, 1) for text in (rejection.message, rejection.field)
        )
        yield Rejection("INVALID_FIELD", message, field)


def _source(document: bytes, declared: Sequence[Parameter]) -> Parameter | None:
    """Describe the values that a field of a condition can have as a parameter, or return None if
    they are not known.
    """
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
