"""Trees in the libSQL store: adding them, and what the ends of children mean for parents; decided in domain/flow.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import adds
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[commands.NewNode]
Key = tuple[str, str, str]


def add(tx: Transaction, group: list[commands.AddFlows]) -> list[Applied]:
    """Add trees, those of a command all or none; their rows are written together."""
    writer = adds.Writer(tx)
    writer.look_up_keys([node.job for command in group for nodes in command.flows for node in nodes])
    applied = [_add_one(tx, writer, command) for command in group]
    writer.flush()
    return applied


def _add_one(tx: Transaction, writer: adds.Writer, command: commands.AddFlows) -> Applied:
    check = Check(tx, writer)
    for index, nodes in enumerate(command.flows):
        refused = flow.check_size(nodes, tx.limits) or check.refuse(nodes, "root")
        if refused is not None:
            return Applied(replace(refused, index=index), [])
    effects: list[Effect] = []
    firsts = [make(tx, writer, nodes, effects) for nodes in command.flows]
    effects += told([node for nodes in command.flows for node in nodes])
    effects.append(protocol.FlowsAdded(len(firsts), sum(map(len, command.flows))))
    return Applied(commands.AddedFlows(firsts, tx.now_ms), effects)


def make(
    tx: Transaction,
    writer: adds.Writer,
    nodes: Nodes,
    effects: list[Effect],
    origin: job.Origin | None = None,
    template: str = "",
) -> int:
    """Collect a tree that was checked; the number of its root."""
    root = commands.JobRef(tx.staged.next_number, tx.now_ms)
    writer.put_flow(root.number, template)
    return writer.add_tree(nodes, flow.positions(nodes, root), effects, origin)


def told(nodes: Nodes, source: str = "api") -> list[Effect]:
    """For the metrics of adds."""
    by_queue = Counter([node.job.queue for node in nodes])
    return [protocol.Added(queue, count, source=source) for queue, count in by_queue.items()]


class Check:
    """Looks for keys that are in use and queues without room, over all the trees of a command."""

    def __init__(self, tx: Transaction, writer: adds.Writer) -> None:
        self._tx = tx
        self._writer = writer
        self._keys: set[Key] = set()
        self._queues: Counter[str] = Counter()

    def refuse(self, nodes: Nodes, tops: str) -> Rejection | None:
        """The refusal of one more tree, or of subtrees."""
        bounded = self._tx.limits.max_queue_jobs
        for index, node in enumerate(nodes):
            new = node.job
            if new.key and (refused := self._refuse_key(new)) is not None:
                return flow.with_node_path(refused, nodes, index, tops)
            if not bounded:
                continue
            if (full := self._writer.find_no_room(new.queue, self._queues[new.queue])) is not None:
                return full
            self._queues[new.queue] += 1
        return None

    def _refuse_key(self, new: commands.NewJob) -> Rejection | None:
        key = (new.queue, new.name, new.key)
        if key in self._keys:
            return rejections.duplicate_key(new)
        self._keys.add(key)
        held = self._writer.find_receipt(new)
        if held is None:
            return None
        # Its holder may be one of this run.
        self._writer.flush()
        holder = self._tx.load(commands.JobRef(held.number, held.job_created_ms))
        return receipt.reused(held, new, holder.flow if holder else None)


def nodes_of(tx: Transaction, ref: commands.JobRef) -> list[job.Job]:
    """Every node of a flow, from the top down."""
    found = tx.db.run("flow_nodes", ref.number)
    return tx.load_many([number for number, created_ms in found if created_ms == ref.created_ms])
