"""Retries, redrives, promotes, cancels or deletes one batch of the jobs that match a filter."""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import (
    BulkAction,
    BulkBatch,
    BulkResult,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.bulk import (
    bulk_redrives,
    bulk_retries,
    bulk_selection,
    emptied_parents,
    obliteration,
)
from anvilmq_broker.store.handlers.bulk.bulk_selection import MAX_JOBS, Selection
from anvilmq_broker.store.handlers.changes import reservations
from anvilmq_broker.store.handlers.controls import edits
from anvilmq_broker.store.handlers.deleting import removals
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.handlers.stopping import cancellations
from anvilmq_broker.store.handlers.trees.subtrees import Subtrees
from anvilmq_broker.store.protocol import (
    Administered,
    Applied,
    Effect,
    administered,
    flows_of,
)
from anvilmq_broker.store.queries import queue_queries
from anvilmq_broker.store.rows import old_failure_rows
from anvilmq_broker.store.transaction import Transaction

_QUEUE_ACTIONS: Final = frozenset({BulkAction.DRAIN, BulkAction.CLEAN, BulkAction.OBLITERATE})
_OLD_FAILURE: Final = Rejection(
    "OLD_FAILURE",
    "it failed more than seven days ago; to run it again, name it by its ID or include old failures",
)


def run_batch(tx: Transaction, command: BulkBatch) -> Applied:
    """Process the next batch of matching jobs, or count them in a dry run.

    The result of a real run also lists the affected flows, for the audit log.
    """
    if command.action in _QUEUE_ACTIONS and not _exists(tx, command.filter.queue):
        return Applied(rejections.queue_not_found(command.filter.queue), [])
    if command.dry_run:
        # Counting is cheap, so a dry run is not capped at MAX_JOBS. The cap does apply if it builds
        # plans.
        loads_jobs = command.action is BulkAction.RETRY
        limit = min(command.limit, MAX_JOBS) if loads_jobs else command.limit
        selection = bulk_selection.select(tx, command, limit)
        if command.action in (BulkAction.RETRY, BulkAction.REDRIVE):
            # These actions check `dry_run` themselves and change nothing. Unlike `_count`, they
            # also report the jobs that they would skip.
            return _act(tx, command, selection)
        return _count(command, selection)
    if command.action is BulkAction.OBLITERATE:
        return _with_flows(obliteration.run_batch(tx, command))
    selection = bulk_selection.select(tx, command, min(command.limit, MAX_JOBS))
    if not selection.matches:
        return Applied(BulkResult(next=selection.next), [])
    applied = _act(tx, command, selection)
    if tx.staged.ended_deduplicated:
        # Free the deduplication IDs of ended jobs now, because a retry later in this transaction
        # may need them.
        applied.effects.extend(reservations.release_ended(tx))
    return _with_flows(applied)


def _act(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Apply the action. Unless it is asked to, an action that runs jobs skips old failures."""
    act = _ACTIONS[command.action]
    if command.include_old or command.action not in (BulkAction.RETRY, BulkAction.REDRIVE):
        return act(tx, command, selection)
    old = old_failure_rows.among(tx.db, tx.staged, [job.number for job in selection.matches])
    recent = [job for job in selection.matches if job.number not in old]
    result, effects = act(tx, command, selection._replace(matches=recent))
    if not isinstance(result, BulkResult):
        return Applied(result, effects)
    # The batch can end early, and the next one counts the jobs after its cursor.
    passed = sum(result.next is None or number <= result.next.after for number in old)
    if passed:
        reasons = {_OLD_FAILURE.reason: _OLD_FAILURE.message} | result.skip_reasons
        skipped = result.skipped + passed
        result = replace(result, skipped=skipped, skip_reasons=reasons, old_failures=passed)
    return Applied(result, effects)


def _with_flows(applied: Applied) -> Applied:
    """Add the flows that a batch acted on to its result, so that the audit log can list them.

    They come from the `Administered` effects, which report the jobs that an API call changed.
    """
    result, effects = applied
    if not isinstance(result, BulkResult):
        return applied
    affected_flows = [
        flow for effect in effects if isinstance(effect, Administered) for flow in effect.flows
    ]
    return Applied(replace(result, flows=(*result.flows, *affected_flows)), effects)


def _exists(tx: Transaction, name: str) -> bool:
    queue = tx.cache.queues.get(name)
    return queue is not None and queue_queries.is_visible(queue.id, tx.controls(queue), tx.jobs_in)


def _count(command: BulkBatch, selection: Selection) -> Applied:
    jobs = selection.matches
    active = (
        sum(job.state is State.ACTIVE for job in jobs) if command.action is BulkAction.CANCEL else 0
    )
    return Applied(BulkResult(len(jobs) - active, active, next=selection.next), [])


def _promote(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    matches = selection.load(tx)
    waiting = suspensions.end_timers(tx, matches, sleeps=command.force)
    jobs = [job for job in matches if job.run_at_ms > tx.now_ms and job.number not in waiting]
    held = [rejections.in_ordering_delay(job) for job in matches if job.run_at_ms <= tx.now_ms]
    held += [rejections.suspended(job) for job in matches if job.number in waiting]
    reasons = {rejection.reason: rejection.message for rejection in held}
    result = BulkResult(len(jobs), skipped=len(held), skip_reasons=reasons, next=selection.next)
    return Applied(
        result, edits.promote_all(tx, jobs) + administered(command.action, jobs) if jobs else []
    )


def _cancel(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Cancel the selected jobs. Without `force`, skip those that were already asked to stop.

    A control node is one that no worker runs, such as a graph or a loop. Its descendants must be
    cancelled with it.
    """
    jobs = [job for job in selection.load(tx) if command.force or not job.cancel_requested]
    if any(job.is_control_node for job in jobs):
        return _cancel_with_steps(tx, command, selection)
    cancelled, signalled, effects = cancellations.cancel_all(
        tx, jobs, command.reason, force=command.force
    )
    skipped = len(selection.matches) - cancelled - signalled
    result = BulkResult(cancelled, signalled, skipped, next=selection.next)
    return Applied(replace(result, flows=flows_of(jobs)), effects)


def _cancel_with_steps(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Cancel the selected jobs, and the steps of any graphs and loops among them (rule 9.8).

    Graphs and loops are control nodes, which no worker runs. Their steps must be cancelled
    with them, or they would wait forever. A graph or loop is therefore skipped if the caller lacks
    permission for the queue of any of its steps.
    """
    trees, cursor = selection.load_subtrees(tx)
    # Find the jobs that have a descendant in a queue that the caller cannot access. `find_blocked`
    # is meant for deletions, but with `force=True` it checks only queue access.
    unauthorized = removals.find_blocked(trees, command.filter.allowed, force=True)
    blocked = {
        job.number: unauthorized[job.number]
        for job in trees.tops
        if job.is_control_node and job.number in unauthorized
    }
    matching = {job.number for job in trees.tops} - blocked.keys()
    cascading: set[int] = set()
    for job in trees.jobs:  # Parents come before their children.
        starts_cascade = job.is_control_node and job.number in matching
        if starts_cascade or trees.parents.get(job.number) in cascading:
            cascading.add(job.number)
    jobs = [job for job in trees.jobs if job.number in matching or job.number in cascading]
    cancelled, signalled, effects = cancellations.cancel_all(
        tx, jobs, command.reason, force=command.force
    )
    result = bulk_selection.batch_result(cancelled, trees, blocked, cursor)
    return Applied(replace(result, signalled=signalled, flows=flows_of(jobs)), effects)


def _delete(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    trees, cursor = selection.load_for_deletion(tx)
    if command.keep_for_parent:
        kept = removals.keep_for_parents(tx, trees.tops)
        trees = trees._replace(tops=[job for job in trees.tops if job.number not in kept])
    blocked = removals.find_blocked(trees, command.filter.allowed, force=command.force)
    needed = {} if command.force else _needed_by_workflows(tx, trees, blocked)
    # Cleaning is routine, and keeps what retention keeps without reporting it as a problem.
    skipped, blocked = (
        blocked if command.action is BulkAction.CLEAN else needed | blocked,
        needed | blocked,
    )
    jobs = trees.without(blocked)
    effects: list[Effect] = []
    removed: list[Job] = []
    while jobs:
        parents: list[Job] = []
        if command.remove_parents:
            jobs = emptied_parents.add_failing(tx, command, selection.start, jobs)
            parents = emptied_parents.waiting_for(tx, jobs, command.filter.queue)
        effects += removals.delete_on_request(tx, jobs)
        removed += jobs
        jobs = emptied_parents.released(tx, command, parents)
    result = bulk_selection.batch_result(len(removed), trees, skipped, cursor)
    if command.include_ids:
        matches = (job for job in trees.tops if job.number not in blocked)
        result = replace(
            result, ids=[job.custom_id or ids.encode(job.created_ms, job.number) for job in matches]
        )
    return Applied(result, effects + administered(command.action, removed))


def _needed_by_workflows(
    tx: Transaction, trees: Subtrees, blocked: Mapping[int, Rejection]
) -> dict[int, Rejection]:
    """Return a rejection for each finished call or step whose parent stays and has not completed
    (rule 1.12).
    """
    nodes = {
        job.number: job
        for job in trees.tops
        if job.terminal and job.level > 1 and (job.called or job.graph_flags)
    }
    edges = sql.ancestor_edges(tx.db, sorted(nodes)) if nodes else []
    parents = {edge.child_id: edge.parent_id for edge in edges if edge.child_id in nodes}
    unfinished = {
        job.number
        for job in tx.load_many(sorted({*parents.values()}))
        if job.state is not State.COMPLETED
    }
    needed = {
        child: rejections.needed_by_workflow(nodes[child])
        for child in parents
        if parents[child] in unfinished
    }
    removed = {job.number for job in trees.without({**blocked, **needed})}
    return {number: rejection for number, rejection in needed.items() if number not in removed}


_ACTIONS: Final[Mapping[BulkAction, Callable[[Transaction, BulkBatch, Selection], Applied]]] = {
    BulkAction.RETRY: bulk_retries.retry_unhandled,
    BulkAction.REDRIVE: bulk_redrives.redrive,
    BulkAction.PROMOTE: _promote,
    BulkAction.CANCEL: _cancel,
    BulkAction.DELETE: _delete,
    BulkAction.DRAIN: _delete,
    BulkAction.CLEAN: _delete,
}
