"""Validates and renders templates, outside the engine loop unless they are small."""

from functools import partial
from typing import Final

import msgspec

from anvilmq_broker.domain.commands import Outcome
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import run_markers, template
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.long_calls import AwaitingRender
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.store.protocol import NOT_RENDERED, Applied
from anvilmq_broker.store.transaction import Transaction

MAX_INLINE_BYTES: Final = 16 << 10
"""Size of a template and its parameters up to which rendering is cheaper than waiting for another
transaction.
"""


def check(tx: Transaction, spec: TemplateSpec) -> Rejection | None:
    """Return a rejection if the template is invalid, or NOT_RENDERED if that is not known yet."""
    if tx.offload is None or _is_small(spec):
        return template.check(spec, tx.limits)
    return tx.offload.result(template.content_hash(spec), partial(template.check, spec, tx.limits))


def render(
    tx: Transaction,
    stored: template.Template,
    parameters: str | FlowTarget,
    run: template.RunValues,
    headers: dict[str, str] | None = None,
) -> list[NewNode] | Rejection:
    """Return the nodes of a run, a rejection, or NOT_RENDERED. `parameters` is JSON or a
    scheduler's target.
    """
    compute = partial(_render, stored, parameters, headers, tx.limits)
    if tx.offload is None or _is_small(stored.spec, parameters):
        return compute(run)
    if isinstance(rejection := _parameters_json(parameters, run), Rejection):
        return rejection
    marked = run_markers.mark(run, stored.content_hash, parameters, headers)
    nodes = tx.offload.result(marked.time, partial(compute, marked))
    return nodes if isinstance(nodes, Rejection) else run_markers.fill(nodes, marked, run)


def to_applied(outcome: Outcome) -> Applied:
    """Wrap an outcome that has no effects and may be NOT_RENDERED."""
    return Applied(AwaitingRender() if outcome is NOT_RENDERED else outcome, [])


def _render(
    stored: template.Template,
    parameters: str | FlowTarget,
    headers: dict[str, str] | None,
    limits: Limits,
    run: template.RunValues,
) -> list[NewNode] | Rejection:
    text = _parameters_json(parameters, run)
    return (
        text if isinstance(text, Rejection) else template.render(stored, text, run, limits, headers)
    )


def _parameters_json(parameters: str | FlowTarget, run: template.RunValues) -> str | Rejection:
    return (
        parameters if isinstance(parameters, str) else template.target_parameters(parameters, run)
    )


def _is_small(*inputs: object) -> bool:
    return len(msgspec.msgpack.encode(inputs)) <= MAX_INLINE_BYTES
