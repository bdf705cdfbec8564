"""Finds the failures that their workflows have handled (rule 9.9)."""

from collections.abc import Sequence

from anvilmq_broker.domain.messages.checkpoints import Status
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import checkpoint_rows


def find(db: Database, numbers: Sequence[int]) -> set[int]:
    """Return those of the unsuccessful jobs without which their workflows have continued."""
    paths = sql.failure_paths(db, numbers) if numbers else []
    caught = caught_calls(db, sorted({caller for _, _, caller, _ in paths if caller}))
    return {number for number, node, _, has_gone_on in paths if has_gone_on or node in caught}


def caught_calls(db: Database, callers: Sequence[int]) -> set[int]:
    """Return the called jobs whose failures these durable handlers have caught."""
    caught = set()
    for checkpoints in checkpoint_rows.load(db, callers, steps=False).values():
        for checkpoint in checkpoints:
            # A failure that did not end the handler's own job was caught.
            was_caught = checkpoint.status is Status.FAILED and not checkpoint.details.ended_job
            if was_caught and checkpoint.child:  # Only the checkpoint of a call has a child.
                caught.add(checkpoint.child.number)
    return caught
