"""Keeps a handler's steps out of its database transactions.

A step is saved at once, whereas its writes are committed when the transaction ends. After an error,
a crash or a suspension, later runs would skip a step whose writes were rolled back. A database's
middleware therefore reports the open transaction before each try of a step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from anvilmq._durable.branches import IN_STEP
from anvilmq._durable.replay import Replay

type FindTransaction = Callable[[], object | None]


class _Uncommitted(NamedTuple):
    step_name: str
    transaction: object
    find_open: FindTransaction


class Transactions:
    """The open transactions that one run's steps have met."""

    def __init__(self, replay: Replay, warn: Callable[[str], None]) -> None:
        self._replay = replay
        self._warn = warn
        self._uncommitted: _Uncommitted | None = None

    def check_step(
        self, name: str, transaction: object | None, find_open: FindTransaction | None = None
    ) -> None:
        """Hold the job if a step is about to run inside a transaction.

        Args:
            transaction: The open transaction, if any.
            find_open: Returns the open transaction again when the job suspends.
        """
        if transaction is None:
            return
        problem = f"step {name!r} is inside an open database transaction, whose rollback would undo a saved step."
        remedy = "Move the transaction inside one step, and deploy that code."
        if IN_STEP.get().is_nested:
            # The outer step has begun, so each run of a held job would repeat its side effects.
            self._warn(f"{problem} Call its function directly from the outer step.")
            return
        if self._replay.history.has_hashes:
            self._replay.hold(f"{problem} {remedy}")
        # An earlier release started this job, and may have saved half of the transaction's steps.
        self._warn(f"{problem} {remedy}")
        earlier = self._uncommitted
        if find_open is not None and (earlier is None or earlier.transaction is not transaction):
            self._uncommitted = _Uncommitted(name, transaction, find_open)

    def check_suspension(self) -> None:
        """Fail the job if a suspension would undo a step that the next run skips."""
        uncommitted = self._uncommitted
        if uncommitted is None or uncommitted.find_open() is not uncommitted.transaction:
            return
        error = RuntimeError(
            f"the job cannot suspend here, because that rolls back the transaction of step {uncommitted.step_name!r}. "
            "Move the transaction inside one step. This job's steps are saved although their writes "
            "are lost, so repeat all of them with `anvilmq job retry ID --restart`."
        )
        self._replay.abort(error, permanent=True)
