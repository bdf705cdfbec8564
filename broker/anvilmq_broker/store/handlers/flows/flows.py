"""Creates and loads flows."""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import costs, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, parameters, slots
from anvilmq_broker.domain.flows.composition import Composer
from anvilmq_broker.domain.flows.template import RunValues, Template
from anvilmq_broker.domain.jobs import creation
from anvilmq_broker.domain.jobs.job import Job, Origin
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.flows import AddedFlows, AddFlows, NewNode, RunSource
from anvilmq_broker.domain.messages.long_calls import BulkAccepted, BulkFinished
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.deferred_work import InsertFlows, reserved_names
from anvilmq_broker.store.handlers.adding import new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.graphs import creation as graph_creation
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import template_rows, template_uses
from anvilmq_broker.store.transaction import Transaction

Nodes = Sequence[NewNode]

NODES_PER_TASK: Final = 1_000
_decode_flows: Final = msgspec.msgpack.Decoder(list[list[NewNode]]).decode


def add(tx: Transaction, group: list[AddFlows]) -> list[Applied]:
    """Add flows. Each command is atomic."""
    writer = JobWriter(tx)
    writer.prefetch_receipts(
        [node.job for command in group for nodes in command.flows for node in nodes]
    )
    applied = [_add_one(tx, writer, command) for command in group]
    writer.flush()
    return applied


def _add_one(tx: Transaction, writer: JobWriter, command: AddFlows) -> Applied:
    validator, templates, prepared = (
        new_nodes.Validator(tx, writer),
        composer(tx, command.allowed),
        list[list[NewNode]](),
    )
    for index, given in enumerate(command.flows):
        nodes = flow.check_size(given, tx.limits) or (
            templates.prepare(given) if given[0].step else given
        )
        if not isinstance(nodes, Rejection):
            if not given[0].job.queue:
                writer.prefetch_receipts([nodes[0].job])
            nodes = validator.check(nodes, "root") or nodes
        if isinstance(nodes, Rejection):
            return Applied(nodes if nodes is protocol.BLOCKED else replace(nodes, index=index), [])
        prepared.append(nodes)
    command = AddFlows(prepared)
    if costs.needs_deferral(command):
        return _accept(tx, command)
    effects: list[Effect] = []
    return Applied(AddedFlows(_create_all(tx, writer, command.flows, effects)), effects)


def composer(tx: Transaction, allowed: list[str] | None) -> Composer:
    """Return the checker of the templates that a caller's flows run as steps."""
    return Composer(partial(template_rows.find_spec, tx.db), allowed, tx.limits)


def _accept(tx: Transaction, command: AddFlows) -> Applied:
    """Store validated flows as deferred tasks. Once this commits, all of them will be created, even
    after a crash.
    """
    assert not tx.staged.deferred.inserts, "the previous bulk add has not finished"
    tasks = tx.staged.deferred.with_results([])
    highest_order: dict[tuple[str, str], int] = {}
    for flows in _slices(command.flows):
        jobs = [node.job for nodes in flows for node in nodes]
        orders = [
            ((job.queue, job.group_id), creation.order_key(job, tx.now_ms))
            for job in jobs
            if job.group_id
        ]
        held_groups = frozenset(
            group for group, order in orders if order < highest_order.get(group, order)
        )
        for group, order in orders:
            highest_order[group] = max(order, highest_order.get(group, order))
        task = InsertFlows(Counter([job.queue for job in jobs]), reserved_names(jobs), held_groups)
        payload = msgspec.msgpack.encode(flows)
        tasks = tasks.add(tx.db, task, payload)
    tx.staged.deferred = tasks
    return Applied(BulkAccepted(), [])


def _slices(flows: Sequence[Nodes]) -> Iterator[Sequence[Nodes]]:
    start = size = 0
    for end, nodes in enumerate(flows, 1):
        size += len(nodes)
        if size >= NODES_PER_TASK or end == len(flows):
            yield flows[start:end]
            start, size = end, 0


def insert_accepted(tx: Transaction, task: InsertFlows, payload: bytes) -> Applied:
    """Create the flows of one task of a bulk add."""
    effects: list[Effect] = []
    return finish_task(tx, task, _insert(tx, _decode_flows(payload), effects), effects)


def finish_task(
    tx: Transaction, task: InsertFlows, added: Sequence[JobRef | Rejection], effects: list[Effect]
) -> Applied:
    """Release a task's groups and record its results."""
    for queue, group_id in sorted(task.held_groups):
        tx.touch_group(tx.get_or_create_queue(queue).id, group_id)
    results = [*tx.staged.deferred.bulk_results, *added]
    tx.staged.deferred = tx.staged.deferred.with_results(results)
    return Applied(
        Done() if tx.staged.deferred.inserts else BulkFinished(_response(results)), effects
    )


def _insert(
    tx: Transaction, flows: Sequence[Nodes], effects: list[Effect]
) -> Sequence[JobRef | Rejection]:
    def write() -> list[JobRef]:
        writer = JobWriter(tx)
        roots = _create_all(tx, writer, flows, effects)
        writer.flush()
        return roots

    effect_count = len(effects)
    if not isinstance(roots := tx.contain(write), Exception):
        return roots
    # Only a bug can cause this. Earlier flows may have run already, so skip only the one at fault.
    del effects[effect_count:]
    if len(flows) == 1:
        effects.append(protocol.Contained("InsertFlows", roots))
        return [rejections.unexpected(roots)]
    return [result for nodes in flows for result in _insert(tx, [nodes], effects)]


def _response(results: Sequence[JobRef | Rejection]) -> AddedFlows | Rejection:
    rejected = {
        index: result for index, result in enumerate(results) if isinstance(result, Rejection)
    }
    if not rejected:
        return AddedFlows([result for result in results if isinstance(result, JobRef)])
    first = min(rejected)
    verb = ". This affects" if rejected[first].reason == "INTERNAL_ERROR" else ""
    message = f"{rejected[first].message}{verb} only the flows at indexes {list(rejected)}; the other flows were added"
    return replace(rejected[first], message=message, index=first)


def _create_all(
    tx: Transaction, writer: JobWriter, flows: Sequence[Nodes], effects: list[Effect]
) -> list[JobRef]:
    roots = [JobRef(create(tx, writer, nodes, effects), tx.now_ms) for nodes in flows]
    effects += new_nodes.added_effects([node for nodes in flows for node in nodes])
    effects.append(protocol.FlowsAdded(len(flows), sum(map(len, flows))))
    return roots


def create(
    tx: Transaction,
    writer: JobWriter,
    nodes: Nodes,
    effects: list[Effect],
    origin: Origin | None = None,
    template: Template | None = None,
    parameters_json: str = "",
    run: RunValues | None = None,
) -> int:
    """Buffer a validated flow in `writer`, append to `effects`, and return the job number of the
    flow's root.

    `nodes` starts with the root. A run of a template needs `template`, `parameters_json` and `run`
    together.
    """
    root = JobRef(tx.staged.next_number, tx.now_ms)
    if template is None:
        writer.put_flow(root.number)
    else:
        assert run is not None
        defaults = parameters.defaults_used(template.spec.parameters, parameters_json)
        zone = run.zone or localtime.DEFAULT_ZONE
        source = RunSource(
            template.name,
            parameters_json,
            defaults,
            template.spec.version,
            run.at_ms,
            zone,
            run.previous_time,
            run.previous_date,
        )
        writer.put_run(root.number, source)
    # A root that has a step definition makes the flow a graph. Otherwise it is a tree of jobs.
    if nodes[0].step is not None:
        if template is not None:
            template_uses.begin(tx.db, root.number, template)
        else:
            template_uses.begin_without_template(tx.db, root.number, nodes)
        if (limit := nodes[0].step.concurrency) is not None:
            nodes = slots.with_header(nodes, limit, root)
        return graph_creation.add(tx, writer, nodes, effects, origin)
    return writer.add_tree(nodes, flow.positions(nodes, root), effects, origin)


def nodes_of(tx: Transaction, *roots: JobRef) -> list[Job]:
    """Load every node of these flows, parents first."""
    rows = (
        sql.flow_nodes(tx.db, [(root.number, root.created_ms) for root in roots]) if roots else []
    )
    return tx.load_many(sorted(number for (number,) in rows))
