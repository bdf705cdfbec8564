"""Retries and removals of jobs, and what is done to a whole flow, in the libSQL store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import InterruptCause, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import flows, prunes, settlements
from anvilmq_broker.store.protocol import Applied, Effect

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch


def cancel_flows(batch: LibsqlBatch, group: list[commands.CancelFlow]) -> list[Applied]:
    """Cancel every node of flows that has not ended."""
    return [_cancel_one(batch, command) for command in group]


def _cancel_one(batch: LibsqlBatch, command: commands.CancelFlow) -> Applied:
    nodes = nodes_of(batch, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    if (refused := queue_scope.check(nodes, command.allowed)) is not None:
        return Applied(refused, [])
    cancelled, signalled, effects = settlements.cancel_all(batch, nodes, command.reason)
    return Applied(commands.CancelledFlow(cancelled, signalled), effects)


def nodes_of(batch: LibsqlBatch, ref: commands.JobRef) -> list[job.Job]:
    """Every node of a flow, from the top down."""
    found = batch.sql.run("flow_nodes", ref.number)
    return batch.load_many([number for number, created_ms in found if created_ms == ref.created_ms])


# ------------------------------------------------------------------------------------------------ retrying


def retry_jobs(batch: LibsqlBatch, group: list[commands.RetryJob]) -> list[Applied]:
    """Run jobs that have ended once more."""
    return [_retry_one(batch, command) for command in group]


def _retry_one(batch: LibsqlBatch, command: commands.RetryJob) -> Applied:
    found = batch.load(command.ref)
    if found is None:
        return Applied(rejections.job_not_found(command.ref), [])
    if not found.terminal:
        return Applied(rejections.job_state(found, "jobs that have ended"), [])
    if (refused := _refuse_retry(batch, [found])) is not None:
        return Applied(refused, [])
    state, effects = _retry(batch, found, command.reset_attempts)
    return Applied(commands.RetriedJob(int(state)), effects)


def retry_flows(batch: LibsqlBatch, group: list[commands.RetryFlow]) -> list[Applied]:
    """Retry what has failed of flows, children first, that of a command all or none."""
    return [_retry_flow(batch, command) for command in group]


def _retry_flow(batch: LibsqlBatch, command: commands.RetryFlow) -> Applied:
    nodes = nodes_of(batch, command.flow)
    if not nodes:
        return Applied(rejections.flow_not_found(command.flow), [])
    failed = [it for it in reversed(nodes) if it.state in (State.FAILED, State.CANCELLED)]
    refused = queue_scope.check(nodes, command.allowed) or _refuse_retry(batch, failed)
    if refused is not None:
        return Applied(refused, [])
    effects: list[Effect] = []
    for it in failed:
        effects += _retry(batch, it, command.reset_attempts)[1]
    return Applied(commands.RetriedFlow(len(failed)), effects)


def _refuse_retry(batch: LibsqlBatch, jobs: Sequence[job.Job]) -> Rejection | None:
    """A singleton key that another job has, or that two of them want."""
    taken: dict[tuple[str, str, str], commands.JobRef] = {}
    for it in (one for one in jobs if one.key and one.singleton):
        held = settlements.find_receipt(batch, it.queue, it.name, it.key)
        if held is not None and held.number != it.number:
            return rejections.key_held(it, commands.JobRef(held.number, held.job_created_ms))
        place = (it.queue, it.name, it.key)
        if place in taken:
            return rejections.key_held(it, taken[place])
        taken[place] = it.ref
    return None


def _retry(batch: LibsqlBatch, it: job.Job, reset_attempts: bool) -> tuple[State, list[Effect]]:
    sql, held = batch.sql, list[int]()
    if it.flow is not None:
        children = sql.run("edges_of_parent", it.number)
        held = [child for child, policy, state in children if flow.waits_for(State(state), policy)]
        if held:
            sql.run_each("hold_edges", held, it.number)
        prunes.unpin(batch, it.number)
    change = lifecycle.retry(it, len(held), batch.moment, reset_attempts=reset_attempts)
    effects = batch.save(change)
    sql.run("drop_result", it.number)
    if it.key:
        _hold_key(batch, it)
    if it.flow is not None:
        _arm_parents(batch, it)
    return change.job.state, effects


def _hold_key(batch: LibsqlBatch, it: job.Job) -> None:
    """A singleton's key is taken again; that of RETAIN, if it is still this job's, does not expire meanwhile."""
    queue = batch.get_or_make_queue(it.queue)
    if it.singleton:
        batch.sql.run("take_key_again", queue.id, it.name, it.key, it.number, it.created_ms, batch.now_ms)
    else:
        batch.sql.run("keep_receipt", queue.id, it.name, it.key, it.number)


def _arm_parents(batch: LibsqlBatch, it: job.Job) -> None:
    for parent, held in batch.sql.run("edges_of_child", it.number):
        (above,) = batch.load_many([parent])
        if above.state is State.WAITING_CHILDREN and not held:
            batch.sql.run_each("hold_edges", [it.number], parent)
            batch.sql.run_pairs("set_pending", {parent: above.pending + 1})


# ------------------------------------------------------------------------------------------------ removing


def delete_jobs(batch: LibsqlBatch, group: list[commands.DeleteJob]) -> list[Applied]:
    """Remove jobs and what is below them, that of a command all or none."""
    return [_delete_one(batch, command) for command in group]


def _delete_one(batch: LibsqlBatch, command: commands.DeleteJob) -> Applied:
    found = batch.load(command.ref)
    if found is None:
        missing = commands.DeletedJobs(0)
        return Applied(missing if command.allow_missing else rejections.job_not_found(command.ref), [])
    below = sorted(row[0] for row in batch.sql.run("below", found.number)) if found.flow else []
    gone = [found, *batch.load_many(below)]
    if (refused := queue_scope.check(gone, command.allowed)) is not None:
        return Applied(refused, [])
    active = next((it for it in gone if it.token is not None), None)
    if active is not None and not command.force:
        return Applied(rejections.job_active(active), [])
    effects = _forget_in_parents(batch, found) if found.flow else []
    for it in gone:
        effects += _leave(batch, it)
    for row in batch.sql.run_each("remove_jobs", [it.number for it in gone]):
        batch.uncount(*row)
    batch.mark_deleted()
    return Applied(commands.DeletedJobs(len(gone)), effects)


def _forget_in_parents(batch: LibsqlBatch, it: job.Job) -> list[Effect]:
    effects: list[Effect] = []
    for parent, held in batch.sql.run("edges_of_child", it.number):
        batch.sql.run("delete_edge", parent, it.number)
        if held:
            step = flow.on_child_removed(batch.load_many([parent])[0], batch.moment)
            effects += flows.carry_out(batch, step, it.number)
    return effects


def _leave(batch: LibsqlBatch, it: job.Job) -> list[Effect]:
    queue = batch.get_or_make_queue(it.queue)
    effects: list[Effect] = [protocol.Removed(it.number, it.created_ms)]
    if it.token is not None:
        cause = InterruptCause.REMOVED
        effects.append(protocol.Interrupted(it.number, it.created_ms, it.token, cause))
        effects.append(protocol.Freed(it.queue, it.number, it.token, 0, it.started_at_ms))
        batch.staged.ended.add(it.token)
    job.log_removal(it, batch.log)
    if not it.terminal:
        settlements.end_receipt(batch, it, queue)
    batch.left_line(queue, it)
    return effects
