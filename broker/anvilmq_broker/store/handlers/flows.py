"""Validates, creates and loads flows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs.job import Job, Origin
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import adds
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[commands.NewNode]
Key = tuple[str, str, str]


def add(tx: Transaction, group: list[commands.AddFlows]) -> list[Applied]:
    """Add flows. Each command is atomic."""
    writer = adds.Writer(tx)
    writer.prefetch_receipts([node.job for command in group for nodes in command.flows for node in nodes])
    applied = [_add_one(tx, writer, command) for command in group]
    writer.flush()
    return applied


def _add_one(tx: Transaction, writer: adds.Writer, command: commands.AddFlows) -> Applied:
    validator = Validator(tx, writer)
    for index, nodes in enumerate(command.flows):
        rejection = flow.check_size(nodes, tx.limits) or validator.check(nodes, "root")
        if rejection is not None:
            return Applied(replace(rejection, index=index), [])
    effects: list[Effect] = []
    firsts = [create(tx, writer, nodes, effects) for nodes in command.flows]
    effects += added_effects([node for nodes in command.flows for node in nodes])
    effects.append(protocol.FlowsAdded(len(firsts), sum(map(len, command.flows))))
    return Applied(commands.AddedFlows(firsts, tx.now_ms), effects)


def create(
    tx: Transaction,
    writer: adds.Writer,
    nodes: Nodes,
    effects: list[Effect],
    origin: Origin | None = None,
    template: str = "",
) -> int:
    """Buffer a validated flow and return the number of its root."""
    root = commands.JobRef(tx.staged.next_number, tx.now_ms)
    writer.put_flow(root.number, template)
    return writer.add_tree(nodes, flow.positions(nodes, root), effects, origin)


def added_effects(nodes: Nodes, source: str = "api") -> list[Effect]:
    """Return the effects that count the new jobs per queue."""
    by_queue = Counter([node.job.queue for node in nodes])
    return [protocol.Added(queue, count, source=source) for queue, count in by_queue.items()]


class Validator:
    """Checks idempotency keys and queue capacity across all the flows of a command."""

    def __init__(self, tx: Transaction, writer: adds.Writer) -> None:
        self._tx = tx
        self._writer = writer
        self._keys: set[Key] = set()
        self._queues: Counter[str] = Counter()

    def check(self, nodes: Nodes, field: str) -> Rejection | None:
        """Return a rejection if the nodes cannot be added. `field` is the request field that contains them."""
        bounded = self._tx.has_size_limit(node.job for node in nodes)
        for index, node in enumerate(nodes):
            new = node.job
            if new.key and (rejection := self._check_key(new)) is not None:
                return flow.with_node_path(rejection, nodes, index, field)
            if not bounded:
                continue
            if (full := self._writer.check_capacity(new.queue, self._queues[new.queue])) is not None:
                return full
            self._queues[new.queue] += 1
        return None

    def _check_key(self, new: commands.NewJob) -> Rejection | None:
        key = (new.queue, new.name, new.key)
        if key in self._keys:
            return rejections.duplicate_key(new)
        self._keys.add(key)
        held = self._writer.find_receipt(new)
        if held is None:
            return None
        # The job that holds the key may still be buffered.
        self._writer.flush()
        holder = self._tx.load(commands.JobRef(held.number, held.job_created_ms))
        return receipt.reused(held, new, holder.flow if holder else None)


def nodes_of(tx: Transaction, ref: commands.JobRef) -> list[Job]:
    """Load every node of a flow, parents first."""
    rows = tx.db.run("flow_nodes", ref.number)
    return tx.load_many([number for number, created_ms in rows if created_ms == ref.created_ms])
