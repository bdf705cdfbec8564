"""Fails a job whose processing raised an unexpected error, so that the other jobs can continue."""

from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.state import FinishReason, InterruptCause
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.protocol import Contained, Effect, Interrupted
from anvilmq_broker.store.transaction import Transaction


class MissingSteps(Exception):
    """An unfinished graph has no stored steps."""

    def __init__(self) -> None:
        super().__init__(
            "an earlier release deleted this graph's steps together with its caller; "
            "check whether its clean-up ran, and start the graph again"
        )


def subject(created_ms: int, number: int, queue: str) -> str:
    """Name a job for the log."""
    return f"job {ids.encode(created_ms, number)} in queue {queue}"


def set_aside(tx: Transaction, number: int, error: Exception, name: str = "") -> list[Effect]:
    """Fail a job and report the error. A job that is too damaged to be failed is only reported."""
    message = (
        str(error) if isinstance(error, MissingSteps) else rejections.unexpected(error).message
    )
    effects = tx.contain(partial(_fail, tx, number, message))
    return [
        Contained(name or f"job {number}", error),
        *([] if isinstance(effects, Exception) else effects),
    ]


def _fail(tx: Transaction, number: int, message: str) -> list[Effect]:
    (job,) = tx.load_many([number])
    if job.terminal:
        return []
    # Nothing else would release the steps or items of a node that has no job.
    nodes = subtrees.descendants(tx, job) if job.is_control_node else []
    changes, failure = (
        saving.ChangeBuffer(tx, [job, *nodes]),
        lifecycle.fail_by_child(job, None, message, tx.context),
    )
    changes.apply(
        replace(failure, job=replace(failure.job, finish_reason=int(FinishReason.INTERNAL_ERROR)))
    )
    for node in nodes:
        if change := lifecycle.cancel(changes.jobs[node.number], message, tx.now_ms):
            changes.apply(change)
    cause = InterruptCause.CANCEL_REQUESTED if nodes else InterruptCause.LEASE_LOST
    interrupts = [
        Interrupted(one.number, one.created_ms, one.token, cause, message)
        for one in (job, *nodes)
        if one.token
    ]
    return [*interrupts, *changes.write()]
