"""Attaches subtrees to an existing job."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import MergedFlow, MergeFlow, NewNode
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.adding import new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.common import receipts, saving
from anvilmq_broker.store.handlers.durable import calls
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import creation
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import template_uses
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[NewNode]


def merge(tx: Transaction, command: MergeFlow) -> Applied:
    """Attach all of the command's subtrees, or none of them."""
    target = _find_target(tx, command)
    if isinstance(target, Rejection):
        return Applied(target, [])
    existing = flow.replay(target, command.nodes, _find_replay(tx, target, command.nodes))
    if isinstance(existing, Rejection):
        return Applied(existing, [])
    root = target.flow or target.ref
    if existing is not None:
        return Applied(MergedFlow(root, target.ref, target.state, existing, existing=True), [])
    nodes = flows.composer(tx, command.allowed).prepare(command.nodes, "children")
    if isinstance(nodes, Rejection):
        return Applied(nodes, [])
    writer, command = JobWriter(tx), replace(command, nodes=nodes)
    rejection = flow.check_target(target, command) or _check_size(tx, target, command.nodes)
    if rejection is None:
        writer.prefetch_receipts([node.job for node in command.nodes])
        rejection = new_nodes.Validator(tx, writer).check(command.nodes, "children")
    if rejection is None and command.call:
        rejection = calls.check(tx, target, command.nodes)
    return Applied(rejection, []) if rejection is not None else _attach(tx, writer, target, command)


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
        rows = tx.db.run_rows("children_by_key", list(wanted))
        level = {
            wanted[parent, key]: JobRef(number, created_ms)
            for parent, key, number, created_ms in rows
        }
        existing |= level
    return [existing.get(index) for index in range(len(nodes))]


def _check_size(tx: Transaction, target: Job, nodes: Nodes) -> Rejection | None:
    node_count, deepest = tx.db.run("flow_size", target.flow.number)[0] if target.flow else (1, 1)
    return flow.check_size(nodes, tx.limits, target.level or 1, node_count, deepest)


def _attach(tx: Transaction, writer: JobWriter, target: Job, command: MergeFlow) -> Applied:
    effects: list[Effect] = []
    nodes = command.nodes
    tops = {node.key: index for index, node in enumerate(nodes) if node.parent < 0}
    root, level = target.flow or target.ref, target.level or 1
    if target.flow is None:
        writer.put_flow(root.number)
    gated = lifecycle.close_gate(target, root, level, 0 if command.call else len(tops))
    if gated.state is target.state:
        saving.save_without_events(tx, [(target, gated)])
    else:
        effects += saving.save(tx, Change(target, gated, events.Kind.AWAITS_CHILDREN))
    first = creation.add(tx, writer, nodes, effects, target.origin, target)
    writer.flush()
    if command.call:
        calls.record(
            tx, target, {key: JobRef(first + index, tx.now_ms) for key, index in tops.items()}
        )
        graphs = {node.parent for node in nodes if node.step and node.step.template}
        for graph in sorted(graphs - {-1}):
            template_uses.begin_without_template(
                tx.db, first + graph, (node for node in nodes if node.parent == graph)
            )
    effects += new_nodes.added_effects(nodes)
    effects.append(protocol.FlowsAdded(merged_nodes=len(nodes)))
    refs: list[JobRef | None] = [JobRef(first + n, tx.now_ms) for n in range(len(nodes))]
    return Applied(MergedFlow(root, target.ref, gated.state, refs), effects)
