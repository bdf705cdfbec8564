"""Starts, skips or finishes a set of graph nodes whose dependencies have finished, with a fixed number of reads."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import flow, graph, references, step_rules
from anvilmq_broker.domain.flows.references import Source
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.flows.substitution import SubstitutionError
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import HELD, IN_GRAPH, UNRESOLVED, Change, FlowPosition, Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.queues.limits import MAX_RESULT_BYTES
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers.adding.job_writer import JobWriter
from anvilmq_broker.store.handlers.common import saving
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import checkpoint_rows, graph_rows
from anvilmq_broker.store.rows.graph_rows import BYTES_PER_UNIT
from anvilmq_broker.store.transaction import Transaction

_MIN_UNITS: Final = 100
"""The least budget that a wave gets for results and items, even if loading its nodes used up the budget."""
_NEW_ITEMS_PER_UNIT: Final = 4

Sources = Mapping[str, Source]


class Task(NamedTuple):
    """The work to do for one node.

    Attributes:
        act: Receives the results of `inputs` by name, and can raise SubstitutionError to fail the node.
        inputs: The steps or items whose results it needs.
        jobs: The numbers of the other jobs that it needs.
    """

    job: Job
    act: Callable[[Sources], None]
    inputs: Sequence[Outcome] = ()
    jobs: Sequence[int] = ()


class Wave:
    """Plans a task for each node, loads what the tasks need, and runs them. Tasks that do not fit are noted again."""

    def __init__(self, tx: Transaction, numbers: list[int], units: int) -> None:
        self._tx = tx
        self._units = max(units, _MIN_UNITS)
        self._spent = 0
        self._jobs = {job.number: job for job in tx.load_many(numbers)}
        self._definitions = graph_rows.definitions(tx.db, numbers)
        steps = {number: graph.step_of(node) for number, node in self._definitions.items()}
        dependents = [number for number in numbers if steps[number].depends_on]
        roots = [number for number in numbers if steps[number].kind is StepKind.ROOT]
        loops = [number for number in numbers if steps[number].kind is StepKind.FOR_EACH]
        step_rows = tx.db.run_each("step_outcomes", roots) if roots else []
        item_rows = tx.db.run_each("item_outcomes", loops) if loops else []
        self._dependencies = graph_rows.outcomes(
            tx.db.run_each("dependency_outcomes", dependents) if dependents else []
        )
        self._children = graph_rows.outcomes([*step_rows, *item_rows])
        self._followed = {number for _, number, *_, completed_dependent in step_rows if completed_dependent}
        self._held = {number for _, number, _, _, state, *_, held in item_rows if held and state < State.COMPLETED}
        signalled = [
            number for number in numbers if steps[number].kind is StepKind.SIGNAL and self._jobs[number].durable
        ]
        self._signals = checkpoint_rows.load(tx.db, signalled, steps=False) if signalled else {}
        self._changes: list[Change] = []
        self._payloads: list[Row] = []
        self._effects: list[Effect] = []

    def run(self) -> list[Effect]:
        """Process the nodes and return the effects."""
        tx = self._tx
        tasks = self._affordable([task for job in self._jobs.values() if (task := self._plan(job))])
        self._jobs |= {job.number: job for job in tx.load_many([number for task in tasks for number in task.jobs])}
        results = self._load_results({outcome.number for task in tasks for outcome in task.inputs})
        self._spent = 0
        for task in tasks:
            if self._is_exhausted(task.job):
                continue
            try:
                task.act({outcome.name: results[outcome.number] for outcome in task.inputs})
            except SubstitutionError as error:
                self._changes.append(step_rules.fail(task.job, str(error), tx.now_ms))
        tx.staged.graph_work += self._spent
        if self._payloads:
            tx.db.run_rows("set_payloads", self._payloads)
        self._cancel_abandoned_items()
        changes = saving.ChangeBuffer(tx, [change.before for change in self._changes])
        for change in self._changes:
            changes.apply(change)
        return self._effects + changes.write()

    def _cancel_abandoned_items(self) -> None:
        """Cancel the items that a retry reset, if their step was then skipped or failed without releasing them."""
        ended = [change.job.number for change in self._changes if change.ended]
        abandoned = [item.number for step in ended for item in self._children[step] if item.number in self._held]
        cancelled = (
            lifecycle.cancel(job, "its step did not run", self._tx.now_ms) for job in self._tx.load_many(abandoned)
        )
        self._changes += filter(None, cancelled)

    def _affordable(self, tasks: list[Task]) -> list[Task]:
        """Return the first tasks whose results and jobs can be loaded within the budget."""
        selected, counted = [], set[int]()
        for task in tasks:
            if not self._is_exhausted(task.job):
                size = sum(outcome.result_bytes for outcome in task.inputs if outcome.number not in counted)
                counted.update(outcome.number for outcome in task.inputs)
                self._spent += size // BYTES_PER_UNIT + len(task.jobs)
                selected.append(task)
        self._tx.staged.graph_work += self._spent
        return selected

    def _is_exhausted(self, job: Job) -> bool:
        """Return whether the budget is spent. If so, the node is noted for a later wave."""
        if self._spent >= self._units:
            self._tx.staged.graph_nodes.add(job.number)
        return self._spent >= self._units

    def _load_results(self, numbers: set[int]) -> dict[int, Source]:
        rows = self._tx.db.run_each("get_results", sorted(numbers)) if numbers else []
        stored = {number: Source(data, content_type or "") for number, data, content_type in rows}
        return {number: stored.get(number) or Source(b"") for number in numbers}

    def _plan(self, job: Job) -> Task | None:
        node, now = self._definitions[job.number], self._tx.now_ms
        step, dependencies = graph.step_of(node), self._dependencies[job.number]
        if step.kind is StepKind.ROOT:
            return self._plan_root(job) if job.pending == 1 else None
        uses = set(step.uses)
        inputs = [outcome for outcome in dependencies if outcome.completed and outcome.name in uses]
        if not (job.is_jobless and job.started_at_ms):
            change = step_rules.skip_for_dependencies(job, step, dependencies, now)
            if (change := change or step_rules.check_inputs(job, inputs, now)) is not None:
                return Task(job, lambda _: self._changes.append(change))
            return Task(job, partial(self._start, job, node), inputs)
        if step.kind is StepKind.SIGNAL:
            return None
        return self._plan_items(job, node, inputs)

    def _plan_root(self, job: Job) -> Task:
        steps = self._children[job.number]
        if failed := step_rules.root_causes(steps):
            return Task(job, lambda _: self._fail_by(job, "step", failed), jobs=[failed[0].number])
        last = step_rules.select_results(
            [step for step in steps if step.completed and step.number not in self._followed]
        )
        return Task(job, lambda sources: self._complete(job, step_rules.root_result(sources)), last)

    def _plan_items(self, job: Job, node: NewNode, inputs: list[Outcome]) -> Task | None:
        items = sorted(self._children[job.number], key=lambda item: int(item.name))
        unfinished = [item for item in items if item.state is not None and item.state < State.COMPLETED]
        if not unfinished:
            failed = [item for item in items if not item.completed]
            fits = not failed and step_rules.array_bytes(items) <= MAX_RESULT_BYTES
            # Step names cannot contain a dot, so these names are distinct from those of the inputs.
            results = [item._replace(name=f".{item.name}") for item in items] if fits else []
            finish = partial(self._finish_items, job, node, items)
            return Task(job, finish, [*inputs, *results], [item.number for item in failed[:1]])
        held = [item for item in unfinished if item.number in self._held]
        limit = graph.step_of(node).parallelism or len(unfinished)
        if not (due := held[: max(0, limit - len(unfinished) + len(held))]):
            return None
        if len(due) > self._units:
            self._tx.staged.graph_nodes.add(job.number)
        due = due[: self._units]
        return Task(job, partial(self._release_items, job, node, due), inputs, [item.number for item in due])

    def _start(self, job: Job, node: NewNode, sources: Sources) -> None:
        step, now = graph.step_of(node), self._tx.now_ms
        is_approval = step.kind is StepKind.SIGNAL
        if step.when and (skip := step_rules.skip_for_condition(job, step.when, sources, now, is_approval=is_approval)):
            self._changes.append(skip)
        elif step.kind is StepKind.JOB:
            self._release(job, node.job.data if references.in_payload(node.job) else None, sources)
        elif is_approval:
            self._await_signal(job, step.timeout_ms)
        else:
            created = self._create_items(job, node, step_rules.items_of(step, sources))
            self._changes.append(step_rules.start(job, now, new_items=created))
            self._tx.staged.graph_nodes.add(job.number)

    def _await_signal(self, job: Job, timeout_ms: int) -> None:
        now = self._tx.now_ms
        if early := self._signals.get(job.number):
            started = replace(job, started_at_ms=now)
            self._changes.append(step_rules.complete(started, early[0].value, now, early[0].content_type))
            self._spent += len(early[0].value) // BYTES_PER_UNIT
        else:
            self._changes.append(step_rules.start(job, now, timeout_ms=timeout_ms))

    def _release(self, job: Job, document: bytes | None, sources: Sources) -> None:
        tx = self._tx
        if document is not None and job.graph_flags & UNRESOLVED:
            self._set_payload(job, references.resolve(document, sources, tx.limits.max_payload_bytes))
        self._changes.append(step_rules.release(job, tx.context))

    def _set_payload(self, job: Job, payload: bytes) -> None:
        self._payloads.append((job.number, payload))
        self._tx.staged.bytes += len(payload)
        self._spent += len(payload) // BYTES_PER_UNIT

    def _create_items(self, job: Job, node: NewNode, values: list[msgspec.Raw]) -> int:
        """Create a held job for each item that has none. Its payload is the item until it is released."""
        tx, existing = self._tx, {int(item.name) for item in self._children[job.number]}
        if not (count := len(values) - len(existing)):
            return 0
        assert job.flow is not None
        ((node_count, _),) = tx.db.run("flow_size", job.flow.number)
        writer = JobWriter(tx)
        rejection = flow.check_growth(node_count - 1 + count, job.level + 1, tx.limits)
        if (rejection := rejection or writer.check_capacity(node.job.queue, count - 1)) is not None:
            raise SubstitutionError(f"cannot add {count} items: {rejection.message}")
        items = [
            NewNode(replace(node.job, data=bytes(value)), key=str(index))
            for index, value in enumerate(values)
            if index not in existing
        ]
        position = FlowPosition(job.flow, job.level + 1, 1, IN_GRAPH | HELD | UNRESOLVED)
        writer.add_tree(items, [position] * count, self._effects, job.origin, job.ref)
        writer.flush()
        self._effects += [protocol.Added(node.job.queue, count), protocol.FlowsAdded(merged_nodes=count)]
        self._spent += count // _NEW_ITEMS_PER_UNIT + sum(map(len, values)) // BYTES_PER_UNIT
        return count

    def _release_items(self, job: Job, node: NewNode, due: list[Outcome], sources: Sources) -> None:
        values: list[msgspec.Raw] = []
        for item in due:
            if self._is_exhausted(job):
                return
            item_job = self._jobs[item.number]
            try:
                if references.in_payload(node.job):
                    values = values or step_rules.items_of(graph.step_of(node), sources)
                    self._release(item_job, node.job.data, {**sources, "": Source(bytes(values[int(item.name)]))})
                else:
                    if item_job.graph_flags & UNRESOLVED:
                        self._set_payload(item_job, node.job.data)
                    self._release(item_job, None, sources)
            except SubstitutionError as error:
                # Failing the step instead would leave its other items waiting forever.
                self._changes.append(step_rules.fail(item_job, str(error), self._tx.now_ms))

    def _finish_items(self, job: Job, node: NewNode, items: list[Outcome], sources: Sources) -> None:
        present = {item.name for item in items}
        expected = map(str, range(len(step_rules.items_of(graph.step_of(node), sources))))
        removed = [Outcome(0, name) for name in expected if name not in present]
        if failed := [item for item in items if not item.completed] + removed:
            self._fail_by(job, "item", failed)
        else:
            self._complete(job, *step_rules.array_result(items, sources))

    def _complete(self, job: Job, result: bytes, content_type: str = "") -> None:
        self._tx.staged.bytes += len(result)
        self._changes.append(step_rules.complete(job, result, self._tx.now_ms, content_type))

    def _fail_by(self, job: Job, noun: str, failed: list[Outcome]) -> None:
        first = self._jobs.get(failed[0].number)
        self._changes.append(step_rules.fail_by_outcomes(job, noun, failed, first, self._tx.context))
