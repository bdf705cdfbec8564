"""Keeps a handler's steps out of its database transactions.

A step is saved at once, whereas its writes are committed when the transaction ends. After an error,
a crash or a suspension, later runs would skip a step whose writes were rolled back. A database's
middleware therefore reports the open transaction before each try of a step.
"""

from collections.abc import Callable

from anvilmq._durable.branches import IN_STEP
from anvilmq._durable.replay import Replay


class Transactions:
    """The checks of one run's steps and suspensions against its open transactions.

    Attributes:
        find_uncommitted_step: Returns the name of a step whose writes are in an open transaction.
            A middleware can set it. Only a job that an earlier release started has such steps.
    """

    def __init__(self, replay: Replay, warn: Callable[[str], None]) -> None:
        self._replay = replay
        self._warn = warn
        self.find_uncommitted_step: Callable[[], str | None] = lambda: None

    def check_step(self, name: str, *, is_in_transaction: bool) -> None:
        """Hold the job if a step is about to run inside a transaction."""
        if not is_in_transaction:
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

    def check_suspension(self) -> None:
        """Fail the job if a suspension would undo a step that the next run skips."""
        step_name = self.find_uncommitted_step()
        if step_name is None:
            return
        error = RuntimeError(
            f"the job cannot suspend here, because that rolls back the transaction of step {step_name!r}. "
            "Move the transaction inside one step. This job's steps are saved although their writes "
            "are lost, so repeat all of them with `anvilmq job retry ID --restart`."
        )
        self._replay.abort(error, permanent=True)
