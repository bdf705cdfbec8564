"""Starts, skips or finishes a set of graph nodes whose dependencies have finished, sharing most of
their reads.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import cleanup, graph, references, step_rules
from anvilmq_broker.domain.flows import slots as slot_rules
from anvilmq_broker.domain.flows.references import Source
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import CLEANING, OWNER, UNRESOLVED, Change, Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunLimit, StepKind, StepOptions
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.graphs import cleanup_clocks, expansion, outcomes, slots
from anvilmq_broker.store.handlers.graphs.bypassed_steps import BypassWarnings
from anvilmq_broker.store.handlers.running import reports
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.protocol import Effect
from anvilmq_broker.store.rows import checkpoint_rows, graph_rows
from anvilmq_broker.store.rows.graph_rows import BYTES_PER_UNIT
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common.jobs import MAX_RESULT_BYTES
from anvilmq_common.references import SubstitutionError

_MIN_UNITS: Final = 100
"""The least budget that a wave gets for results and items, even if loading its nodes used it up."""
_SLOT_UNITS: Final = 4
"""The cost of the statements that one limited graph needs to find out whether it may start."""
_OWNERS: Final = (StepKind.ROOT, StepKind.TEMPLATE)

Sources = Mapping[str, Source]


class Task(msgspec.Struct, frozen=True):
    """The work to do for one node.

    Attributes:
        act: Receives the results of `inputs` by name, and can raise SubstitutionError to fail the
            node.
        inputs: The steps or items whose results it needs.
        jobs: The numbers of the other jobs that it needs.
    """

    job: Job
    act: Callable[[Sources], None]
    inputs: Sequence[Outcome] = ()
    jobs: Sequence[int] = ()


def _needs_step_outcomes(job: Job, step: StepOptions) -> bool:
    """Return whether a node is a graph that must read the outcomes of its steps.

    A graph reads them when it starts. After that, it needs them only to begin its clean-up or to
    finish, and neither can happen while an ordinary step is unfinished. The read is therefore
    skipped while the graph has more unfinished steps than it has clean-up steps.
    """
    if step.kind not in _OWNERS:
        return False
    is_unstarted = bool(job.graph_flags & UNRESOLVED)
    # `pending` is the number of unfinished steps plus one. The extra count keeps the graph from
    # being queued for a worker, as an ordinary parent is when its count reaches zero.
    unfinished_steps = job.pending - 1
    return is_unstarted or unfinished_steps <= step.cleanup_steps


def _is_running_items(loop: Job) -> bool:
    """Return whether a loop has started and still has unfinished items."""
    # `pending` is the number of unfinished items plus one.
    return bool(loop.started_at_ms) and loop.pending > 1


class Wave:
    """One pass over a set of graph nodes. It plans a task for each node, loads what the tasks need,
    and runs them.

    A wave has a budget, in units of work. Nodes that do not fit are added to
    `tx.staged.graph_nodes`, the set of nodes that a later wave will examine. An *owner* is a
    graph's own node, which is either a root or a step that runs a template.
    """

    def __init__(self, tx: Transaction, numbers: list[int], units: int) -> None:
        """Load these nodes by number, and the outcomes of their dependencies, steps and items."""
        self._tx = tx
        self._units = max(units, _MIN_UNITS)
        self._spent = 0
        self._jobs = {job.number: job for job in tx.load_many(numbers)}
        self._definitions = graph_rows.definitions(tx.db, numbers)
        steps = {number: graph.step_of(node) for number, node in self._definitions.items()}
        dependents = [number for number in numbers if steps[number].depends_on]
        step_rows = self._load_step_rows(steps)
        loops = [job for job in self._jobs.values() if steps[job.number].kind is StepKind.FOR_EACH]
        # A running loop is examined whenever an item finishes, so it reads only the items that it
        # can act on. Other loops read all of their items.
        running_loops = {job.number for job in loops if _is_running_items(job)}
        other_loops = [job.number for job in loops if job.number not in running_loops]
        item_rows = sql.item_outcomes(tx.db, other_loops) if other_loops else []
        self._loop_progress = {
            number: self._load_progress(number, steps[number]) for number in running_loops
        }
        dependency_rows = sql.dependency_outcomes(tx.db, dependents) if dependents else []
        self._dependencies = graph_rows.outcomes(dependency_rows)
        self._children = graph_rows.outcomes([*step_rows, *item_rows])
        # A graph's default result includes only its last completed steps. These steps are not last,
        # because a completed step depends on them. Clean-up steps do not count as dependents.
        self._with_completed_dependent = {
            row.job_id for row in step_rows if row.completed_dependent
        }
        # An approval is a SIGNAL step, which stores the signals that it receives as checkpoints. A
        # job's `durable` flag is set once it has a checkpoint.
        signalled = [
            number
            for number in numbers
            if steps[number].kind is StepKind.SIGNAL and self._jobs[number].durable
        ]
        self._signals = checkpoint_rows.load(tx.db, signalled, steps=False) if signalled else {}
        self._changes: list[Change] = []
        self._payloads: list[tuple[int, bytes]] = []
        self._effects: list[Effect] = []
        self._bypass_warnings = BypassWarnings(tx)
        self._expander = expansion.Expander(tx, self._effects)

    def run(self) -> list[Effect]:
        """Run the tasks that fit in the budget, save their changes, and return the effects."""
        tx = self._tx
        planned = [task for job in self._jobs.values() if (task := self._plan(job))]
        tasks = self._affordable(planned)
        # Load the other jobs and the results that the tasks need.
        needed_jobs = [number for task in tasks for number in task.jobs]
        self._jobs |= {job.number: job for job in tx.load_many(needed_jobs)}
        needed_results = {outcome.number for task in tasks for outcome in task.inputs}
        results = outcomes.results(tx, needed_results)
        self._spent = 0  # Loading and running each get the whole budget.
        for task in tasks:
            if self._defer_if_over_budget(task.job):
                continue
            try:
                task.act({outcome.name: results[outcome.number] for outcome in task.inputs})
            except expansion.Blocked:
                # The node's template needs a unique key that an unfinished bulk add has reserved.
                # Mark the budget as spent, which leaves the remaining tasks to a later wave too.
                self._spent = self._units
                tx.staged.graph_nodes.add(task.job.number)
            except SubstitutionError as error:
                # For example, the node refers to a result that is missing.
                self._changes.append(step_rules.fail(task.job, str(error), tx.now_ms))
        tx.staged.graph_work += self._spent
        return self._save()

    def _save(self) -> list[Effect]:
        """Write the payloads and job changes that the tasks produced, and return the effects."""
        tx = self._tx
        if self._payloads:
            sql.set_payloads(tx.db, self._payloads)
        self._cancel_descendants_of_unrun_steps()
        changes = saving.ChangeBuffer(tx, [change.before for change in self._changes])
        for change in self._changes:
            changes.apply(change)
        effects = self._effects + changes.write()
        # The changes may pause or resume the time limit of a graph's clean-up.
        return effects + cleanup_clocks.review(tx, self._jobs.values())

    def _load_step_rows(self, steps: Mapping[int, StepOptions]) -> Sequence[sql.StepOutcomeRow]:
        """Load a row with the outcome of each step, for the graphs in this wave that need them.

        `steps` has the definition of each node in the wave, by job number.
        """
        owners = [
            number for number, job in self._jobs.items() if _needs_step_outcomes(job, steps[number])
        ]
        if not owners:
            return []
        return sql.step_outcomes(self._tx.db, owners)

    def _load_progress(self, loop: int, step: StepOptions) -> tuple[int, dict[int, str]]:
        """Return a loop's number of failures if that exceeds its limit, or else 0, and the items to
        skip or release.
        """
        db = self._tx.db
        failures = 0 if step.max_failures is None else sql.count_failed_items(db, loop)
        if failures > (step.max_failures or 0):
            return failures, dict(sql.unstarted_items(db, loop))
        free = (
            step.parallelism - sql.count_released_items(db, loop)
            if step.parallelism
            else self._units + 1
        )
        rows = sql.held_items(db, loop, min(free, self._units + 1)) if free > 0 else []
        return 0, dict(rows)

    def _cancel_descendants_of_unrun_steps(self) -> None:
        """Cancel the nodes that are still waiting to run below a step that this wave has ended.

        This happens after a retry, which resets a step together with its descendants. The
        descendants wait for the step to start. If the step is skipped or fails instead, they would
        wait forever.
        """
        # `pending` is the number of unfinished children plus one.
        ended = [
            change.before for change in self._changes if change.ended and change.before.pending > 1
        ]
        abandoned = {
            job.number: job
            for parent in ended
            for job in subtrees.descendants(self._tx, parent)
            if job.is_held
        }
        # Drop this wave's other changes to these nodes, so that none of them undoes the
        # cancellation.
        self._changes = [change for change in self._changes if change.job.number not in abandoned]
        cancelled = (
            lifecycle.cancel(job, "its step did not run", self._tx.now_ms)
            for job in abandoned.values()
        )
        self._changes += filter(None, cancelled)

    def _affordable(self, tasks: list[Task]) -> list[Task]:
        """Return the first tasks whose data fits in the budget, and defer the others."""
        selected = []
        counted_results: set[int] = set()  # A result that several tasks need is loaded only once.
        for task in tasks:
            if self._defer_if_over_budget(task.job):
                continue
            size = sum(
                outcome.result_bytes
                for outcome in task.inputs
                if outcome.number not in counted_results
            )
            counted_results.update(outcome.number for outcome in task.inputs)
            self._spent += size // BYTES_PER_UNIT + len(task.jobs)
            selected.append(task)
        self._tx.staged.graph_work += self._spent
        return selected

    def _defer_if_over_budget(self, job: Job) -> bool:
        """Return whether the budget is spent. If so, the node is noted for a later wave."""
        if self._spent >= self._units:
            self._tx.staged.graph_nodes.add(job.number)
        return self._spent >= self._units

    def _plan(self, job: Job) -> Task | None:
        """Return the task that moves a node forward, or None if it has nothing to do yet.

        The cases are a running graph, a node that is being stopped, an item of a loop, a step that
        has yet to start, and finally a running approval or loop.
        """
        node = self._definitions[job.number]
        now = self._tx.now_ms
        step = graph.step_of(node)
        dependencies = self._dependencies[job.number]
        # A graph is UNRESOLVED until it starts.
        is_running_graph = step.kind in _OWNERS and not job.graph_flags & UNRESOLVED
        if is_running_graph:
            return self._plan_owner(job, step)
        if job.is_stopping:
            is_unstarted_graph = job.graph_flags & OWNER
            if is_unstarted_graph:
                # The graph was stopped before it started. Its children, such as clean-up steps,
                # cannot proceed until it has started, so start it anyway to let them finish.
                return Task(job, lambda _: self._open(job, node, parameters=b""))
            return self._plan_stop(job)
        if step.in_loop:
            # This item of a loop runs a template. The loop sets `started_at_ms` when the item's
            # turn comes, and until then there is nothing to do.
            return Task(job, lambda _: self._open_item(job, node)) if job.started_at_ms else None
        referenced_steps = {*step.uses, *step.reads}
        inputs = [
            outcome
            for outcome in dependencies
            if outcome.completed and outcome.name in referenced_steps
        ]
        # Control nodes are those that no worker runs. Running graphs were handled above.
        is_running_loop_or_approval = job.is_control_node and job.started_at_ms
        if not is_running_loop_or_approval:
            # The step starts, unless the outcomes of its dependencies skip it or its inputs are too
            # large.
            skip = step_rules.skip_for_dependencies(job, step, dependencies, now)
            ending = skip or step_rules.check_inputs(job, inputs, now)
            if ending is not None:
                return Task(job, lambda _: self._end_unstarted(ending, node))
            return Task(job, partial(self._start, job, node), inputs)
        if step.kind is StepKind.SIGNAL:
            return None  # The approval is still waiting for its signal.
        return self._plan_items(job, node, inputs)

    def _end_unstarted(self, change: Change, node: NewNode) -> None:
        """Skip or fail a step before it starts, and warn in the run's log if it might be missed."""
        self._changes.append(change)
        job = change.job
        step = graph.step_of(node)
        dependencies = self._dependencies[job.number]
        if not step.cleanup:
            self._bypass_warnings.check(job, node, dependencies)
        elif any(outcome.name in step.uses and not outcome.completed for outcome in dependencies):
            # The clean-up step cannot run, because it needs the result of a step that did not
            # complete.
            reports.warn_in_flow(self._tx, job, f"clean-up step {node.key!r}: {job.finish_message}")

    def _plan_owner(self, job: Job, step: StepOptions) -> Task | None:
        """Return the task that makes a running graph clean up or finish, or None if it must wait.

        Clean-up begins when only clean-up steps are left. The graph finishes when no step is left.
        """
        children = self._children[job.number]
        has_unfinished_steps = job.pending > 1  # `pending` is their number plus one.
        if has_unfinished_steps:
            if job.graph_flags & CLEANING:
                return None  # Clean-up has already begun.
            if not children:
                return None  # The steps were not loaded, because too many are unfinished.
            if any(child.unfinished and not child.cleanup for child in children):
                return None
            return Task(job, lambda _: self._begin_cleanup(job, step))
        if job.is_stopping or cleanup.failed_cleanups(job, children):
            return self._plan_stop(job)
        if failed := step_rules.root_causes(children):
            return Task(job, lambda _: self._fail_by(job, "step", failed), jobs=[failed[0].number])
        return self._plan_completion(job, step, children)

    def _plan_completion(self, job: Job, step: StepOptions, children: list[Outcome]) -> Task:
        """Return the task that builds a successful graph's result and completes the graph."""
        if step.is_tree:
            # The template is a tree of jobs. Its root is the only child, and supplies the result.
            return Task(
                job,
                lambda sources: self._complete(job, *sources[children[0].name].stored),
                children,
            )
        if step.result:  # The graph declares its own result.
            return self._plan_result(job, step, children)
        # By default, the result combines those of the steps that no completed step depends on.
        last_steps = [
            child
            for child in children
            if child.completed
            and not child.cleanup
            and child.number not in self._with_completed_dependent
        ]
        build = partial(step_rules.root_result, last_steps, is_step=step.kind is StepKind.TEMPLATE)
        inputs = step_rules.select_results(last_steps)  # Those that fit in the result's size limit.
        return Task(job, lambda sources: self._complete(job, *build(sources)), inputs)

    def _plan_result(self, job: Job, step: StepOptions, children: list[Outcome]) -> Task:
        """Complete a graph with the result that it declares. Its work is done, so a problem fails
        only the readers.
        """
        used = references.found_in(step.result)
        names, problem = (
            {reference.source for reference in used},
            step_rules.check_result_inputs(used, children),
        )

        def give_up(cause: str) -> None:
            self._complete(
                job, *step_rules.unavailable(f"the graph's result cannot be built: {cause}")
            )

        def build(results: Sources) -> None:
            try:
                sources, cost = outcomes.load(
                    self._tx, job, replace(step, reads=tuple(names)), children
                )
                self._spent += cost
                self._complete(
                    job, references.resolve(step.result, {**results, **sources}, MAX_RESULT_BYTES)
                )
            except SubstitutionError as error:
                give_up(str(error))

        if problem:
            return Task(job, lambda _: give_up(problem))
        return Task(
            job, build, [child for child in children if child.completed and child.name in names]
        )

    def _plan_stop(self, job: Job) -> Task | None:
        """Finish a node that is stopping or whose clean-up failed, once its children finish."""
        children = self._children[job.number]
        now = self._tx.now_ms
        has_unfinished_children = job.pending > 1  # `pending` is their number plus one.
        if has_unfinished_children:
            return None
        failed_cleanups = cleanup.failed_cleanups(job, children)
        if not failed_cleanups:
            return Task(job, lambda _: self._changes.append(cleanup.finish_stopped(job, now)))
        failed_steps = cleanup.failures(job, children)
        # The error message quotes the first failure of each kind, so the task needs those jobs.
        quoted_jobs = [failed_cleanups[0].number]
        if failed_steps:
            quoted_jobs.append(failed_steps[0].number)
        return Task(
            job,
            lambda _: self._fail_for_cleanup(job, failed_cleanups, failed_steps),
            jobs=quoted_jobs,
        )

    def _fail_for_cleanup(
        self, job: Job, failed_cleanups: list[Outcome], failed_steps: list[Outcome]
    ) -> None:
        """Fail a node with a message that gives its original error, if any, and the clean-up's.

        Args:
            failed_cleanups: Its failed clean-up steps, and children whose own clean-up failed.
            failed_steps: Its ordinary steps that failed before the clean-up.
        """
        first_failed_step = self._jobs.get(failed_steps[0].number) if failed_steps else None
        _, original_error = cleanup.outcome(job, failed_steps, first_failed_step)
        cause = self._jobs.get(failed_cleanups[0].number)
        noun = "clean-up step" if failed_cleanups[0].cleanup else "step"
        cleanup_error = step_rules.describe_failures(noun, failed_cleanups, cause)
        cause_ref = cause.ref if cause else None
        change = cleanup.fail(job, [original_error, cleanup_error], self._tx.now_ms, cause_ref)
        self._changes.append(change)

    def _plan_items(self, job: Job, node: NewNode, inputs: list[Outcome]) -> Task | None:
        """Return the task that advances a running loop, or None if it must wait for its items.

        The loop lets its next items run, or skips them if too many items have failed. It finishes
        when all of its items have.
        """
        has_unfinished_items = job.number in self._loop_progress
        if not has_unfinished_items:
            return self._plan_loop_end(job, node, inputs)
        # `failures` is 0 unless the loop has more failed items than it tolerates.
        failures, next_items = self._loop_progress[job.number]
        if failures:
            return Task(
                job, lambda _: self._skip_items(list(next_items), failures), jobs=list(next_items)
            )
        # Each item costs one unit of the budget. A later wave handles those that do not fit.
        if len(next_items) > self._units:
            self._tx.staged.graph_nodes.add(job.number)
        due = dict(list(next_items.items())[: self._units])
        if not due:
            return None
        return Task(job, partial(self._release_items, job, node, due), inputs, list(due))

    def _plan_loop_end(self, job: Job, node: NewNode, inputs: list[Outcome]) -> Task:
        """Return the task that completes or fails a loop whose items have all finished."""
        step = graph.step_of(node)
        items = sorted(self._children[job.number], key=lambda item: int(item.name))
        failed = step_rules.failed_items(items)
        completed = [item for item in items if item.completed]
        # The loop's result is an array of its items' results. Load them only if it can be built.
        tolerates_failures = len(failed) <= (step.max_failures or 0)
        results: list[Outcome] = []
        if tolerates_failures and step_rules.array_bytes(completed) <= MAX_RESULT_BYTES:
            # The task receives the items' results and the `inputs` in one mapping, by name. Prefix
            # each item's name with a dot, which no step name contains, so that they cannot collide.
            results = [item._replace(name=f".{item.name}") for item in completed]
        finish = partial(self._finish_items, job, node, items)
        first_failure = [item.number for item in failed[:1]]  # Its job supplies the loop's error.
        return Task(job, finish, [*inputs, *results], jobs=first_failure)

    def _with_outcomes(self, job: Job, step: StepOptions, results: Sources) -> Sources:
        if not step.reads:
            return results
        sources, cost = outcomes.load(self._tx, job, step, self._dependencies[job.number])
        self._spent += cost
        return {**results, **sources}

    def _start(self, job: Job, node: NewNode, results: Sources) -> None:
        """Start a step whose dependencies have finished, or skip it if its `when` is not met.

        `results` has the results of the steps that it refers to, by name.
        """
        step = graph.step_of(node)
        is_approval = step.kind is StepKind.SIGNAL
        sources = self._with_outcomes(job, step, results)
        if step.when:
            warning = step_rules.missing_result_warning(node.key, step.when, sources)
            if warning:
                reports.warn_in_flow(self._tx, job, warning)
            skip = step_rules.skip_for_condition(
                job, step.when, sources, self._tx.now_ms, is_approval=is_approval
            )
            if skip:
                self._changes.append(skip)
                return
        if step.kind is StepKind.JOB:
            # A payload without references to other steps is already final.
            unresolved_payload = node.job.data if references.in_payload(node.job) else None
            self._release(job, unresolved_payload, sources)
        elif is_approval:
            self._await_signal(job, step.timeout_ms)
        elif step.kind in _OWNERS:
            max_bytes = self._tx.limits.max_payload_bytes
            parameters = references.resolve(node.job.data, sources, max_bytes)
            self._open(job, node, parameters)
        else:
            self._start_loop(job, node, sources)

    def _start_loop(self, job: Job, node: NewNode, sources: Sources) -> None:
        """Start a loop, and add an item for each value in its list that does not have one yet.

        A retried loop can already have items. A later wave lets the items run.
        """
        values = step_rules.items_of(graph.step_of(node), sources)
        # An item's name is its index in the list.
        existing = {int(item.name) for item in self._children[job.number]}
        missing = {index: value for index, value in enumerate(values) if index not in existing}
        if missing:
            self._spent += self._expander.add_items(job, node, missing)
        self._set_payload(job, msgspec.json.encode(values))
        self._changes.append(step_rules.start(job, self._tx.now_ms, new_items=len(missing)))
        self._tx.staged.graph_nodes.add(job.number)

    def _open_item(self, job: Job, node: NewNode) -> None:
        ((_, parameters),) = sql.get_payloads(self._tx.db, [job.number])
        self._open(job, replace(node, job=replace(node.job, data=parameters)), parameters)

    def _open(self, job: Job, node: NewNode, parameters: bytes) -> None:
        """Start a graph, or make it wait if it needs a concurrency slot and none is free.

        A step that runs a template first gets that template's steps as children, unless it has
        them already. A graph that is being stopped gets no new children, and needs no slot.
        """
        step = graph.step_of(node)
        existing_children = self._children[job.number]
        added_count = 0
        if not existing_children and not job.is_stopping:
            # This also adds the template's first steps to `graph_nodes`, for a later wave to start.
            step, added_count, cost = self._expander.add_template(job, node, parameters)
            self._set_payload(job, parameters)
            self._spent += cost
        if step.concurrency:
            self._spent += _SLOT_UNITS
            may_start = job.is_stopping or slots.take(self._tx, job, step.concurrency)
            if not may_start:
                self._wait_for_slot(job, step.concurrency, added_count)
                return
        self._changes.append(
            step_rules.start(
                job, self._tx.now_ms, new_items=added_count, timeout_ms=step.timeout_ms
            )
        )
        if not added_count:
            # The existing children may all have finished, so let a later wave check the graph.
            self._tx.staged.graph_nodes.add(job.number)
        # Any unfinished children were waiting for the graph to start, and can now proceed.
        self._tx.staged.graph_nodes.update(
            child.number for child in existing_children if child.unfinished
        )

    def _wait_for_slot(self, job: Job, limit: RunLimit, added_count: int) -> None:
        """Start the timer that limits a graph's wait for a slot, unless it is already waiting.

        `added_count` is the number of children that the graph has just been given.
        """
        if job.awaits_slot:
            return
        self._changes.append(slot_rules.wait(job, limit, added_count, self._tx.now_ms))
        # If the graph is part of a clean-up, that clean-up's time limit may pause during the wait.
        cleanup_clocks.note_waiter(self._tx, job)

    def _begin_cleanup(self, job: Job, step: StepOptions) -> None:
        self._changes.append(cleanup.begin(job, step.cleanup_limit_ms, self._tx.now_ms))
        self._tx.staged.graph_nodes.update(
            child.number for child in self._children[job.number] if child.cleanup
        )

    def _skip_items(self, numbers: list[int], failures: int) -> None:
        items = (self._jobs[number] for number in numbers)
        self._changes += (step_rules.skip_item(item, failures, self._tx.now_ms) for item in items)

    def _await_signal(self, job: Job, timeout_ms: int) -> None:
        now = self._tx.now_ms
        if early := self._signals.get(job.number):
            started = replace(job, started_at_ms=now)
            self._changes.append(
                step_rules.complete(started, early[0].value, now, early[0].content_type)
            )
            self._spent += len(early[0].value) // BYTES_PER_UNIT
        else:
            self._changes.append(step_rules.start(job, now, timeout_ms=timeout_ms))

    def _release(self, job: Job, document: bytes | None, sources: Sources) -> None:
        tx = self._tx
        if document is not None and job.graph_flags & UNRESOLVED:
            self._set_payload(
                job, references.resolve(document, sources, tx.limits.max_payload_bytes)
            )
        self._changes.append(step_rules.release(job, tx.context))

    def _set_payload(self, job: Job, payload: bytes) -> None:
        self._payloads.append((job.number, payload))
        self._spent += len(payload) // BYTES_PER_UNIT

    def _release_items(
        self, job: Job, node: NewNode, due: Mapping[int, str], results: Sources
    ) -> None:
        """Give a loop's next items their payloads and let them run, until the budget is spent.

        `due` maps each item's job number to its index in the loop's list, as a string. `results`
        has the results of the steps that the loop refers to, by name. An item has the UNRESOLVED
        flag until its payload has been built.
        """
        step = graph.step_of(node)
        # `values` and `sources` are loaded when the first item needs them.
        values: list[msgspec.Raw] = []
        sources: Sources | None = None
        for number, index in due.items():
            if self._defer_if_over_budget(job):
                return
            item_job = self._jobs[number]
            payload = node.job.data
            try:
                if references.in_payload(node.job) and item_job.graph_flags & UNRESOLVED:
                    sources = sources or self._with_outcomes(job, step, results)
                    values = values or step_rules.items_of(step, sources)
                    item_value = Source(bytes(values[int(index)]))
                    # A reference to the current item is looked up under the empty name.
                    with_item = {**sources, "": item_value}
                    payload = references.resolve(
                        payload, with_item, self._tx.limits.max_payload_bytes
                    )
            except SubstitutionError as error:
                # Fail only this item. Failing the loop would leave the others waiting forever.
                self._changes.append(step_rules.fail(item_job, str(error), self._tx.now_ms))
                continue
            self._release_item(item_job, payload)

    def _release_item(self, item: Job, payload: bytes) -> None:
        """Let one item of a loop run. It gets `payload` unless it already has its final payload."""
        needs_payload = item.graph_flags & UNRESOLVED
        if needs_payload:
            self._set_payload(item, payload)
        if item.is_control_node:  # The item runs a template, which a later wave starts.
            self._changes.append(step_rules.admit(item, self._tx.now_ms))
            self._tx.staged.graph_nodes.add(item.number)
        else:
            self._release(item, document=None, sources={})

    def _finish_items(
        self, job: Job, node: NewNode, items: list[Outcome], sources: Sources
    ) -> None:
        """Complete a loop with its items' results, or fail it.

        It fails if an item was skipped, or if more items failed than it tolerates. An item that no
        longer exists counts as failed.
        """
        step = graph.step_of(node)
        present = {item.name for item in items}
        values = step_rules.items_of(step, self._with_outcomes(job, step, sources))
        expected = map(str, range(len(values)))  # An item's name is its index in the list.
        missing = [Outcome(number=0, name=name) for name in expected if name not in present]
        failed = step_rules.failed_items(items) + missing
        skipped = [item for item in items if item.reason in step_rules.SKIPPED]
        if skipped or len(failed) > (step.max_failures or 0):
            self._fail_by(job, "item", failed or skipped)
        else:
            self._complete(
                job, *step_rules.array_result([item for item in items if item.completed], sources)
            )

    def _complete(self, job: Job, result: bytes, content_type: str = "") -> None:
        self._changes.append(step_rules.complete(job, result, self._tx.now_ms, content_type))

    def _fail_by(self, job: Job, noun: str, failed: list[Outcome]) -> None:
        first = self._jobs.get(failed[0].number)
        self._changes.append(
            step_rules.fail_by_outcomes(job, noun, failed, first, self._tx.context)
        )
