"""Decides which commands conflict with the part of a bulk add that has yet to be inserted.

Conflicts that depend on stored data are detected by the handlers, which return `protocol.BLOCKED`.
"""

from anvilmq_broker.domain import costs
from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.flows import AddFlows, FlowKey, MergeFlow
from anvilmq_broker.domain.messages.receipts import DeleteReceipt, ReleaseReceipt
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.store.deferred_work import DeferredWork

_KeyReference = FlowKey | ReleaseReceipt | DeleteReceipt


def must_wait(tasks: DeferredWork, command: Command) -> bool:
    """Return whether the command must run after the bulk add has finished."""
    if not tasks.inserts:
        return False
    if isinstance(command, AddJobs):
        return tasks.conflicts_with(command.jobs)
    if isinstance(command, AddFlows):
        return costs.needs_deferral(command)
    if isinstance(command, BulkBatch):
        return _can_match_pending_jobs(tasks, command)
    target = command.key if isinstance(command, MergeFlow) else command
    return isinstance(target, _KeyReference) and tasks.reserves_key(
        target.queue, target.name, target.key
    )


def _can_match_pending_jobs(tasks: DeferredWork, command: BulkBatch) -> bool:
    queue, states = command.filter.queue, command.filter.states
    only_finished = command.action is BulkAction.RETRY or (states and TERMINAL.issuperset(states))
    return not (command.dry_run or only_finished) and (not queue or queue in tasks.jobs)
