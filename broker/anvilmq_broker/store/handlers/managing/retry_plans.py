"""Decides what a retry does, without changing anything (rules 1.5, 9.9 and 10.6).

Each route only chooses its jobs. `build` then adds the calls that made them fail, and applies every check to the whole.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Gate, Job
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import DoneSteps, RetryFlow
from anvilmq_broker.domain.messages.jobs import RetryJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.common import receipts, removals, reservations, subtrees
from anvilmq_broker.store.handlers.durable import calls, failures
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.managing import bulk_selection, done_steps, retry_slots
from anvilmq_broker.store.handlers.managing.graph_retries import Reset, StoredGraph
from anvilmq_broker.store.handlers.managing.retry_slots import SlotPlan
from anvilmq_broker.store.transaction import Transaction


class Plan(NamedTuple):
    """A retry that has passed every check.

    Attributes:
        chosen: The changes that the request asks for.
        calls: The changes to the calls that made those jobs fail, innermost first.
        done: The steps among the chosen jobs that are marked as done instead of running.
        already_done: The names of the steps that the request marks as done again.
    """

    chosen: Sequence[Reset] = ()
    calls: Sequence[Reset] = ()
    slots: SlotPlan = SlotPlan()
    done: Sequence[Job] = ()
    already_done: tuple[str, ...] = ()

    @property
    def resets(self) -> list[Reset]:
        """All changes, in the order in which they are applied."""
        return [*self.calls, *self.chosen]

    @property
    def retried_count(self) -> int:
        return sum(len(reset.jobs) for reset in self.chosen) - len(self.done)

    @property
    def pinned_templates(self) -> tuple[str, ...]:
        templates = (template for reset in self.resets for template in reset.templates.values())
        return tuple(sorted({template.name for template in templates if template and template.spec.pins_runs}))


def for_job(tx: Transaction, command: RetryJob) -> Plan | Rejection:
    """Plan the retry of a job or a step."""
    job = tx.load(command.ref)
    if job is None:
        return rejections.job_not_found(command.ref)
    if job.on_hold and command.restart and job.token is None and not command.if_state:
        # The job has not finished, so it still has its keys and its run's slot.
        restart = _restart(tx, job, command.allowed)
        return restart if isinstance(restart, Rejection) else Plan([restart])
    if not job.terminal:
        return rejections.job_state(job, "finished jobs")
    if command.if_state not in (0, job.state):
        return rejections.job_state(job, f"{State(command.if_state).name.lower()} jobs")
    if job.graph_flags:
        assert job.flow is not None
        reset = StoredGraph(tx, job.flow).plan([job], command.allowed, restart=command.restart)
    elif command.restart:
        reset = _restart(tx, job, command.allowed)
    else:
        reset = Reset([job])
    plan = build(tx, [reset], command.allowed)
    if isinstance(plan, Plan) and not plan.retried_count:
        return rejections.job_state(job, "flows in which a step failed; retry one of its steps instead")
    return plan


def _restart(tx: Transaction, job: Job, allowed: list[str] | None) -> Reset | Rejection:
    removed = calls.called_jobs(tx, job) if job.durable else []
    return removals.check(removed, allowed, force=False) or Reset([job], {job.number: Gate()}, removed)


def for_flow(tx: Transaction, command: RetryFlow) -> Plan | Rejection:
    """Plan the retry of a flow's failed and cancelled nodes."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return rejections.flow_not_found(command.flow)
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return rejection
    root = nodes[0]
    # A called graph comes first once retention has deleted its caller, but the request does not name it.
    if not root.graph_flags or root.called:
        if command.done is not None:
            return done_steps.rejection_for(command.done.names[0], "the flow is not a graph; retry it instead")
        return _for_tree(tx, nodes, command)
    if root.level > 1:
        return rejections.graph_incomplete(root)
    if command.done is not None:
        return _for_done_steps(tx, nodes, command, command.done)
    return build(tx, [StoredGraph(tx, command.flow, nodes).plan([root], command.allowed)], command.allowed)


def _for_tree(tx: Transaction, nodes: list[Job], command: RetryFlow) -> Plan | Rejection:
    failed = [job for job in reversed(nodes) if job.state in (State.FAILED, State.CANCELLED)]
    if not any(job.durable or job.graph_flags for job in nodes):
        return build(tx, [Reset(failed, is_plain_tree=True)], command.allowed)
    failed = failures.without_handled_calls(tx, failed, nodes)
    # A graph that a handler called has its own rules for which of its jobs to retry.
    inside_graphs: set[int] = set()
    for job in nodes:
        if job.called and job.graph_flags and job.number not in inside_graphs:
            inside_graphs.update(node.number for node in subtrees.descendants(tx, job))
    outside = [job for job in failed if job.number not in inside_graphs]
    resets: list[Reset | Rejection] = []
    if graphs := [job for job in outside if job.called and job.graph_flags]:
        resets.append(StoredGraph(tx, command.flow, nodes).plan(graphs, command.allowed))
    resets.append(Reset([job for job in outside if not job.graph_flags]))
    return build(tx, resets, command.allowed)


def _for_done_steps(tx: Transaction, nodes: list[Job], command: RetryFlow, done: DoneSteps) -> Plan | Rejection:
    """Reset the steps with the rest of the flow, so that they can be completed before their graph releases them."""
    steps = done_steps.find(tx, nodes, done)
    if isinstance(steps, Rejection):
        return steps
    if not steps.to_mark:
        return Plan(already_done=steps.already_done)
    reset = StoredGraph(tx, command.flow, nodes).plan_with_done(nodes[0], steps.to_mark, command.allowed)
    plan = build(tx, [reset], command.allowed, list(steps.to_mark.values()))
    if isinstance(plan, Rejection):
        return plan
    return plan._replace(already_done=steps.already_done)


def build(
    tx: Transaction, resets: Sequence[Reset | Rejection], allowed: list[str] | None, done: Sequence[Job] = ()
) -> Plan | Rejection:
    """Complete and check a plan. If any part is rejected, the whole plan is."""
    chosen = []
    for reset in resets:
        if isinstance(reset, Rejection):
            return reset
        chosen.append(_without_handled_calls(tx, reset))
    call_resets = _plan_calls(tx, chosen, allowed, {step.number for step in done})
    if isinstance(call_resets, Rejection):
        return call_resets
    everything = [*call_resets, *chosen]
    conflicts = key_conflicts(tx, [job for reset in everything for job in reset.jobs])
    if conflicts:
        return next(iter(conflicts.values()))
    slots = retry_slots.plan(tx, everything, allowed)
    if isinstance(slots, Rejection):
        return slots
    return Plan(chosen, call_resets, slots, done)


def _without_handled_calls(tx: Transaction, reset: Reset) -> Reset:
    """Leave out the failed calls inside a graph that their handlers caught."""
    if not reset.graphs:
        return reset
    return reset._replace(jobs=failures.without_handled_calls(tx, reset.jobs, reset.jobs))


def _plan_calls(
    tx: Transaction, chosen: Sequence[Reset], allowed: list[str] | None, done: set[int]
) -> list[Reset] | Rejection:
    """Plan the retries of the calls that made the chosen jobs fail, at any depth. Return them innermost first."""
    planned = {job.number for reset in chosen for job in reset.jobs}
    call_resets: list[Reset] = []
    pending = list(chosen)
    while pending:
        outer = pending.pop()
        callers = [job for job in outer.jobs if job.number not in outer.restarted and job.number not in done]
        called = [job for job in failures.failed_calls(tx, callers, allowed) if job.number not in planned]
        planned.update(job.number for job in called)
        if jobs := [job for job in called if not job.graph_flags]:
            call_resets.append(Reset(jobs))
        for flow, roots in _graphs_by_flow(called).items():
            reset = StoredGraph(tx, flow).plan(roots, allowed)
            if isinstance(reset, Rejection):
                if reset.reason == "SCOPE_MISSING":
                    # A call outside the token's queues is skipped, and its caller sees the same failure again.
                    continue
                return reset
            reset = _without_handled_calls(tx, reset)
            planned.update(job.number for job in reset.jobs)
            call_resets.append(reset)
            pending.append(reset)
    return call_resets[::-1]


def _graphs_by_flow(jobs: Sequence[Job]) -> dict[JobRef, list[Job]]:
    by_flow = defaultdict[JobRef, list[Job]](list)
    for job in jobs:
        if job.graph_flags and job.flow is not None:
            by_flow[job.flow].append(job)
    return by_flow


def key_conflicts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Rejection]:
    """Return a rejection for each job that cannot take back its singleton key or deduplication ID."""
    conflicts = receipts.key_conflicts(tx, jobs)
    return conflicts | reservations.conflicts(tx, [job for job in jobs if job.number not in conflicts])


def later_steps(tx: Transaction, plan: Plan) -> tuple[str, ...]:
    """Return the saved steps that ran after a failure which the plan discards (rule 10.6)."""
    if all(reset.is_plain_tree for reset in plan.chosen):
        return ()
    done = {step.number for step in plan.done}
    jobs = [job for reset in plan.chosen for job in reset.jobs if job.number not in done]
    forgetful: set[int] = set()
    for reset in plan.chosen:
        forgetful.update(reset.restarted, (job.number for job in reset.removed))
    return bulk_selection.later_steps(tx, jobs, forgetful)
