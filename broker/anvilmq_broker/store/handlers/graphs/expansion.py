"""Adds the items of loops and the steps of templates to running flows (rules 9.6 and 9.12)."""

from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import composition, flow, graph, template
from anvilmq_broker.domain.flows.parameters import expects_string, is_null, without_nulls
from anvilmq_broker.domain.flows.slots import with_header
from anvilmq_broker.domain.jobs.job import HELD, IN_GRAPH, UNRESOLVED, FlowPosition, Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind, StepOptions
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.adding import new_nodes
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.graphs import creation, slots
from anvilmq_broker.store.handlers.groups import deadlocks
from anvilmq_broker.store.handlers.trees import flow_sizes
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import graph_rows, run_sources, template_rows, template_uses
from anvilmq_broker.store.rows.graph_rows import BYTES_PER_UNIT
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.references import SubstitutionError

_NEW_ITEMS_PER_UNIT: Final = 4
_TEMPLATE_UNITS: Final = 4
"""The cost of the statements that expand one template."""
_BATCH_REMEDY: Final = (
    ". To loop over batches instead, return a list of lists, such as "
    "[items[i:i + 100] for i in range(0, len(items), 100)]"
)
_TEXT_REMEDY: Final = (
    "; to keep a pod's result such as 1.10 as text, set resultFrom: Fields on its step"
)


class Blocked(Exception):
    """A template needs a key that a large bulk add has reserved, so it must start after that."""


class Expander:
    """Expands the nodes of one wave. Its methods raise SubstitutionError, without adding anything,
    to fail the node.
    """

    def __init__(self, tx: Transaction, effects: list[Effect]) -> None:
        self._tx, self._effects = tx, effects
        self._find = cache(partial(template_uses.find_spec, tx.db))
        self._find_current = cache(partial(template_rows.find, tx.db))
        self._count_exempt = cache(partial(flow_sizes.count_exempt, tx))
        self._sizes: dict[int, int] = {}

    def add_items(self, loop: Job, node: NewNode, values: Mapping[int, msgspec.Raw]) -> int:
        """Create a held node for each value, by its position, and return the cost. A job's payload
        is the item for now.
        """
        tx, count, call = self._tx, len(values), graph.step_of(node).template
        assert loop.flow is not None
        writer = JobWriter(tx)
        rejection = writer.check_capacity(node.job.queue, count - 1) or deadlocks.check(
            tx, loop, [NewNode(node.job)]
        )
        if (rejection := rejection or self._grow(loop, count, 1)) is not None:
            remedy = _BATCH_REMEDY if rejection.reason == "FLOW_TOO_LARGE" else ""
            raise SubstitutionError(f"cannot add {count} items: {rejection.message}{remedy}")
        if call is None:
            items = [
                NewNode(replace(node.job, data=bytes(value)), key=str(index))
                for index, value in values.items()
            ]
            position = FlowPosition(loop.flow, loop.level + 1, 1, IN_GRAPH | HELD | UNRESOLVED)
            writer.add_tree(items, [position] * count, self._effects, loop.origin, loop.ref)
        else:
            job, step = (
                replace(node.job, queue=loop.queue, data=b""),
                StepOptions(StepKind.TEMPLATE, template=call, in_loop=True),
            )
            items = [NewNode(job, key=str(index), step=step) for index in values]
            creation.add(tx, writer, items, self._effects, loop.origin, loop)
        self._flush(writer, items)
        return count // _NEW_ITEMS_PER_UNIT + sum(map(len, values.values())) // BYTES_PER_UNIT

    def add_template(
        self, job: Job, node: NewNode, parameters: bytes
    ) -> tuple[StepOptions, int, int]:
        """Create the nodes of a template. Return the owner's new options, its number of children,
        and the cost.
        """
        tx, step, writer = self._tx, graph.step_of(node), JobWriter(self._tx)
        assert step.template is not None
        name, revisions = step.template.name, template_uses.inherited(tx.db, job.number)
        nodes = self._render(job, node, parameters, revisions)
        if not isinstance(nodes, Rejection):
            if (root := nodes[0].step) is None:
                top = replace(
                    nodes[0],
                    key=step.template.name,
                    step=StepOptions(StepKind.JOB, template=step.template),
                )
                nodes, step = [top, *nodes[1:]], replace(step, is_tree=True, concurrency=None)
            else:
                options = (
                    "timeout_ms",
                    "cleanup_steps",
                    "cleanup_timeout_ms",
                    "result",
                    "concurrency",
                )
                step = replace(
                    step, is_tree=False, **{option: getattr(root, option) for option in options}
                )
                nodes = [replace(one, parent=-1) for one in nodes[1:]]
                nodes = with_header(nodes, step.concurrency, job.ref) if step.concurrency else nodes
            writer.prefetch_receipts([one.job for one in nodes])
            rejection = new_nodes.Validator(tx, writer).check(nodes, "root") or deadlocks.check(
                tx, job, nodes
            )
            rejection = rejection or slots.check_nesting(tx, job, step.concurrency)
            nodes = rejection or self._grow(job, len(nodes), max(flow.levels(nodes))) or nodes
        if nodes is protocol.BLOCKED:
            raise Blocked
        if isinstance(nodes, Rejection):
            remedy = _TEXT_REMEDY if expects_string(nodes) else ""
            remedy = "; it is null, so give it a default" if is_null(nodes, parameters) else remedy
            raise SubstitutionError(
                f"cannot run template {node.job.name!r}: {nodes.message}{remedy}"
            )
        current = None if revisions.get(name) else self._find_current(name)
        if current and (current.spec.pins_runs or name not in revisions):
            template_uses.begin(tx.db, job.number, current)
        sql.set_graph_definition(tx.db, job.number, *graph_rows.encode(replace(node, step=step)))
        creation.add(tx, writer, nodes, self._effects, job.origin, job, as_steps=True)
        self._flush(writer, nodes)
        cost = (
            _TEMPLATE_UNITS + len(nodes) + sum(len(one.job.data) for one in nodes) // BYTES_PER_UNIT
        )
        return step, sum(one.parent < 0 for one in nodes), cost

    def _render(
        self, job: Job, node: NewNode, parameters: bytes, revisions: Mapping[str, str]
    ) -> list[NewNode] | Rejection:
        """Render the nodes of the template that a step runs, or return a rejection.

        `revisions` maps template names to the revisions that the run is pinned to. A template that
        is not listed is rendered from its current revision.
        """
        # The template's name, with the run's time zone and permitted queues.
        call = graph.step_of(node).template
        limits = self._tx.limits
        assert call is not None
        assert job.flow is not None
        composer = composition.Composer(
            lambda name: self._find(name, revisions.get(name, "")), call.allowed, limits
        )
        if isinstance(spec := composer.load(node), Rejection):
            return spec
        # A nested run inherits its flow's logical run time. That is the scheduled time if a
        # scheduler started the flow, or else the time that the caller asked for, or else the flow's
        # creation time.
        if job.origin is not None:
            at_ms = job.origin.tick_ms
        else:
            at_ms = sql.flow_run_time(self._tx.db, job.flow.number) or job.flow.created_ms
        run = template.RunValues(ids.encode(job.created_ms, job.number), at_ms, call.zone)
        if (source := run_sources.find(self._tx.db, job.flow.number)) is not None:
            run = run.like(source)
        # Rendering reads only the spec, so the other fields are placeholders.
        stored = template.Template(call.name, spec, content_hash="", created_ms=0, updated_ms=0)
        # A null parameter is dropped if it has a default, so that the default applies.
        given = without_nulls(spec.parameters, parameters).decode()
        nodes = template.render(stored, given, run, limits, node.job.headers)
        return nodes if isinstance(nodes, Rejection) else composer.prepare(nodes, zone=call.zone)

    def _grow(self, parent: Job, count: int, levels: int) -> Rejection | None:
        """Count new nodes toward their flow's limits, unless they would exceed one."""
        assert parent.flow is not None
        root = parent.flow.number
        size = self._sizes.get(root) or sql.flow_size(self._tx.db, root)[0][0]
        new_size = size - 1 + count
        if new_size > self._tx.limits.max_flow_nodes:
            new_size -= self._count_exempt(root)
        rejection = flow.check_growth(new_size, parent.level + levels, self._tx.limits)
        self._sizes[root] = size if rejection else size + count
        return rejection

    def _flush(self, writer: JobWriter, nodes: Sequence[NewNode]) -> None:
        writer.flush()
        self._effects += [
            *new_nodes.added_effects(nodes),
            protocol.FlowsAdded(merged_nodes=len(nodes)),
        ]
