"""Classifies commands by how long they can occupy the engine."""

from typing import Final

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkBatch
from anvilmq_broker.domain.messages.flows import (
    AddFlows,
    CancelFlow,
    MergeFlow,
    PlanRetry,
    RetryFlow,
)
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob
from anvilmq_broker.domain.messages.repairs import RepairScheduler
from anvilmq_broker.domain.messages.schedulers import TriggerScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate, UpsertTemplate
from anvilmq_broker.domain.messages.tick_history import MarkTicksDone

MAX_CHEAP_JOBS: Final = 500
MAX_NODES_PER_TRANSACTION: Final = 5_000
_OPEN_ENDED: Final = frozenset(
    {
        BulkBatch,
        CancelFlow,
        DeleteJob,
        MarkTicksDone,
        PlanRetry,
        RepairScheduler,
        RetryFlow,
        RunTemplate,
        TriggerScheduler,
        UpsertTemplate,
    }
)
"""Commands whose cost depends on stored data, so that a small request can affect 1,000 jobs."""


def is_expensive(command: object) -> bool:
    """Return whether the command may take tens of milliseconds, and can run after commands that
    arrive later.
    """
    if type(command) is AddFlows:
        return node_count(command) > MAX_CHEAP_JOBS
    if type(command) is MergeFlow:
        return len(command.nodes) > MAX_CHEAP_JOBS
    return command.cascade if type(command) is CancelJob else type(command) in _OPEN_ENDED


def is_large_add(command: object) -> bool:
    """Return whether the command adds many ordinary jobs. The engine never reorders these, because
    streams send them.
    """
    return type(command) is AddJobs and len(command.jobs) > MAX_CHEAP_JOBS


def needs_deferral(command: AddFlows) -> bool:
    """Return whether the flows are too large for one transaction. A single flow is never split."""
    return len(command.flows) > 1 and node_count(command) > MAX_NODES_PER_TRANSACTION


def node_count(command: AddFlows) -> int:
    return sum(map(len, command.flows))
