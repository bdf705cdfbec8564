"""Trees in the libSQL store: adding them, and what the ends of children mean for parents; decided in domain/flow.py."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import adds, prunes
from anvilmq_broker.store.protocol import Applied, Effect

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch

Nodes = Sequence[commands.NewNode]
Key = tuple[str, str, str]


def add(batch: LibsqlBatch, group: list[commands.AddFlows]) -> list[Applied]:
    """Add trees, those of a command all or none; their rows are written together."""
    writer = adds.Writer(batch)
    writer.look_up_keys([node.job for command in group for nodes in command.flows for node in nodes])
    applied = [_add_one(batch, writer, command) for command in group]
    writer.flush()
    return applied


def _add_one(batch: LibsqlBatch, writer: adds.Writer, command: commands.AddFlows) -> Applied:
    check = Check(batch, writer)
    for index, nodes in enumerate(command.flows):
        refused = flow.check_size(nodes, batch.limits) or check.refuse(nodes, "root")
        if refused is not None:
            return Applied(replace(refused, index=index), [])
    effects: list[Effect] = []
    firsts = [make(batch, writer, nodes, effects) for nodes in command.flows]
    effects += told([node for nodes in command.flows for node in nodes])
    effects.append(protocol.FlowsAdded(len(firsts), sum(map(len, command.flows))))
    return Applied(commands.AddedFlows(firsts, batch.now_ms), effects)


def make(
    batch: LibsqlBatch,
    writer: adds.Writer,
    nodes: Nodes,
    effects: list[Effect],
    origin: job.Origin | None = None,
    template: str = "",
) -> int:
    """Collect a tree that was checked; the number of its root."""
    root = commands.JobRef(batch.staged.next_number, batch.now_ms)
    writer.put_flow(root.number, template)
    return writer.add_tree(nodes, flow.positions(nodes, root), effects, origin)


def told(nodes: Nodes, source: str = "api") -> list[Effect]:
    """For the metrics of adds."""
    by_queue = Counter([node.job.queue for node in nodes])
    return [protocol.Added(queue, count, source=source) for queue, count in by_queue.items()]


class Check:
    """Looks for keys that are in use and queues without room, over all the trees of a command."""

    def __init__(self, batch: LibsqlBatch, writer: adds.Writer) -> None:
        self._batch = batch
        self._writer = writer
        self._keys: set[Key] = set()
        self._queues: Counter[str] = Counter()

    def refuse(self, nodes: Nodes, tops: str) -> Rejection | None:
        """The refusal of one more tree, or of subtrees."""
        bounded = self._batch.limits.max_queue_jobs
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
        holder = self._batch.load(commands.JobRef(held.number, held.job_created_ms))
        return receipt.reused(held, new, holder.flow if holder else None)


# ------------------------------------------------------------------------------------------- ends of nodes


def completed(batch: LibsqlBatch, numbers: list[int]) -> list[Effect]:
    """What follows from the completion of nodes, in a set: they keep no child any more, and their parents hear of it."""
    sql = batch.sql
    prunes.unpin_children(batch, numbers)
    place = {number: at for at, number in enumerate(numbers)}
    freed: dict[int, int] = {}
    last: dict[int, int] = {}
    for parent, child in sql.run_each("free_edges", numbers):
        freed[parent] = freed.get(parent, 0) + 1
        last[parent] = max(last.get(parent, 0), place[child])
    effects = _count_down(batch, freed)
    waiting: dict[int, int] = {}
    for parent_job in sorted(batch.load_many(list(freed)), key=lambda it: last[it.number]):
        step = flow.dropped(parent_job, freed[parent_job.number], batch.moment)
        if step.change is not None:
            effects += batch.save(step.change)
        else:
            waiting[parent_job.number] = step.parent.pending
    if waiting:
        sql.run_pairs("set_pending", waiting)
    return effects


def _count_down(batch: LibsqlBatch, freed: dict[int, int]) -> list[Effect]:
    """Take the freed children off the parents whose release follows from their row alone, which leave `freed`: most do."""
    effects: list[Effect] = []
    now = batch.now_ms
    for number, created_ms, queue_id, name, state, attempt in (
        batch.sql.run_pairs("count_down", freed, now) if freed else ()
    ):
        del freed[number]
        if state == State.WAITING:
            queue = batch.get_or_make_queue(batch.queue_name(queue_id))
            batch.log.add(
                events.Kind.CHILDREN_DONE, queue.name, name, state, State.WAITING_CHILDREN, number, created_ms, attempt
            )
            batch.count(queue_id, State.WAITING_CHILDREN, -1)
            batch.count(queue_id, State.WAITING, 1)
            batch.joined_line(queue, now)
            effects.append(protocol.Queued(queue.name, now))
    return effects


def after_end(batch: LibsqlBatch, ended: job.Job) -> list[Effect]:
    """What follows from the end of a node: it waits for no child any more, and its parents hear of it."""
    batch.sql.run("free_all_edges", ended.number)
    if ended.state is State.COMPLETED:
        prunes.unpin_children(batch, [ended.number])
    effects: list[Effect] = []
    for parent, key, policy in batch.sql.run("held_edges_of_child", ended.number):
        step = flow.on_child_finished(batch.load_many([parent])[0], ended, flow.Edge(key, policy), batch.moment)
        effects += carry_out(batch, step, ended.number)
    return effects


def carry_out(batch: LibsqlBatch, step: flow.Step, child: int) -> list[Effect]:
    """Write what the end of a child has come to."""
    parent = step.parent.number
    if step.clears.all:
        batch.sql.run("free_all_edges", parent)
    elif step.clears.this:
        batch.sql.run("free_edge", parent, child)
    if step.change is not None:
        return batch.save(step.change)
    batch.sql.run_pairs("set_pending", {parent: step.parent.pending})
    return []
