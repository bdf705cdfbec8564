"""Cancels jobs and flows."""

from collections.abc import Mapping, Sequence
from typing import Final

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.flows import cleanup, graph, slots
from anvilmq_broker.domain.jobs import execution, lifecycle
from anvilmq_broker.domain.jobs.job import CLEANING, CLEANUP, Job
from anvilmq_broker.domain.messages.approvals import Decision
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import CancelFlow, CancelledFlow
from anvilmq_broker.domain.messages.graphs import StepOptions
from anvilmq_broker.domain.messages.jobs import CancelJob, CancelledJob
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause
from anvilmq_broker.store import protocol, sql
from anvilmq_broker.store.handlers.changes import damage, saving
from anvilmq_broker.store.handlers.durable import calls
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.stopping import deadlines, slot_timeouts
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import approval_rows, graph_rows
from anvilmq_broker.store.transaction import Transaction

_CALLER_CANCELLED: Final = "the job that called it was cancelled"


def cancel_job(tx: Transaction, command: CancelJob) -> Applied:
    """Cancel a job, and also its descendants if the command sets `cascade`.

    No worker runs a control node (a graph, a loop or an approval). While it is waiting,
    its descendants are cancelled even without `cascade`.
    """
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    is_waiting_control_node = job.is_held and job.is_control_node
    cascades = command.cascade or is_waiting_control_node
    descendants = subtrees.descendants(tx, job) if cascades else []
    if (rejection := queue_scope.check(descendants, command.allowed)) is not None:
        return Applied(rejection, [])
    if job.is_control_node and not job.terminal:
        # Cancelling an approval denies it, so record who did. `put_decision` ignores graphs and
        # loops.
        denial = Decision(False, command.token_name, tx.now_ms)
        approval_rows.put_decision(tx.db, job.number, denial)
    is_unfinished_step = job.graph_flags and not job.terminal
    if command.handler_removed and is_unfinished_step:
        # The step's handler no longer exists, so its graph must fail even if the step is optional.
        graph_rows.make_failure_fatal(tx.db, job.number)
    _, _, effects = cancel_all(
        tx, [job, *descendants], command.reason, force=command.force, target=job.number
    )
    after = tx.load(command.ref) if effects else job
    assert after is not None
    warnings: tuple[str, ...] = ()
    if _blocks_group_after_timeout(after) and not command.handler_removed:
        # The handler has already ignored its timeout, so asking it to stop would change nothing.
        change = execution.time_out(after, tx.context)
        effects += saving.save(tx, change)
        after = change.job
        warning = (
            f"the job no longer blocks group {after.group_id!r}, but its handler may still be "
            "running beside the group's next job; restart its worker to stop it"
        )
        warnings = (warning,)
    result = CancelledJob(
        after.state, signalled=not after.terminal, ended_before=job.terminal, warnings=warnings
    )
    return Applied(result, effects)


def _blocks_group_after_timeout(job: Job) -> bool:
    """Return whether a cancelled job stays active only for a timed-out handler (rule 1.4)."""
    is_overdue = job.token is not None and job.timed_out
    return is_overdue and job.cancel_requested and bool(job.group_id)


def cancel_calls(tx: Transaction) -> list[Effect]:
    """Cancel the called jobs in `tx.staged.cancelled_calls`, and their descendants (rule 10.10).

    A durable handler asks for this when it compensates, to stop the jobs that it had called.
    """
    numbers = tx.staged.cancelled_calls
    tx.staged.cancelled_calls = []
    effects: list[Effect] = []
    for trees in calls.load_subtrees(tx, numbers):
        _, _, new_effects = cancel_all(tx, trees.jobs, _CALLER_CANCELLED)
        effects += new_effects
    return effects


def cancel_calls_of_callers(tx: Transaction) -> list[Effect]:
    """Cancel the unfinished calls of the jobs in `tx.staged.cancelled_callers` (rule 10.5).

    A call belongs to its caller, so the request's token need not cover the call's queue. A called
    job that has calls of its own is staged in turn, unless it compensates.
    """
    effects: list[Effect] = []
    while callers := sorted(set(tx.staged.cancelled_callers)):
        tx.staged.cancelled_callers = []
        for trees in calls.load_subtrees(tx, calls.abandon(tx, callers)):
            _, _, new_effects = cancel_all(tx, calls.without_inner_calls(trees), _CALLER_CANCELLED)
            effects += new_effects
    return effects


def cancel_all(
    tx: Transaction,
    jobs: Sequence[Job],
    reason: str = "",
    causes: Mapping[int, JobRef] | None = None,
    *,
    force: bool = False,
    target: int = 0,
    timed_out: bool = False,
    reasons: Mapping[int, str] | None = None,
) -> tuple[int, int, list[Effect]]:
    """Cancel jobs in order.

    Parents must come first, so that they do not react to the cancellation of their children.

    Args:
        causes: If newer runs replace the jobs, the replacing run for each job number.
        force: Whether to cancel clean-up steps too, and let no handler compensate.
        target: The number of the job that the request names, or 0. It is cancelled even if it is a
            clean-up step.
        timed_out: Whether the target is a graph that has passed its deadline, and therefore fails.
        reasons: The reasons that replace `reason` for some of the jobs, by number.

    Returns:
        The number of cancelled jobs, the number of jobs that were asked to stop or to clean up, and
        the effects.
    """
    changes = saving.ChangeBuffer(tx, jobs)
    cancelled = 0
    signalled = 0
    interrupts: list[Effect] = []
    spared: set[int] = set()  # Clean-up steps and their descendants, which keep running.
    # The time limit of each node that must wait for clean-up before it ends.
    waiting: dict[int, int] = {}
    if not force:
        spared, waiting = _spare_cleanup(tx, jobs, target, timed_out=timed_out)
    for job in jobs:
        if job.number in spared:
            continue
        # Cancelling an earlier node may have changed this one.
        current = changes.jobs[job.number]
        caused_by = causes[job.number] if causes else None
        missed_deadline = timed_out and job.number == target
        own_reason = reasons.get(job.number, reason) if reasons else reason
        if job.number in waiting:
            # `stop` returns None if the node is already stopping or cleaning up. Such a node still
            # counts as asked to stop (`signalled`).
            change = cleanup.stop(
                current,
                own_reason,
                waiting[job.number],
                tx.now_ms,
                caused_by,
                timed_out=missed_deadline,
            )
            if change is None:
                signalled += 1
            tx.staged.graph_nodes.add(job.number)
        elif missed_deadline:
            change = cleanup.exceed_deadline(current, own_reason, tx.now_ms)
        elif force:
            change = lifecycle.cancel(current, own_reason, tx.now_ms, caused_by)
        else:
            change = lifecycle.cancel_gracefully(current, own_reason, tx.context, caused_by)
        if change is None:
            continue
        changes.apply(change)
        if change.ended:
            cancelled += 1
        else:
            signalled += 1
        if job.token is not None:
            cause = InterruptCause.CANCEL_REQUESTED
            interrupts.append(
                protocol.Interrupted(job.number, job.created_ms, job.token, cause, reason)
            )
    return cancelled, signalled, changes.write() + interrupts


def _spare_cleanup(
    tx: Transaction, jobs: Sequence[Job], target: int, *, timed_out: bool
) -> tuple[set[int], dict[int, int]]:
    """Decide which jobs a cancellation spares, and which graphs and loops must wait to end.

    Clean-up steps and their descendants are spared, and keep running. A graph or loop that contains
    a clean-up step ends only after that step. If an outer graph has clean-up steps, a cancelled
    graph or loop also waits for its own running steps to stop. Otherwise the outer clean-up would
    start while those steps were still running.

    Args:
        jobs: The jobs being cancelled, with parents before their children.
        target: The `Job.number` of the job that the request names, or 0. That job is cancelled even
            if it is a clean-up step.
        timed_out: Whether the target is a graph that has passed its deadline.

    Returns:
        The spared jobs, and the time limit in milliseconds of each node that must wait. Both
        identify a job by its `Job.number`. A limit of 0 means no limit.
    """
    # On a timeout, `jobs` is the target followed by its descendants. If the target is the flow's
    # root, it has no outer graph, so only the clean-up steps in `jobs` matter.
    has_root_timed_out = timed_out and jobs[0].level == 1
    flows_with_cleanup = set() if has_root_timed_out else _flows_with_unfinished_cleanup(tx, jobs)
    includes_cleanup = any(job.graph_flags & CLEANUP and not job.terminal for job in jobs)
    if not flows_with_cleanup and not includes_cleanup:
        return set(), {}

    edges = sql.ancestor_edges(tx.db, [job.number for job in jobs if job.level > 1])
    parents = {edge.child_id: edge.parent_id for edge in edges}
    spared_jobs, waiting_nodes = cleanup.spare(jobs, parents, target, flows_with_cleanup)
    definitions = graph_rows.definitions(tx.db, sorted(waiting_nodes)) if waiting_nodes else {}
    step_by_node = {number: graph.step_of(node) for number, node in definitions.items()}
    # A graph that is still waiting for its concurrency slot has run no step, so it needs no
    # clean-up. Repeat the decision without that graph and its descendants.
    if unstarted := _jobs_without_slot(jobs, parents, step_by_node):
        started = [job for job in jobs if job.number not in unstarted]
        spared_jobs, waiting_nodes = cleanup.spare(started, parents, target, flows_with_cleanup)

    wait_limits_ms = {
        number: step.cleanup_limit_ms
        for number, step in step_by_node.items()
        if number in waiting_nodes
    }
    has_own_cleanup = any(not job.terminal for job in jobs if job.number in spared_jobs)
    target_waits_without_limit = wait_limits_ms.get(target) == 0
    if timed_out and target_waits_without_limit and not has_own_cleanup:
        # The target waits only because an outer graph has clean-up steps, so `flows_with_cleanup`
        # contains exactly one flow, the target's.
        target_flow = min(flows_with_cleanup)
        # Without a limit, a step that never stopped would delay that clean-up forever.
        wait_limits_ms[target] = _longest_cleanup_limit_ms(tx, target_flow)
    return spared_jobs, wait_limits_ms


def _longest_cleanup_limit_ms(tx: Transaction, flow: int) -> int:
    """Return the longest time that any graph in a flow allows for its clean-up."""
    step_infos = graph_rows.infos(tx.db, flow).values()
    return max(info.cleanup_limit_ms for _name, info in step_infos)


def _flows_with_unfinished_cleanup(tx: Transaction, jobs: Sequence[Job]) -> set[int]:
    """Return the numbers of the flows that still have a clean-up step to finish.

    A flow is considered only if `jobs` includes one of its graphs or loops that has unfinished
    children.
    """
    # `pending` counts the unfinished children of a graph or loop, plus an extra one that keeps
    # the node waiting until its graph completes it.
    busy = {job.flow.number for job in jobs if job.flow and job.is_control_node and job.pending > 1}
    if not busy:
        return set()
    return {flow for (flow,) in sql.flows_with_cleanup(tx.db, sorted(busy))}


def _jobs_without_slot(
    jobs: Sequence[Job], parents: Mapping[int, int], steps: Mapping[int, StepOptions]
) -> set[int]:
    """Return the numbers of the graphs that have yet to get a slot, and of their descendants.

    None of these has run, so none needs clean-up. `jobs` must list parents before their children.
    """
    without_slot = set()
    for job in jobs:
        needs_slot = job.number in steps and steps[job.number].concurrency is not None
        has_not_started = job.is_unopened
        if (needs_slot and has_not_started) or parents.get(job.number) in without_slot:
            without_slot.add(job.number)
    return without_slot


def expire_graph(tx: Transaction, ref: JobRef) -> list[Effect]:
    """Act on a graph whose timer has expired, unless the timer is stale (rules 9.11 and 9.14).

    A graph has one timer, whose meaning depends on what the graph is doing:

    - Waiting for a concurrency slot, or cleaning up: the graph fails, and everything in it is
      cancelled.
    - Running: it has passed its deadline. Its steps are cancelled, except for the clean-up steps.
    - Stopping: it gives up waiting for its cancelled steps, and begins to clean up, or finishes if
      it has no clean-up.
    """
    job = tx.load(ref)
    if job is None or job.terminal:
        return []
    if not lifecycle.has_expired(job.starts, job.expires_at_ms, tx.now_ms):
        return []
    if (definition := graph_rows.definitions(tx.db, [job.number]).get(job.number)) is None:
        # Every graph has a definition, so the database is damaged.
        return damage.set_aside(tx, job.number, damage.MissingSteps())
    nodes = subtrees.descendants(tx, job)
    step = graph.step_of(definition)
    if job.awaits_slot:
        return _expire_slot_wait(tx, job, nodes)
    if job.graph_flags & CLEANING:
        return _expire_cleanup(tx, job, nodes)
    if job.is_stopping:
        return _expire_stop(tx, job, nodes, step)
    message = deadlines.describe(tx, cleanup.DEADLINE_EXCEEDED, nodes)
    _, _, effects = cancel_all(
        tx,
        [job, *nodes],
        cleanup.DEADLINE_EXCEEDED,
        target=job.number,
        timed_out=True,
        reasons={job.number: message},
    )
    return effects


def _expire_slot_wait(tx: Transaction, job: Job, descendants: list[Job]) -> list[Effect]:
    """Fail a graph that has waited too long for a concurrency slot, and cancel its descendants."""
    messages = slot_timeouts.describe(tx, descendants)
    effects = saving.save(tx, slots.time_out(job, messages.run, tx.now_ms))
    _, _, cancel_effects = cancel_all(
        tx, descendants, messages.other_steps, force=True, reasons=messages.failed_steps
    )
    return effects + cancel_effects


def _expire_cleanup(tx: Transaction, job: Job, descendants: list[Job]) -> list[Effect]:
    """Fail a graph whose clean-up has run out of time, and cancel its descendants."""
    if any(node.awaits_slot for node in descendants):
        problem = cleanup.CLEANUP_TIMED_OUT_IN_LINE
        message = problem
    else:
        problem = cleanup.CLEANUP_TIMED_OUT
        message = deadlines.describe(tx, problem, descendants)
    effects = saving.save(tx, cleanup.fail(job, [job.finish_message, message], tx.now_ms))
    _, _, cancel_effects = cancel_all(tx, descendants, problem, force=True)
    return effects + cancel_effects


def _expire_stop(
    tx: Transaction, job: Job, descendants: list[Job], step: StepOptions
) -> list[Effect]:
    """Make a stopping graph give up waiting for the steps that have ignored their cancellation.

    The graph begins its clean-up. If it has no clean-up steps, it finishes, and so do the nested
    graphs and loops that are still stopping. `step` is the graph's own definition.
    """
    if step.cleanup_steps:
        cleanup_steps = (node.number for node in descendants if node.graph_flags & CLEANUP)
        tx.staged.graph_nodes.update(cleanup_steps)  # These nodes are examined and started later.
        return saving.save(tx, cleanup.begin(job, step.cleanup_limit_ms, tx.now_ms))
    effects = saving.save(tx, cleanup.finish_stopped(job, tx.now_ms))
    still_stopping = [node for node in descendants if node.is_stopping]
    _, _, cancel_effects = cancel_all(tx, still_stopping, force=True)
    return effects + cancel_effects


def cancel_flow(tx: Transaction, command: CancelFlow) -> Applied:
    """Cancel every unfinished node of a flow."""
    nodes = flows.nodes_of(tx, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (rejection := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(rejection, [])
    cancelled, signalled, effects = cancel_all(tx, nodes, command.reason, force=command.force)
    return Applied(CancelledFlow(cancelled, signalled), effects)
