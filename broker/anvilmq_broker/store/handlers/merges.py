"""Subtrees put under a job that is there already, in the libSQL store; decided in domain/flow.py."""

from __future__ import annotations

from collections.abc import Sequence

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import adds, flows, receipts, saving
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[commands.NewNode]


def merge(tx: Transaction, command: commands.MergeFlow) -> Applied:
    """Attach subtrees, those of a command all or none."""
    target = _find_target(tx, command)
    if isinstance(target, Rejection):
        return Applied(target, [])
    found = flow.replay(target, command.nodes, _find_replay(tx, target, command.nodes))
    if isinstance(found, Rejection):
        return Applied(found, [])
    root = target.flow or target.ref
    if found is not None:
        return Applied(commands.MergedFlow(root, target.ref, int(target.state), found, existing=True), [])
    writer = adds.Writer(tx)
    refused = flow.check_target(target, command) or _refuse_size(tx, target, command.nodes)
    if refused is None:
        writer.look_up_keys([node.job for node in command.nodes])
        refused = flows.Check(tx, writer).refuse(command.nodes, "children")
    return Applied(refused, []) if refused is not None else _attach(tx, writer, target, command.nodes)


def _find_target(tx: Transaction, command: commands.MergeFlow) -> job.Job | Rejection:
    if command.lease is not None:
        return tx.load(command.lease) or rejections.lease_lost(command.lease, None)
    assert command.key is not None
    named = command.key
    held = receipts.find_receipt(tx, named.queue, named.name, named.key)
    target = tx.load(commands.JobRef(held.number, held.job_created_ms)) if held else None
    return target or rejections.flow_target_not_found(named)


def _find_replay(tx: Transaction, target: job.Job, nodes: Nodes) -> list[commands.JobRef | None]:
    found: list[commands.JobRef | None] = []
    for node in nodes:
        parent = target.ref if node.parent < 0 else found[node.parent]
        rows_ = tx.db.run("child_by_key", parent.number, node.key) if parent else []
        found.append(commands.JobRef(*rows_[0]) if rows_ else None)
    return found


def _refuse_size(tx: Transaction, target: job.Job, nodes: Nodes) -> Rejection | None:
    there, deepest = tx.db.run("flow_size", target.flow.number)[0] if target.flow else (1, 1)
    return flow.check_size(nodes, tx.limits, target.level or 1, there, deepest)


def _attach(tx: Transaction, writer: adds.Writer, target: job.Job, nodes: Nodes) -> Applied:
    effects: list[Effect] = []
    root, level = target.flow or target.ref, target.level or 1
    if target.flow is None:
        writer.put_flow(root.number)
    gated = lifecycle.close_gate(target, root, level, sum(node.parent < 0 for node in nodes))
    if gated.state is target.state:
        saving.save_quietly(tx, target, gated)
    else:
        effects += saving.save(tx, job.Change(target, gated, events.Kind.AWAITS_CHILDREN))
    first = writer.add_tree(nodes, flow.positions(nodes, root, level), effects, target.origin, target.ref)
    writer.flush()
    effects += flows.told(nodes)
    effects.append(protocol.FlowsAdded(merged_nodes=len(nodes)))
    refs: list[commands.JobRef | None] = [commands.JobRef(first + n, tx.now_ms) for n in range(len(nodes))]
    return Applied(commands.MergedFlow(root, target.ref, int(gated.state), refs), effects)
