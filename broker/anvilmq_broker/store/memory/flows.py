"""Flows in the memory store: adding and merging trees, what ends and removals mean for parents, the queries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events, filters, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import creation, job, lifecycle, view
from anvilmq_broker.domain.queues import queue_scope, receipt
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.memory.tables import Entry
from anvilmq_broker.store.protocol import Effect, TakeSlot

if TYPE_CHECKING:
    from anvilmq_broker.store.memory.batch import MemoryBatch
    from anvilmq_broker.store.memory.store import MemoryStore

Outcome = tuple[commands.Outcome, list[Effect]]
Nodes = Sequence[commands.NewNode]


def apply(batch: MemoryBatch, command: commands.FlowCommand | commands.JobCommand, take_slot: TakeSlot) -> Outcome:
    """Carry out one command."""
    match command:
        case commands.AddFlows():
            return _add(batch, command, take_slot)
        case commands.MergeFlow():
            return _merge(batch, command, take_slot)
        case commands.CancelFlow():
            return _cancel_flow(batch, command)
        case commands.RetryFlow():
            return _retry_flow(batch, command)
        case commands.RetryJob():
            return _retry_job(batch, command)
        case commands.DeleteJob():
            return _delete(batch, command)


# ------------------------------------------------------------------------------------------------ adding


def _add(batch: MemoryBatch, command: commands.AddFlows, take_slot: TakeSlot) -> Outcome:
    earlier: list[commands.NewJob] = []
    for index, nodes in enumerate(command.flows):
        refused = refuse(batch, nodes, earlier)
        if refused is not None:
            return replace(refused, index=index), []
        earlier += [node.job for node in nodes]
    effects: list[Effect] = []
    firsts = [make(batch, nodes, take_slot, effects) for nodes in command.flows]
    effects += told(earlier)
    effects.append(protocol.FlowsAdded(len(command.flows), len(earlier)))
    return commands.AddedFlows(firsts, batch.now_ms), effects


def refuse(batch: MemoryBatch, nodes: Nodes, earlier: Sequence[commands.NewJob] = ()) -> Rejection | None:
    """Why the tree cannot be made [5.6]. earlier: jobs that are about to be made before it."""
    return flow.check_size(nodes, batch.store.limits) or _refuse_jobs(batch, nodes, earlier, "root")


def make(
    batch: MemoryBatch,
    nodes: Nodes,
    take_slot: TakeSlot,
    effects: list[Effect],
    origin: job.Origin | None = None,
    template: str = "",
) -> int:
    """Make the tree; the number of its root."""
    first = batch.store.numbers["job"]
    places = flow.positions(nodes, commands.JobRef(first, batch.now_ms))
    batch.store.flows.put(first, template)
    _make_nodes(batch, nodes, places, first, take_slot, effects, origin)
    return first


def _make_nodes(
    batch: MemoryBatch,
    nodes: Nodes,
    places: list[job.FlowPosition],
    first: int,
    take_slot: TakeSlot,
    effects: list[Effect],
    origin: job.Origin | None = None,
) -> None:
    if not creation.start_in_order([node.job for node in nodes]):
        take_slot = protocol.no_slot
    for index, (node, place) in enumerate(zip(nodes, places, strict=True)):
        if node.parent >= 0:
            batch.store.edges.put((first + node.parent, first + index), flow.Edge(node.key, node.on_failure))
        batch.make(node.job, first + index, take_slot, effects, origin, place)


def _refuse_jobs(batch: MemoryBatch, nodes: Nodes, earlier: Sequence[commands.NewJob], tops: str) -> Rejection | None:
    """A key that is in use, here or in the store, or a queue without room."""
    made = list(earlier)
    for index, node in enumerate(nodes):
        new = node.job
        refused = _refuse_key(batch, new, made) if new.key else None
        if refused is not None:
            return flow.with_node_path(refused, nodes, index, tops)
        full = batch.find_no_room(new.queue, sum(it.queue == new.queue for it in made))
        if full is not None:
            return full
        made.append(new)
    return None


def _refuse_key(batch: MemoryBatch, new: commands.NewJob, made: list[commands.NewJob]) -> Rejection | None:
    if any((it.queue, it.name, it.key) == (new.queue, new.name, new.key) for it in made):
        return rejections.duplicate_key(new)
    held = batch.store.receipts.get((new.queue, new.name, new.key))
    if held is None or not held.live(batch.now_ms):
        return None
    holder = batch.store.jobs.find(commands.JobRef(held.number, held.job_created_ms))
    return receipt.reused(held, new, holder.job.flow if holder else None)


def told(made: Sequence[commands.NewJob], source: str = "api") -> list[Effect]:
    """For the metrics of adds."""
    return [
        protocol.Added(queue, count, source=source) for queue, count in Counter([new.queue for new in made]).items()
    ]


# ------------------------------------------------------------------------------------------------ merging


def _merge(batch: MemoryBatch, command: commands.MergeFlow, take_slot: TakeSlot) -> Outcome:
    target = _find_target(batch, command)
    if isinstance(target, Rejection):
        return target, []
    replay = _find_replay(batch, target, command.nodes)
    if isinstance(replay, Rejection):
        return replay, []
    if replay is not None:
        return commands.MergedFlow(target.flow or target.ref, target.ref, int(target.state), replay, existing=True), []
    refused = flow.check_target(target, command) or _refuse_merge(batch, target, command.nodes)
    if refused is not None:
        return refused, []
    return _attach(batch, target, command.nodes, take_slot)


def _find_target(batch: MemoryBatch, command: commands.MergeFlow) -> job.Job | Rejection:
    if command.lease is not None:
        entry = batch.store.jobs.find(command.lease)
        return entry.job if entry else rejections.lease_lost(command.lease, None)
    assert command.key is not None
    named = command.key
    held = batch.store.receipts.get((named.queue, named.name, named.key))
    ref = commands.JobRef(held.number, held.job_created_ms) if held and held.live(batch.now_ms) else None
    entry = batch.store.jobs.find(ref) if ref else None
    return entry.job if entry else rejections.flow_target_not_found(named)


def _find_replay(batch: MemoryBatch, target: job.Job, nodes: Nodes) -> list[commands.JobRef | None] | Rejection | None:
    """What a merge that was made before has made; None: it was not."""
    edges, jobs = batch.store.edges, batch.store.jobs
    found: list[int | None] = []
    for node in nodes:
        parent = target.number if node.parent < 0 else found[node.parent]
        of_parent = edges.children(parent) if parent is not None else []
        found.append(next((child for child in of_parent if edges[parent, child].key == node.key), None))  # type: ignore[index]  # none of None
    refs = [jobs[number].job.ref if number is not None else None for number in found]
    return flow.replay(target, nodes, refs)


def _refuse_merge(batch: MemoryBatch, target: job.Job, nodes: Nodes) -> Rejection | None:
    there = [entry.job.level for entry in batch.store.jobs.of_flow(target.flow)] if target.flow else [1]
    refused = flow.check_size(nodes, batch.store.limits, target.level or 1, len(there), max(there))
    return refused or _refuse_jobs(batch, nodes, (), "children")


def _attach(batch: MemoryBatch, target: job.Job, nodes: Nodes, take_slot: TakeSlot) -> Outcome:
    store, first, effects = batch.store, batch.store.numbers["job"], list[Effect]()
    root, level = target.flow or target.ref, target.level or 1
    if target.flow is None:
        store.flows.put(target.number, "")
    tops = [index for index, node in enumerate(nodes) if node.parent < 0]
    gated = lifecycle.close_gate(target, root, level, len(tops))
    if gated.state is target.state:
        _put(batch, gated)
    else:
        effects += batch.save(job.Change(target, gated, events.Kind.AWAITS_CHILDREN))
    for index in tops:
        store.edges.put((target.number, first + index), flow.Edge(nodes[index].key, nodes[index].on_failure))
    _make_nodes(batch, nodes, flow.positions(nodes, root, level), first, take_slot, effects, target.origin)
    effects += told([node.job for node in nodes])
    effects.append(protocol.FlowsAdded(merged_nodes=len(nodes)))
    refs: list[commands.JobRef | None] = [commands.JobRef(first + n, batch.now_ms) for n in range(len(nodes))]
    return commands.MergedFlow(root, target.ref, int(gated.state), refs), effects


# ---------------------------------------------------------------------------------------- ends and removals


def after_end(batch: MemoryBatch, ended: job.Job) -> list[Effect]:
    """What follows from the end of a node: it waits for no child any more, and its parents hear of it."""
    edges = batch.store.edges
    _let_go(batch, ended.number)
    effects: list[Effect] = []
    for parent in edges.parents(ended.number):
        edge = edges[parent, ended.number]
        if edge.held:
            step = flow.on_child_finished(batch.store.jobs[parent].job, ended, edge, batch.moment)
            effects += _carry_out(batch, step, ended.number)
    return effects


def is_needed(store: MemoryStore, number: int) -> bool:
    """Whether a parent may still ask for the job's value, also when it is tried again after it has failed [1.12]."""
    return any(store.jobs[parent].job.state is not State.COMPLETED for parent in store.edges.parents(number))


def _carry_out(batch: MemoryBatch, step: flow.Step, child: int) -> list[Effect]:
    edges, parent = batch.store.edges, step.parent.number
    if step.clears.all:
        _let_go(batch, parent)
    elif step.clears.this:
        edges.put((parent, child), replace(edges[parent, child], held=False))
    if step.change is not None:
        return batch.save(step.change)
    _put(batch, step.parent)
    return []


def _let_go(batch: MemoryBatch, parent: int) -> None:
    edges = batch.store.edges
    for child in edges.children(parent):
        if (edge := edges[parent, child]).held:
            edges.put((parent, child), replace(edge, held=False))


def _put(batch: MemoryBatch, it: job.Job) -> None:
    batch.store.jobs.put(it.number, replace(batch.store.jobs[it.number], job=it))


def _delete(batch: MemoryBatch, command: commands.DeleteJob) -> Outcome:
    store, entry = batch.store, batch.store.jobs.find(command.ref)
    if entry is None:
        missing = commands.DeletedJobs(0)
        return missing if command.allow_missing else rejections.job_not_found(command.ref), []
    gone = [store.jobs[number].job for number in (entry.job.number, *store.edges.below(entry.job.number))]
    if (refused := queue_scope.check(gone, command.allowed)) is not None:
        return refused, []
    active = next((it for it in gone if it.token is not None), None)
    if active is not None and not command.force:
        return rejections.job_active(active), []
    effects: list[Effect] = []
    for parent in store.edges.parents(entry.job.number):
        edge = store.edges[parent, entry.job.number]
        store.edges.put((parent, entry.job.number), None)
        if edge.held:
            effects += _carry_out(batch, flow.on_child_removed(store.jobs[parent].job, batch.moment), entry.job.number)
    for it in gone:
        effects += _remove(batch, it)
    return commands.DeletedJobs(len(gone)), effects


def _remove(batch: MemoryBatch, it: job.Job) -> list[Effect]:
    effects: list[Effect] = [protocol.Removed(it.number, it.created_ms)]
    if it.token is not None:
        cause = InterruptCause.REMOVED
        effects.append(protocol.Interrupted(it.number, it.created_ms, it.token, cause))
        effects.append(protocol.Freed(it.queue, it.number, it.token, 0, it.started_at_ms))
    job.log_removal(it, batch.log)
    if not it.terminal:
        batch.end_receipt(it)
    batch.remove(it.number)
    return effects


# --------------------------------------------------------------------------------------- cancelling, retrying


def _cancel_flow(batch: MemoryBatch, command: commands.CancelFlow) -> Outcome:
    nodes = batch.store.jobs.of_flow(command.flow)
    if not nodes:
        return rejections.flow_not_found(command.flow), []
    if (refused := queue_scope.check((it.job for it in nodes), command.allowed)) is not None:
        return refused, []
    cancelled, signalled, effects = cancel_all(batch, [it.job.number for it in nodes], command.reason)
    return commands.CancelledFlow(cancelled, signalled), effects


def cancel_all(
    batch: MemoryBatch, numbers: Sequence[int], reason: str = "", caused_by: commands.JobRef | None = None
) -> tuple[int, int, list[Effect]]:
    """Cancel the jobs, from the top down: those of a parent that has ended, or will, mean nothing for it any more."""
    cancelled, signalled, effects = 0, 0, list[Effect]()
    for number in numbers:
        change = lifecycle.cancel(batch.store.jobs[number].job, reason, batch.now_ms, caused_by)
        if change is not None:
            effects += batch.save_cancel(change)
            signalled += change.job.token is not None
            cancelled += change.job.token is None
    return cancelled, signalled, effects


def _retry_job(batch: MemoryBatch, command: commands.RetryJob) -> Outcome:
    entry = batch.store.jobs.find(command.ref)
    if entry is None:
        return rejections.job_not_found(command.ref), []
    if not entry.job.terminal:
        return rejections.job_state(entry.job, "jobs that have ended"), []
    if (refused := _refuse_retry(batch, [entry])) is not None:
        return refused, []
    effects = _retry(batch, entry.job.number, command.reset_attempts)
    return commands.RetriedJob(int(batch.store.jobs[entry.job.number].job.state)), effects


def _retry_flow(batch: MemoryBatch, command: commands.RetryFlow) -> Outcome:
    nodes = batch.store.jobs.of_flow(command.flow)
    if not nodes:
        return rejections.flow_not_found(command.flow), []
    failed = [it for it in reversed(nodes) if it.job.state in (State.FAILED, State.CANCELLED)]
    refused = queue_scope.check((it.job for it in nodes), command.allowed) or _refuse_retry(batch, failed)
    if refused is not None:
        return refused, []
    effects: list[Effect] = []
    for entry in failed:
        effects += _retry(batch, entry.job.number, command.reset_attempts)
    return commands.RetriedFlow(len(failed)), effects


def _refuse_retry(batch: MemoryBatch, entries: Sequence[Entry]) -> Rejection | None:
    """A singleton key that another job has, or that two of them want."""
    taken: dict[tuple[str, str, str], commands.JobRef] = {}
    for it in (entry.job for entry in entries if entry.job.key and entry.job.singleton):
        place = (it.queue, it.name, it.key)
        held = batch.store.receipts.get(place)
        if held is not None and held.live(batch.now_ms) and held.number != it.number:
            return rejections.key_held(it, commands.JobRef(held.number, held.job_created_ms))
        if place in taken:
            return rejections.key_held(it, taken[place])
        taken[place] = it.ref
    return None


def _retry(batch: MemoryBatch, number: int, reset_attempts: bool) -> list[Effect]:
    store, it, pending = batch.store, batch.store.jobs[number].job, 0
    for child in store.edges.children(number):
        edge = store.edges[number, child]
        held = flow.waits_for(store.jobs[child].job.state, edge.policy)
        pending += held
        store.edges.put((number, child), replace(edge, held=held))
    change = lifecycle.retry(it, pending, batch.moment, reset_attempts=reset_attempts)
    effects = batch.save(change)
    entry = store.jobs[number]
    store.jobs.put(number, replace(entry, body=replace(entry.body, result=b"", result_content_type="")))
    _hold_key(batch, it)
    for parent in store.edges.parents(number):
        above, edge = store.jobs[parent].job, store.edges[parent, number]
        if above.state is State.WAITING_CHILDREN and not edge.held:
            store.edges.put((parent, number), replace(edge, held=True))
            _put(batch, replace(above, pending=above.pending + 1))
    return effects


def _hold_key(batch: MemoryBatch, it: job.Job) -> None:
    """A singleton's key is taken again; that of RETAIN, if it is still this job's, does not expire meanwhile."""
    place = (it.queue, it.name, it.key)
    held = batch.store.receipts.get(place)
    if held is not None and held.number == it.number:
        batch.store.receipts.put(place, replace(held, expires_at_ms=0))
    elif it.key and it.singleton:
        batch.store.receipts.put(place, receipt.reacquire(it, batch.now_ms))


# ----------------------------------------------------------------------------------------------- queries


def node_of(store: MemoryStore, it: job.Job) -> commands.Node | None:
    """The job's place in its flow."""
    if it.flow is None:
        return None
    parents, children = store.edges.parents(it.number), store.edges.children(it.number)
    edge = store.edges[parents[0], it.number] if parents else None
    return commands.Node(
        it.flow,
        edge.key if edge else "",
        [store.jobs[parent].job.ref for parent in parents],
        edge.policy if edge else 0,
        len(children),
        sum(store.jobs[child].job.state in (State.FAILED, State.CANCELLED) for child in children),
    )


def held_child(store: MemoryStore, it: job.Job) -> job.Job | None:
    """The first of the children that the job waits for; of those that have ended and block it, if there are any."""
    held = [store.jobs[child].job for child in store.edges.children(it.number) if store.edges[it.number, child].held]
    return next((child for child in held if child.terminal), held[0] if held else None)


def query(store: MemoryStore, query: commands.FlowQuery, now_ms: int) -> commands.Answer:
    """Answer from committed state."""
    match query:
        case commands.GetFlow():
            return _get(store, query, now_ms)
        case commands.GetFlows():
            found = [it for ref in query.flows if (it := _summary(store, ref, now_ms)) is not None]
            return commands.FlowsFound(found)
        case commands.GetChildren():
            return _children(store, query)
        case commands.ListFlows():
            return _list(store, query, now_ms)


def _get(store: MemoryStore, query: commands.GetFlow, now_ms: int) -> commands.FlowFound | Rejection:
    entry = store.jobs.find(query.ref)
    if entry is None:
        return rejections.job_not_found(query.ref)
    if entry.job.flow is None:
        return rejections.flow_not_found(query.ref)
    top = entry.job.number
    if query.from_root and (root := store.jobs.find(entry.job.flow)) is not None:
        top = root.job.number
    tree = flow.Tree(query, lambda number: _record(store, number), store.edges.children)
    return commands.FlowFound(tree.build(top), _counts(store.jobs.of_flow(entry.job.flow), now_ms))


def _record(store: MemoryStore, number: int) -> commands.JobRecord:
    entry = store.jobs[number]
    return view.record(entry.job, entry.body, node_of(store, entry.job))


def _counts(nodes: Sequence[Entry], now_ms: int) -> dict[int, int]:
    return dict(Counter(int(view.reported_state(entry.job, now_ms)) for entry in nodes))


def _summary(store: MemoryStore, ref: commands.JobRef, now_ms: int) -> commands.FlowSummary | None:
    entry = store.jobs.find(ref)
    if entry is None or entry.job.flow != ref:
        return None
    nodes = store.jobs.of_flow(ref)
    started = min((it.job.started_at_ms for it in nodes if it.job.started_at_ms), default=0)
    return commands.FlowSummary(_record(store, ref.number), started, _counts(nodes, now_ms))


def _children(store: MemoryStore, query: commands.GetChildren) -> commands.ChildPage | Rejection:
    entry = store.jobs.find(query.ref)
    if entry is None:
        return rejections.job_not_found(query.ref)
    after = [number for number in store.edges.children(entry.job.number) if number > query.after]
    found = [(store.edges[entry.job.number, number].key, store.jobs[number]) for number in after]
    return flow.fill_page((view.child(key, it.job, it.body, it.ended) for key, it in found), query.limit)


def _list(store: MemoryStore, query: commands.ListFlows, now_ms: int) -> commands.JobPage:
    numbers = [n for n in sorted(store.flows, reverse=True) if query.after is None or n < query.after]
    looked_at = numbers[: filters.MAX_SCANNED_ROWS]
    found = [n for n in looked_at if filters.flow_matches(query, store.jobs[n].job, store.flows[n], now_ms)]
    page = found[: query.limit]
    last = page[-1] if len(found) > query.limit else looked_at[-1] if len(numbers) > len(looked_at) else None
    return commands.JobPage([_record(store, number) for number in page], last)
