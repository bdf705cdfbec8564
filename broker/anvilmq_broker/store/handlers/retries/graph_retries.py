"""Chooses the jobs that retrying a graph, a step or an item resets (rule 9.9)."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import graph, step_rules
from anvilmq_broker.domain.flows.template import Template, describe_version
from anvilmq_broker.domain.jobs.job import CLEANING, CLEANUP, UNRESOLVED, Gate, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import StepKind
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.retries import (
    done_steps,
    lost_workspaces,
    missing_records,
    undone_steps,
)
from anvilmq_broker.store.handlers.retries.graph_index import Changes, GraphIndex, reachable
from anvilmq_broker.store.rows import graph_rows, template_rows
from anvilmq_broker.store.transaction import Transaction

_UNSUCCESSFUL: Final = (State.FAILED, State.CANCELLED)
_NESTING: Final = (StepKind.TEMPLATE, StepKind.FOR_EACH)


class ReopenedRun(msgspec.Struct, frozen=True):
    """A finished run of a template that a retry continues. `members` are the numbers of its jobs,
    apart from calls.
    """

    template: str
    members: list[int]


class Reset(NamedTuple):
    """The changes that a retry makes to a graph, or to jobs outside graphs.

    Attributes:
        jobs: The jobs to reset, in the order in which they are queued.
        restarted: The jobs among them that start from scratch, each with the options that apply
            when it is released.
        removed: The items and other descendants of those jobs.
        templates: The current template of each graph that continues, or None if a graph around it
            pins that.
        nesting_steps: For each of those graphs that is a run of its own without a template, the
            steps that may run one.
        graphs: The nodes of graphs whose outcomes depend on the retry, whether or not they have
            finished.
        reopened: The runs among the jobs, which may have to take a slot again.
        is_plain_tree: Whether the flow is known to have no graph or durable handler, and so no
            slots or saved steps.
        markable: In a retry that marks steps as done, the other unsuccessful steps that it could
            also mark.
        warnings: Sentences to show to the user.
        workspace_expiries: When each workspace that the retry needs will expire.
    """

    jobs: Sequence[Job]
    restarted: Mapping[int, Gate] = {}
    removed: Sequence[Job] = ()
    templates: Mapping[int, Template | None] = {}
    nesting_steps: Mapping[int, list[int]] = {}
    graphs: frozenset[int] = frozenset()
    reopened: Mapping[int, ReopenedRun] = {}
    is_plain_tree: bool = False
    markable: frozenset[int] = frozenset()
    warnings: Sequence[str] = ()
    workspace_expiries: Sequence[int] = ()


class StoredGraph(GraphIndex):
    """Plans retries in one flow.

    A retry either restarts a node from scratch, or resumes it with the children and checkpoints
    that it already has.
    """

    def __init__(self, tx: Transaction, root: JobRef, nodes: Sequence[Job] | None = None) -> None:
        super().__init__(tx, root, nodes)
        # The steps that the retry marks as done instead of running, and those that get no result.
        self._marked_done: set[int] = set()
        self._without_result: set[int] = set()

    def plan(
        self,
        targets: Sequence[Job],
        allowed: list[str] | None,
        *,
        restart: bool = False,
        is_named: bool = False,
    ) -> Reset | Rejection:
        """Decide which jobs a retry resets and which it deletes, without writing anything.

        Args:
            targets: The finished steps and items to retry. Passing a graph's root retries all of
                its failed steps.
            allowed: The queue patterns that the caller may access, or None for all queues.
            restart: Whether the targets start from scratch. Later steps that depend on them
                always do.
            is_named: Whether the request names the targets by ID.
        """
        if (rejection := self._check_queues(allowed)) is not None:
            return rejection
        for target in targets:
            if (rejection := missing_records.check_ancestors(self, target)) is not None:
                return rejection
        chosen = self._choose(targets)
        chosen_and_ancestors = {node for number in chosen for node in self.path(number)}
        # A graph that is stopping its steps or running its clean-up steps must finish that first.
        if (owner := self._find_cleaning(chosen_and_ancestors)) is not None:
            return rejections.cleaning_up(owner)

        # A restarted node starts from scratch, so its descendants are deleted. The other nodes keep
        # their progress.
        forced_restarts = targets if restart else ()
        restarted = self._restarted(chosen, chosen_and_ancestors, forced_restarts)
        removed = self.descendants(restarted)
        removed_numbers = {job.number for job in removed}
        reopened = {number for number in chosen_and_ancestors if self.jobs[number].terminal}
        to_reset = self._jobs_to_reset(chosen | reopened | restarted, removed_numbers)
        if (rejection := self._check_idle(to_reset, removed)) is not None:
            return rejection
        reset_numbers = {job.number for job in to_reset}
        changes = Changes(reset_numbers, restarted, removed_numbers, self._marked_done)
        outlook = self._check_inputs(targets, changes, is_named=is_named)
        if isinstance(outlook, Rejection):
            return outlook
        start_options = {
            job.number: self._start_options(job) for job in to_reset if job.number in restarted
        }

        # The graphs that resume switch to the current versions of their templates.
        to_run = reset_numbers - self._marked_done
        templates = self._current_templates(
            chosen_and_ancestors - restarted, to_run, removed_numbers
        )
        if isinstance(templates, Rejection):
            return templates
        nesting_steps = self._nesting_steps(templates)
        runs = self._reopened_runs(job for job in to_reset if job.number not in restarted)
        children_first = to_reset[::-1]
        return Reset(
            jobs=children_first,
            restarted=start_options,
            removed=removed,
            templates=templates,
            nesting_steps=nesting_steps,
            graphs=frozenset(chosen_and_ancestors),
            reopened=runs,
            warnings=outlook.warnings,
            workspace_expiries=outlook.expiries,
        )

    def _check_inputs(
        self, targets: Sequence[Job], changes: Changes, *, is_named: bool
    ) -> lost_workspaces.Outlook | Rejection:
        """Reject a retry that lacks jobs or files that it needs, or else return its warnings."""
        about_jobs = missing_records.check(self, targets, changes, is_named=is_named)
        if isinstance(about_jobs, Rejection):
            return about_jobs
        about_files = lost_workspaces.check(self, changes)
        if isinstance(about_files, Rejection):
            return about_files
        about_results = missing_records.warn_of_missing_results(self, self._without_result, changes)
        about_cleanup = undone_steps.warnings(self, changes)
        warnings = [*about_jobs, *about_files.warnings, *about_results, *about_cleanup]
        return about_files._replace(warnings=warnings)

    def _check_queues(self, allowed: list[str] | None) -> Rejection | None:
        """Reject a retry unless the `allowed` patterns cover the queue of every job and step."""
        queues = [
            *(job.queue for job in self.jobs.values()),
            *(info.queue for info in self.step_infos.values()),
        ]
        return queue_scope.check_queues(set(queues), allowed)

    def _jobs_to_reset(self, affected: set[int], removed: set[int]) -> list[Job]:
        """Return the affected jobs that need a reset, oldest first, except those being removed."""
        still_stored = affected & self.jobs.keys()  # Retention may have deleted some steps.
        candidates = [self.jobs[number] for number in sorted(still_stored - removed)]
        # A step that is still waiting for its dependencies has nothing to reset.
        return [job for job in candidates if _has_progressed(job)]

    def _nesting_steps(self, templates: Mapping[int, Template | None]) -> dict[int, list[int]]:
        """Map each graph that was added without a template to its steps that may run a template.

        `templates` has the template of each resumed graph, or None, by job number.
        """
        nesting_steps = {}
        for number, template in templates.items():
            if template is None and self.kind(number) is StepKind.ROOT:
                steps = self.steps[number].values()
                nesting_steps[number] = [step for step in steps if self.kind(step) in _NESTING]
        return nesting_steps

    def plan_with_done(
        self,
        root: Job,
        steps: Mapping[str, Job],
        with_result: Collection[int],
        allowed: list[str] | None,
    ) -> Reset | Rejection:
        """Plan a retry of the whole graph in which `steps` are marked as done, or return a
        rejection.

        Those steps do not run again, so they keep their children and checkpoints. The plan's
        `markable` lists the other failed or cancelled steps that the user could also mark as done.
        `with_result` has the numbers of the steps that the request gives a result.
        """
        for name, step in steps.items():
            if obstacle := self._obstacle_to_done(root, step):
                return done_steps.rejection_for(name, obstacle)
        self._marked_done = {step.number for step in steps.values()}
        self._without_result = self._marked_done.difference(with_result)
        reset = self.plan([root, *steps.values()], allowed)
        if isinstance(reset, Rejection):
            return reset
        resumed = {job.number for job in reset.jobs} - reset.restarted.keys()
        for name, step in steps.items():
            # If the retry reruns a step that this one depends on, this step's inputs may change. It
            # must then run again from scratch, so it cannot be marked as done.
            if step.number not in resumed:
                return done_steps.rejection_for(
                    name, "the retry repeats a step before it; repair that step first"
                )
        others = [self.jobs[number] for number in resumed - self._marked_done]
        markable = frozenset(
            job.number
            for job in others
            if job.state in _UNSUCCESSFUL and not self._obstacle_to_done(root, job)
        )
        return reset._replace(markable=markable)

    def _obstacle_to_done(self, root: Job, step: Job) -> str | None:
        """Return why no retry of the graph can mark a step as done, or None."""
        if obstacle := done_steps.obstacle_of(step):
            return obstacle
        outermost_graph = self.path(step.number)[-1]
        if outermost_graph != root.number:
            return "a handler called its graph; retry the caller instead"
        if not all(job.terminal for job in self.descendants([step.number])):
            return "it has unfinished children; wait for them, or cancel them first"
        return None

    def _reopened_runs(self, resumed: Iterable[Job]) -> dict[int, ReopenedRun]:
        """Return the finished runs of graph templates among the resumed jobs, by job number.

        These runs may need a concurrency slot again. A template that is a plain tree of jobs has no
        slots.
        """
        runs = {}
        for job in resumed:
            steps = self.steps[job.number].values()
            if not job.terminal or not steps:
                continue
            # A run of a plain tree is also stored as a graph. Its only step is the tree's root job.
            is_plain_tree = any(map(self._is_tree_root, steps))
            if is_plain_tree:
                continue
            if name := self._template_name(job.number):
                runs[job.number] = ReopenedRun(name, list(self._members(job.number)))
        return runs

    def _members(self, parent: int) -> Iterator[int]:
        """Yield a node's descendants, except the jobs that handlers called and their subtrees."""
        for child in self.children[parent]:
            if not self.jobs[child].called:
                yield child
                yield from self._members(child)

    def _template_name(self, number: int) -> str:
        """Return the name of the template that a step or a flow's root runs, or an empty string if
        there is none.
        """
        name: str | None = self.step_infos[number].template or sql.template_of_flow(
            self.tx.db, number
        )
        return name or ""

    def _choose(self, targets: Sequence[Job]) -> set[int]:
        """Return the numbers of the nodes that must run again.

        These are the targets and the failed nodes inside them. If a target is an item of a loop,
        the items that the loop skipped are added. A target that is a graph's root is normally left
        out, because only its failed steps need to run.
        """
        non_roots = {job.number for job in targets if self.kind(job.number) is not StepKind.ROOT}
        chosen = non_roots | {number for job in targets for number in self._failures(job)}
        # Include a root after all if its clean-up failed, or if it was cancelled or timed out. It
        # may have no failed step, and the retry would then have nothing to reset.
        chosen |= {
            job.number for job in targets if job.finish_reason == FinishReason.CLEANUP_FAILED
        }
        chosen |= {
            job.number
            for job in targets
            if job.terminal and (job.cancel_requested or job.timed_out)
        }
        # Items of one loop have the same siblings, so one target per parent is enough.
        one_per_parent = {self.parents.get(number): number for number in non_roots}
        return chosen | {
            skipped
            for number in one_per_parent.values()
            for skipped in self._skipped_siblings(number)
        }

    def _restarted(self, chosen: set[int], path: set[int], forced: Sequence[Job]) -> set[int]:
        """Return the nodes that start from scratch, because their inputs may change or the caller
        asks for it.
        """
        roots = {job.number for job in forced if self.kind(job.number) is StepKind.ROOT}
        restarted = reachable(path, self.dependents) | {
            number for number in chosen if self._keeps_old_result(number)
        }
        restarted |= {job.number for job in forced} - roots
        restarted |= {number for number in path if self.parents.get(number) in roots}
        # Only its template can recreate the children of a tree's root.
        tree_roots = filter(self._is_tree_root, restarted & self.jobs.keys())
        return restarted | {self.parents[number] for number in tree_roots}

    def _check_idle(self, reset: list[Job], removed: list[Job]) -> Rejection | None:
        """Reject a retry that would reset or remove a job that is running or has yet to clean
        up.
        """
        steps = [job.number for job in reset if job.number in self.step_names]
        for job in (*reset, *removed, *self.descendants(steps)):
            if job.state is State.ACTIVE:
                return rejections.step_active(job, self._step_name(job.number))
        # An unfinished clean-up step must not be deleted, or its work would never be done. The
        # exception is a step in a graph that is still waiting for a slot, because nothing has run
        # there that needs cleaning up.
        awaiting_slot = [job.number for job in self.jobs.values() if job.awaits_slot]
        unstarted = reachable(awaiting_slot, self.children)
        for job in removed:
            is_pending_cleanup = job.graph_flags & CLEANUP and not job.terminal
            if is_pending_cleanup and job.number not in unstarted:
                return rejections.cleaning_up(self.jobs[self.parents[job.number]])
        return None

    def _current_templates(
        self, resumed: set[int], reset: set[int], removed: set[int]
    ) -> dict[int, Template | None] | Rejection:
        """Return the template that each resumed graph switches to, by job number (rule 9.13).

        A run is *pinned* if its template has `updatePolicy: NewRuns`. It then keeps one revision of
        that template and of each nested template. A graph inside a pinned run uses the outer run's
        revisions, so its value is None. The value is also None for a graph without a template.

        The retry is rejected in two cases. A run required a template version that is no longer
        current, or a pinned graph still has to run a step that has been removed from its template.

        Args:
            resumed: The nodes that the retry continues without restarting them.
            reset: The jobs that run again.
            removed: The jobs that the retry deletes.
        """
        templates: dict[int, Template | None] = {}
        pinned: set[int] = set()
        unfinished = {job.number for job in self.jobs.values() if not job.terminal}
        yet_to_run = (reset | unfinished) - removed
        find_template = cache(partial(template_rows.find, self.tx.db))
        # Parents have lower numbers, so each is visited before its children.
        for number in sorted(yet_to_run & self.step_infos.keys()):
            # A graph that a handler called is a separate run, so it inherits nothing.
            inherits_pin = self.parents.get(number) in pinned and not self.jobs[number].called
            if inherits_pin:
                pinned.add(number)
            is_graph = bool(self.steps[number])
            is_affected = inherits_pin or number in resumed
            if not is_graph or not is_affected:
                continue
            name = self._template_name(number)
            current = find_template(name) if name else None
            if name:
                rejection = self._check_version(number, name, current)
                if rejection is not None:
                    return rejection
            templates[number] = None if inherits_pin else current
            has_own_pin = current and current.spec.pins_runs
            if inherits_pin or has_own_pin:
                pinned.add(number)
                rejection = self._check_steps_defined(number, name, current, yet_to_run)
                if rejection is not None:
                    return rejection
        return templates

    def _check_steps_defined(
        self, number: int, name: str, current: Template | None, yet_to_run: set[int]
    ) -> Rejection | None:
        """Reject a retry if a graph has yet to run a step that its template, called `name`, no
        longer defines.

        `current` is None if the template has been deleted.
        """
        defined: set[str] = set()
        if current:
            # A template that is a plain tree of jobs runs as one step, which has the template's
            # name.
            defined = {node.key if node.step else name for node in current.spec.nodes}
        for step_name, step_number in self.steps[number].items():
            if step_number in yet_to_run and step_name not in defined:
                message = f"template {name!r} no longer has the step {step_name!r}; restore it, or start a new run"
                return Rejection("JOB_STATE", message)
        return None

    def _check_version(self, number: int, name: str, current: Template | None) -> Rejection | None:
        """Reject a retry that would move a run from the version that it requires to another one."""
        if self.kind(number) is not StepKind.ROOT:
            return None
        required = graph.step_of(graph_rows.definitions(self.tx.db, [number])[number]).version
        if not required or (current and current.spec.version == required):
            return None
        return Rejection(
            "JOB_STATE",
            f"{describe_version(name, current, required)}; restore it, or start a new run",
        )

    def _find_cleaning(self, path: set[int]) -> Job | None:
        """Return a graph that has stopped its steps or is cleaning up after them, if the retry
        would reset one.
        """
        for number in path:
            parent = self.jobs.get(self.parents.get(number, 0))
            is_ending = (
                parent
                and not parent.terminal
                and (parent.is_stopping or parent.graph_flags & CLEANING)
            )
            if is_ending and not self.jobs[number].graph_flags & CLEANUP:
                return parent
        return None

    def _failures(self, parent: Job) -> Iterator[int]:
        """Yield the numbers of the failed and cancelled descendants that a retry of this node must
        run again.

        An optional step that failed is left out, because it does not fail its graph. An optional
        step that was only cancelled because its parent was stopped is included, because it never
        had the chance to finish.
        """
        if parent.number in self._marked_done or parent.state is State.COMPLETED:
            return
        was_stopped = parent.state is State.CANCELLED or parent.timed_out or parent.cancel_requested
        was_stopped |= parent.finish_reason in (
            FinishReason.DEADLINE_EXCEEDED,
            FinishReason.SLOT_TIMEOUT,
        )
        for number in self.children[parent.number]:
            job = self.jobs[number]
            is_step = number in self.step_names
            if is_step:
                is_failure = self._step_counts_as_failed(job, parent_was_stopped=was_stopped)
            else:
                is_failure = job.state in _UNSUCCESSFUL
            if is_failure:
                yield job.number
            # An unfinished control node, such as a running graph or loop, can already have failed
            # children.
            may_contain_failures = is_failure if job.terminal else job.is_control_node
            if may_contain_failures:
                yield from self._failures(job)

    def _step_counts_as_failed(self, step: Job, *, parent_was_stopped: bool) -> bool:
        """Return whether a step's outcome fails its graph, so that a retry must run it again.

        A step that is being cancelled is treated as already cancelled. If its parent was stopped,
        even an optional step is treated as required, unless it had already failed.
        """
        was_interrupted = parent_was_stopped and step.state is not State.FAILED
        optional = self.step_infos[step.number].optional and not was_interrupted
        is_being_cancelled = step.cancel_requested and not step.terminal
        state = State.CANCELLED if is_being_cancelled else step.state
        outcome = step_rules.Outcome(
            step.number,
            name="",
            optional=optional,
            state=state,
            reason=step.finish_reason,
        )
        return outcome.counts_as_failed

    def _skipped_siblings(self, number: int) -> list[int]:
        """Return the items that a loop skipped after too many failures, if this is one of its
        items.
        """
        loop = self.parents.get(number, 0)
        items = self.children[loop] if self.kind(loop) is StepKind.FOR_EACH else []
        skipped = [item for item in items if self.jobs[item].finish_reason in step_rules.SKIPPED]
        return [node for item in skipped for node in (item, *self._failures(self.jobs[item]))]

    def _is_tree_root(self, number: int) -> bool:
        """Return whether a step is the root job of a template that is a plain tree of jobs."""
        return (
            number in self.step_infos
            and self.kind(number) is StepKind.JOB
            and bool(self.step_infos[number].template)
        )

    def _start_options(self, job: Job) -> Gate:
        """Return the delay, expiry and LIFO options that apply when a restarted job is queued.

        A step takes them from its stored definition. Any other job uses the options in `job.gate`,
        or the defaults if it has none.
        """
        if job.number in self.step_infos:
            return Gate(*self.step_infos[job.number].gate)
        return job.gate or Gate()

    def _keeps_old_result(self, number: int) -> bool:
        """Return whether a completed node must start from scratch to produce a new result.

        If it only resumed, a loop or a nested run would reuse its children's results, and a durable
        handler would reuse its saved steps.
        """
        if number in self._marked_done:
            return False
        has_children = self.kind(number) in (StepKind.FOR_EACH, StepKind.TEMPLATE)
        reuses_results = has_children or self.jobs[number].durable
        return reuses_results and self.jobs[number].state is State.COMPLETED

    def _step_name(self, number: int) -> str:
        while number not in self.step_names and number in self.parents:
            number = self.parents[number]
        return self.step_names.get(number) or self.jobs[number].name


def _has_progressed(job: Job) -> bool:
    """Return whether there is anything to reset, because the job is no longer waiting for its
    dependencies.
    """
    return job.awaits_slot or not (job.is_held and job.graph_flags & UNRESOLVED)
