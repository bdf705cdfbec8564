"""Decides what a retry does, without changing anything (rules 1.5, 9.9 and 10.6).

Each kind of request chooses its jobs and describes them in `Reset` objects. A *call* is a child job
that a durable handler started and awaited. `build` adds the calls whose failures made the chosen
jobs fail, and checks the whole plan.

A job has `graph_flags` only if it is a node of a graph (a DAG of steps). `allowed` lists the queue
patterns that the request may access, or is None for all queues.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Gate, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import DoneSteps, RetryFlow
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import ChildFailure, FinishReason, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.adding import custom_ids
from anvilmq_broker.store.handlers.changes import receipts, reservations
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.durable import calls, failures
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.retries import (
    done_steps,
    handled_failures,
    repeated_work,
    retried_ticks,
    retry_slots,
)
from anvilmq_broker.store.handlers.retries.graph_retries import Reset, StoredGraph
from anvilmq_broker.store.handlers.retries.retry_slots import SlotPlan
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.handlers.trees.ancestry import Ancestry
from anvilmq_broker.store.rows import approval_rows
from anvilmq_broker.store.transaction import Transaction


class Plan(NamedTuple):
    """A retry that has passed every check.

    Attributes:
        chosen: The changes that the request asks for.
        calls: The changes to the calls that made those jobs fail, innermost first.
        done: The steps among the chosen jobs that are marked as done instead of running.
        already_done: The names of the steps that the request marks as done again.
        done_results: The results of the steps in `done` that get one, by job number.
        tick_warnings: How the retry conflicts with a scheduler or with another run of its tick.
        incomplete_parents: The chosen jobs that run without the child that failed them.
        order_warnings: Which jobs may run after a later job of their group.
    """

    chosen: Sequence[Reset] = ()
    calls: Sequence[Reset] = ()
    slots: SlotPlan = SlotPlan()
    done: Sequence[Job] = ()
    already_done: tuple[str, ...] = ()
    done_results: Mapping[int, bytes] = {}
    tick_warnings: tuple[str, ...] = ()
    incomplete_parents: Sequence[Job] = ()
    order_warnings: tuple[str, ...] = ()

    @property
    def warnings(self) -> tuple[str, ...]:
        """Sentences to show to the user."""
        of_resets = (warning for reset in self.resets for warning in reset.warnings)
        of_handlers = repeated_work.returned_handlers(self.resets, self.done)
        of_parents = (
            f"job {ids.encode(parent.created_ms, parent.number)} runs without the result of the "
            "child that failed it; to run both, retry their flow"
            for parent in self.incomplete_parents
        )
        return (
            *self.slots.warnings,
            *of_resets,
            *of_parents,
            *of_handlers,
            *self.tick_warnings,
            *self.order_warnings,
        )

    @property
    def resets(self) -> list[Reset]:
        """All changes, in the order in which they are applied."""
        return [*self.calls, *self.chosen]

    @property
    def retried_count(self) -> int:
        """The number of chosen jobs that run again. Called jobs and steps that are marked as done
        do not count.
        """
        return sum(len(reset.jobs) for reset in self.chosen) - len(self.done)

    @property
    def pinned_templates(self) -> tuple[str, ...]:
        """The sorted names of the templates whose current revisions the retried runs become pinned
        to.
        """
        # A graph's entry is None if it has no template of its own to switch to.
        templates = (template for reset in self.resets for template in reset.templates.values())
        return tuple(
            sorted(
                {template.name for template in templates if template and template.spec.pins_runs}
            )
        )


def for_job(tx: Transaction, command: RetryJob) -> Plan | Rejection:
    """Plan the retry of a finished job or step, or the restart of a durable job that is on hold.

    A job is on hold, and so unfinished, while its handler's code does not fit its checkpoints (rule
    10.11).
    """
    job = tx.load(command.ref)
    if job is None:
        return rejections.job_not_found(command.ref)
    is_running = job.token is not None
    is_on_hold_and_idle = job.on_hold and not is_running
    # A request that sets `if_state` applies only to a job in that finished state. A job on hold is
    # unfinished, so such a request is rejected below.
    if is_on_hold_and_idle and command.restart and not command.if_state:
        # An unfinished job still has its unique keys and its run's slot, so the checks in `build`
        # are not needed.
        restart = _restart(tx, job, command.allowed)
        return restart if isinstance(restart, Rejection) else Plan([restart])
    if not job.terminal:
        return rejections.job_state(job, "finished jobs")
    if command.if_state not in (0, job.state):
        return rejections.job_state(job, f"{State(command.if_state).name.lower()} jobs")
    return _for_finished_job(tx, job, command)


def _for_finished_job(tx: Transaction, job: Job, command: RetryJob) -> Plan | Rejection:
    """Plan the retry of a finished job or graph node. With `restart`, it starts from scratch."""
    if job.graph_flags:
        assert job.flow is not None
        reset = StoredGraph(tx, job.flow).plan(
            [job], command.allowed, restart=command.restart, is_named=True
        )
    elif command.restart:
        reset = _restart(tx, job, command.allowed)
    else:
        reset = Reset([job])
    plan = build(tx, [reset], command.allowed)
    if isinstance(plan, Plan) and not plan.retried_count:
        # Retrying a graph's root means retrying its failed steps, and this graph has none.
        return rejections.job_state(
            job, "flows in which a step failed; retry one of its steps instead"
        )
    return plan


def _restart(tx: Transaction, job: Job, allowed: list[str] | None) -> Reset | Rejection:
    """Plan to run a job from scratch and delete the jobs that it called. Reject this if they cannot
    be deleted.
    """
    removed = calls.called_jobs(tx, job) if job.durable else []
    if (rejection := removals.check(removed, allowed, force=False)) is not None:
        return rejection
    no_start_options = Gate()  # No delay, expiry or LIFO.
    return Reset([job], restarted={job.number: no_start_options}, removed=removed)


def for_flow(tx: Transaction, command: RetryFlow) -> Plan | Rejection:
    """Plan the retry of a flow's failed and cancelled nodes.

    A flow is either a graph or a tree of jobs. For a graph, `command.done` may name steps to mark
    as done instead of running them again.
    """
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return rejections.flow_not_found(command.flow)
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return rejection
    first = nodes[0]  # This is the root, unless retention has deleted the root.
    # A graph that a durable handler called is only a branch of that handler's tree of jobs. It can
    # come first here once the handler's job has been deleted.
    is_graph_flow = first.graph_flags != 0 and not first.called
    if not is_graph_flow:
        if command.done is not None:
            return done_steps.rejection_for(
                command.done.names[0], "the flow is not a graph; retry it instead"
            )
        return _for_tree(tx, nodes, command)
    is_root_deleted = first.level > 1  # A root has level 1.
    if is_root_deleted:
        return rejections.graph_incomplete(first)
    if command.done is not None:
        return _for_done_steps(tx, nodes, command, command.done)
    reset = StoredGraph(tx, command.flow, nodes).plan([first], command.allowed)
    return build(tx, [reset], command.allowed)


def _for_tree(tx: Transaction, nodes: list[Job], command: RetryFlow) -> Plan | Rejection:
    """Plan the retry of the failed and cancelled jobs of a flow that is a tree, children first.

    Its durable handlers may have called other jobs and graphs. A call is not retried if its caller
    caught the failure.
    """
    failed = [job for job in reversed(nodes) if job.state in (State.FAILED, State.CANCELLED)]
    if not any(job.durable or job.graph_flags for job in nodes):
        return build(tx, [Reset(failed, is_plain_tree=True)], command.allowed)
    failed = failures.without_handled_calls(tx, failed, nodes)
    # Leave out the jobs inside called graphs, because `StoredGraph.plan` chooses which of those to
    # retry.
    inside_graphs: set[int] = set()
    for job in nodes:
        if job.called and job.graph_flags and job.number not in inside_graphs:
            inside_graphs.update(node.number for node in subtrees.descendants(tx, job))
    outside = [job for job in failed if job.number not in inside_graphs]
    resets: list[Reset | Rejection] = []
    if called_graphs := [job for job in outside if job.called and job.graph_flags]:
        resets.append(StoredGraph(tx, command.flow, nodes).plan(called_graphs, command.allowed))
    ordinary_jobs = [job for job in outside if not job.graph_flags]
    resets.append(Reset(ordinary_jobs))
    return build(tx, resets, command.allowed)


def _for_done_steps(
    tx: Transaction, nodes: list[Job], command: RetryFlow, done: DoneSteps
) -> Plan | Rejection:
    """Plan a flow's retry that marks some steps as done.

    Those steps are reset with the rest of the flow, and then completed before their graph can run
    them.
    """
    steps = done_steps.find(tx, nodes, done)
    if isinstance(steps, Rejection):
        return steps
    if not steps.to_mark:
        return Plan(already_done=steps.already_done)
    root = nodes[0]
    reset = StoredGraph(tx, command.flow, nodes).plan_with_done(
        root, steps.to_mark, steps.results, command.allowed
    )
    plan = build(tx, [reset], command.allowed, list(steps.to_mark.values()))
    if isinstance(plan, Rejection):
        return plan
    return plan._replace(already_done=steps.already_done, done_results=steps.results)


def build(
    tx: Transaction,
    resets: Sequence[Reset | Rejection],
    allowed: list[str] | None,
    done: Sequence[Job] = (),
) -> Plan | Rejection:
    """Combine resets into a retry plan, or return the first rejection.

    The plan also retries the calls that made the chosen jobs fail. Calls whose failures were caught
    are left out of a graph's reset, because their handlers have moved on. `done` has the steps that
    are marked as done instead of running.

    The retry is rejected if:

    - `resets` contains a rejection, or a called graph cannot be retried. A called graph outside the
      `allowed` queues is left out instead.
    - A job cannot take back its singleton key or deduplication ID.
    - `retry_slots.plan` rejects it, for example because a run needs one of its template's
      concurrency slots at once and none is free.
    """
    chosen = []
    for reset in resets:
        if isinstance(reset, Rejection):
            return reset
        chosen.append(_without_handled_calls(tx, reset))
    call_resets = _plan_calls(tx, chosen, allowed, {step.number for step in done})
    if isinstance(call_resets, Rejection):
        return call_resets
    chosen = [_warn_of_new_holders(tx, reset, done) for reset in chosen]
    call_resets = [_warn_of_new_holders(tx, reset, done) for reset in call_resets]
    retried = {job.number for reset in (*call_resets, *chosen) for job in reset.jobs}
    everything = [*call_resets, *chosen]
    conflicts = key_conflicts(tx, [job for reset in everything for job in reset.jobs])
    if conflicts:
        return next(iter(conflicts.values()))
    slots = retry_slots.plan(tx, everything, allowed)
    if isinstance(slots, Rejection):
        return slots
    jobs = [job for reset in chosen for job in reset.jobs]
    return Plan(
        chosen,
        call_resets,
        slots,
        done,
        tick_warnings=retried_ticks.warnings(tx, jobs),
        incomplete_parents=incomplete_parents(tx, jobs, retried),
    )


def _warn_of_new_holders(tx: Transaction, reset: Reset, done: Sequence[Job]) -> Reset:
    """Add a warning for each repeated job whose custom ID has passed to another job."""
    done_numbers = {step.number for step in done}
    repeated = [job for job in (*reset.jobs, *reset.removed) if job.number not in done_numbers]
    return reset._replace(warnings=(*reset.warnings, *custom_ids.retry_warnings(tx, repeated)))


def incomplete_parents(tx: Transaction, jobs: Sequence[Job], retried: set[int]) -> list[Job]:
    """Return the parents in trees that would run without a child whose failure must fail them.

    That child has been removed, or is still unsuccessful and is not among the `retried` jobs.
    """
    parents = {job.number: job for job in jobs if job.flow and not job.graph_flags}
    if not parents:
        return []
    incomplete = set[int]()
    children = set[int]()
    edges = sql.child_edges(tx.db, sorted(parents), subtrees.NO_LIMIT)
    for parent, child, failure_policy, state in edges:
        children.add(child)
        stays_unsuccessful = state in (State.FAILED, State.CANCELLED) and child not in retried
        if failure_policy == ChildFailure.FAIL_PARENT and stays_unsuccessful:
            incomplete.add(parent)
    for job in parents.values():
        cause = job.caused_by if job.finish_reason == FinishReason.CHILD_FAILED else None
        if cause is not None and cause.number not in children:
            incomplete.add(job.number)
    return [parents[number] for number in sorted(incomplete)]


def _without_handled_calls(tx: Transaction, reset: Reset) -> Reset:
    """Remove from a graph's reset the called jobs whose failures were caught by the handlers that
    called them.

    Those handlers have moved on, so the calls must not run again. A reset that involves no graph is
    returned unchanged.
    """
    if not reset.graphs:
        return reset
    return reset._replace(
        jobs=failures.without_handled_calls(tx, jobs=reset.jobs, nodes=reset.jobs)
    )


def _plan_calls(
    tx: Transaction, chosen: Sequence[Reset], allowed: list[str] | None, done: set[int]
) -> list[Reset] | Rejection:
    """Plan the retries of the calls that made the chosen jobs fail, at any depth. Return them
    innermost first.

    `done` has the numbers of the steps that are marked as done instead of running.
    """
    planned = {job.number for reset in chosen for job in reset.jobs}
    call_resets: list[Reset] = []
    to_search = list(chosen)
    while to_search:
        outer = to_search.pop()
        # A restarted job makes new calls, and a step that is marked as done makes none.
        callers = [
            job
            for job in outer.jobs
            if job.number not in outer.restarted and job.number not in done
        ]
        if (stopping := calls.find_stopping(tx, callers)) is not None:
            return rejections.call_stopping(stopping)
        called = [
            job for job in failures.failed_calls(tx, callers, allowed) if job.number not in planned
        ]
        planned.update(job.number for job in called)
        if ordinary_jobs := [job for job in called if not job.graph_flags]:
            call_resets.append(Reset(ordinary_jobs))
        # `failed_calls` follows nested calls, but stops at a graph. Plan each graph, and search its
        # steps later.
        for flow, roots in _graphs_by_flow(called).items():
            reset = StoredGraph(tx, flow).plan(roots, allowed)
            if isinstance(reset, Rejection):
                if reset.reason == "SCOPE_MISSING":
                    # The token cannot access this graph's queues, so the graph is not retried. The
                    # handler that called it will see the same failure again.
                    continue
                return reset
            reset = _without_handled_calls(tx, reset)
            planned.update(job.number for job in reset.jobs)
            call_resets.append(reset)
            to_search.append(reset)
    return call_resets[::-1]


def _graphs_by_flow(jobs: Sequence[Job]) -> dict[JobRef, list[Job]]:
    """Group the jobs that are nodes of graphs by their flow, and leave out the other jobs."""
    by_flow = defaultdict[JobRef, list[Job]](list)
    for job in jobs:
        if job.graph_flags and job.flow is not None:
            by_flow[job.flow].append(job)
    return by_flow


def rejected_approvals(tx: Transaction, plan: Plan) -> list[Job]:
    """Return the approvals that someone has rejected, and that a plan would ask for again."""
    candidates = {
        job.number: job
        for reset in plan.resets
        for job in (*reset.jobs, *reset.removed)
        if job.is_control_node and job.state is State.CANCELLED
    }
    decisions = approval_rows.decisions(tx.db, sorted(candidates))
    return [candidates[number] for number in sorted(decisions) if not decisions[number].approved]


def keep_rejections(tx: Transaction, plan: Plan | Rejection) -> Plan | Rejection:
    """Refuse a plan that reopens a rejected approval. That needs a request naming its target."""
    if isinstance(plan, Rejection):
        return plan
    rejected = rejected_approvals(tx, plan)
    if not rejected:
        return plan
    path = Ancestry(tx, rejected).path(rejected[0].number)
    return Rejection(
        "JOB_STATE",
        f"approval {path!r} was rejected; to ask for it again, retry its flow by its ID",
    )


def key_conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Return a rejection for each job that cannot regain one of its keys or IDs."""
    conflicts = custom_ids.conflicts(tx, jobs) | receipts.key_conflicts(tx, jobs)
    return conflicts | reservations.conflicts(
        tx, [job for job in jobs if job.number not in conflicts]
    )


def later_steps(tx: Transaction, plan: Plan) -> tuple[str, ...]:
    """Return the steps that durable handlers completed after the retried failure (rule 10.6).

    The user must confirm such a retry. For example, a handler reserves stock, fails to
    charge, and releases the stock. The retry charges again, but does not reserve again, because
    that step's result is saved.
    """
    if all(reset.is_plain_tree for reset in plan.chosen):
        return ()  # A plain tree has no durable handlers.
    done = {step.number for step in plan.done}
    jobs = [job for reset in plan.chosen for job in reset.jobs if job.number not in done]
    # A restarted or deleted job loses its saved steps and repeats all of its work, so it needs no
    # warning.
    losing_saved_steps: set[int] = set()
    for reset in plan.chosen:
        losing_saved_steps.update(reset.restarted, (job.number for job in reset.removed))
    return handled_failures.later_steps(tx, jobs, losing_saved_steps)
