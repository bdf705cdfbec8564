"""Attaches subtrees to an existing job."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import MergedFlow, MergeFlow, NewNode
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.adding import new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.changes import receipts, saving
from anvilmq_broker.store.handlers.durable import calls
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import creation
from anvilmq_broker.store.handlers.trees import flow_sizes
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import template_uses
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[NewNode]

_CALLS_REMEDY: Final = (
    ". Every call counts, even after it has finished. Call one job for each batch of items, "
    "or add independent jobs in a step"
)


def merge(tx: Transaction, command: MergeFlow) -> Applied:
    """Attach all of the command's subtrees to the target job, or none of them.

    If an earlier request has already attached them, return the existing jobs.
    """
    target = _find_target(tx, command)
    if isinstance(target, Rejection):
        return Applied(target, [])
    # `replay` returns None for a new request, and a rejection if only some of the subtrees exist.
    existing = flow.replay(target, command.nodes, _find_replay(tx, target, command.nodes))
    if isinstance(existing, Rejection):
        return Applied(existing, [])
    root = target.flow or target.ref  # A target that is not in a flow becomes the root of one.
    if existing is not None:
        return Applied(MergedFlow(root, target.ref, target.state, existing, existing=True), [])
    # Check the templates that the nodes run, and fill in missing queues.
    nodes = flows.composer(tx, command.allowed).prepare(command.nodes, "children")
    if isinstance(nodes, Rejection):
        return Applied(nodes, [])
    writer = JobWriter(tx)
    prepared = replace(command, nodes=nodes)
    if (rejection := _check_merge(tx, writer, target, prepared)) is not None:
        return Applied(rejection, [])
    return _attach(tx, writer, target, prepared)


def _check_merge(
    tx: Transaction, writer: JobWriter, target: Job, command: MergeFlow
) -> Rejection | None:
    """Return the first reason why the command's nodes cannot be attached to the target, or None."""
    rejection = flow.check_target(target, command) or _check_size(tx, target, command)
    if rejection is not None:
        return rejection
    writer.prefetch_receipts([node.job for node in command.nodes])
    rejection = new_nodes.Validator(tx, writer).check(command.nodes, "children")
    if rejection is not None:
        return rejection
    if command.call:  # The target's durable handler calls the new jobs, and awaits them itself.
        return calls.check(tx, target, command.nodes)
    return None


def _find_target(tx: Transaction, command: MergeFlow) -> Job | Rejection:
    if command.lease is not None:
        job = tx.load(command.lease)
        # A repeated merge succeeds even after its lease has expired. The caller must therefore
        # present the job's current or last lease token, or be authorized for its queue.
        if job and (
            command.lease.token in (job.token, job.last_token)
            or queue_scope.allowed(job.queue, command.allowed)
        ):
            return job
        return rejections.lease_lost(command.lease, None)
    if command.job is not None:
        return tx.load(command.job) or rejections.job_not_found(command.job)
    assert command.key is not None
    flow_key = command.key
    held = receipts.find_receipt(tx, flow_key.queue, flow_key.name, flow_key.key)
    target = tx.load(JobRef(held.number, held.job_created_ms)) if held else None
    return target or rejections.flow_target_not_found(flow_key)


def _find_replay(tx: Transaction, target: Job, nodes: Nodes) -> list[JobRef | None]:
    """Find the stored job for each node, with one statement per level."""
    existing = {-1: target.ref}
    level = dict(existing)
    while wanted := {
        (level[node.parent].number, node.key): index
        for index, node in enumerate(nodes)
        if node.parent in level
    }:
        rows = sql.children_by_key(tx.db, list(wanted))
        level = {
            wanted[parent, key]: JobRef(number, created_ms)
            for parent, key, number, created_ms in rows
        }
        existing |= level
    return [existing.get(index) for index in range(len(nodes))]


def _check_size(tx: Transaction, target: Job, command: MergeFlow) -> Rejection | None:
    nodes = command.nodes
    node_count, deepest = sql.flow_size(tx.db, target.flow.number)[0] if target.flow else (1, 1)
    if target.flow and node_count + len(nodes) > tx.limits.max_flow_nodes:
        node_count -= flow_sizes.count_exempt(tx, target.flow.number)
    rejection = flow.check_size(nodes, tx.limits, target.level or 1, node_count, deepest)
    if command.call and rejection is not None and rejection.reason == "FLOW_TOO_LARGE":
        return replace(rejection, message=rejection.message + _CALLS_REMEDY)
    return rejection


def _attach(tx: Transaction, writer: JobWriter, target: Job, command: MergeFlow) -> Applied:
    """Add the command's validated nodes below the target, and make the target wait for them.

    If `command.call` is set, the target's durable handler awaits the new children itself. They are
    then recorded as its calls, and do not count as pending children.
    """
    effects: list[Effect] = []
    nodes = command.nodes
    # `node.parent` is an index into `nodes`, or -1 for a direct child of the target.
    child_indexes = {node.key: index for index, node in enumerate(nodes) if node.parent < 0}
    # A target that is not in a flow becomes the root of a new one, at level 1.
    root = target.flow or target.ref
    level = target.level or 1
    if target.flow is None:
        writer.put_flow(root.number)
    awaited_count = 0 if command.call else len(child_indexes)
    waiting_target = lifecycle.close_gate(target, root, level, awaited_count)
    if waiting_target.state is not target.state:
        effects += saving.save(tx, Change(target, waiting_target, events.Kind.AWAITS_CHILDREN))
    elif waiting_target != target:
        saving.save_without_events(tx, [(target, waiting_target)])
    # The new jobs get consecutive numbers, in the order of `nodes`.
    first_number = creation.add(
        tx, writer, nodes, effects, target.origin, target, as_calls=command.call
    )
    writer.flush()
    if command.call:
        called = {
            key: JobRef(first_number + index, tx.now_ms) for key, index in child_indexes.items()
        }
        calls.record(tx, target, called, cancel_with_caller=command.cancel_with_caller)
        _record_template_uses(tx, nodes, first_number)
    effects += new_nodes.added_effects(nodes)
    effects.append(protocol.FlowsAdded(merged_nodes=len(nodes)))
    refs: list[JobRef | None] = [JobRef(first_number + n, tx.now_ms) for n in range(len(nodes))]
    return Applied(MergedFlow(root, target.ref, waiting_target.state, refs), effects)


def _record_template_uses(tx: Transaction, nodes: Nodes, first_number: int) -> None:
    """For each graph among the new nodes, record the templates that its steps run.

    The nodes have consecutive job numbers, starting at `first_number`.
    """
    # `node.parent` is an index into `nodes`, or -1 if the parent is the existing job.
    parent_indexes = {node.parent for node in nodes if node.step and node.step.template}
    parent_indexes.discard(-1)
    for graph_index in sorted(parent_indexes):
        steps = (node for node in nodes if node.parent == graph_index)
        template_uses.begin_without_template(tx.db, first_number + graph_index, steps)
