"""Saves the results and failures of steps, and how the handler saw its waits end (rules 10.1 and
10.7 to 10.10).
"""

from collections import Counter

from msgspec.structs import replace

from anvilmq_broker.domain import events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import checkpoints
from anvilmq_broker.domain.messages.checkpoints import (
    Checkpoint,
    Details,
    Kind,
    NewStep,
    SavedSteps,
    SaveSteps,
    Status,
)
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.durable import suspensions
from anvilmq_broker.store.handlers.durable.ledger import Ledger
from anvilmq_broker.store.protocol import Applied, Effect, StepsSaved
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction


def save(tx: Transaction, group: list[SaveSteps]) -> list[Applied]:
    """Save each outcome whose lease is valid, unless an earlier one is final."""
    outcomes = _Outcomes(tx, [item for command in group for item in command.items])
    applied = []
    for command in group:
        rejected, backoffs_ms = [], {}
        for index, item in enumerate(command.items):
            if (rejection := outcomes.save(item)) is not None:
                rejected.append(replace(rejection, index=index))
            elif item.kind is Kind.STEP_FAILURE and item.status is Status.PENDING:
                backoffs_ms[index] = outcomes.backoff_ms(item)
        applied.append(Applied(SavedSteps(rejected, backoffs_ms), []))
    applied[-1].effects.extend(outcomes.write())
    return applied


class _Outcomes:
    """Applies the items of a batch in order."""

    def __init__(self, tx: Transaction, items: list[NewStep]) -> None:
        self._tx = tx
        self._payloads: dict[int, bytes] = {}
        self._ledger = Ledger(tx, (item.lease.number for item in items))
        keys = {
            (item.lease.number, item.kind, item.name) for item in items if not item.replaces_payload
        }
        keys.update(
            (item.lease.number, Kind.MESSAGE, item.message_id) for item in items if item.message_id
        )
        self._stored = checkpoint_rows.find(tx.db, sorted(keys))
        failing = sorted({item.lease.number for item in items if item.kind is Kind.STEP_FAILURE})
        self._failing = {job.number: job for job in tx.load_many(failing)} if failing else {}
        self._counts = Counter[tuple[int, bool, bool]]()
        self._woken: set[int] = set()

    def save(self, item: NewStep) -> Rejection | None:
        """Apply one item that a durable handler reports, or return a rejection.

        An item is usually the outcome of a step or a wait, which is stored as a checkpoint. It can
        also replace the job's payload, or report input that the handler cannot decode.
        """
        number = item.lease.number
        if not self._has_valid_lease(item):
            return rejections.lease_lost(item.lease, None)
        if item.replaces_payload:
            self._payloads[number] = item.value
            return None
        stored = self._find(number, item.kind, item.name)
        is_undecodable_input = item.kind in checkpoints.INBOX
        if is_undecodable_input:
            # Check that the item refers to the stored input. `sequence` is its position from 1.
            if stored is not None and stored.position + 1 == item.details.sequence:
                self._set_aside(number, stored, item)
            return None
        updated = self._apply(stored, item)
        if updated is stored:
            return None  # The item changes nothing.
        if (rejection := self._ledger.save(number, stored, updated)) is not None:
            return rejection
        if item.kind in (Kind.STEP, Kind.STEP_FAILURE):
            self._record_step(item, updated)
        elif item.kind is Kind.LATE_BRANCH:
            self._woken.add(number)
        else:
            self._consume_message(item)
        return None

    def _has_valid_lease(self, item: NewStep) -> bool:
        """Return whether an item has its job's current lease token.

        A LATE_BRANCH item may have the job's previous token instead. It reports that a concurrent
        branch of the handler continued after the job was suspended, when the lease had already
        ended.
        """
        account = self._ledger.accounts.get(item.lease.number)  # The stored facts about the job.
        if account is None or account.created_ms != item.lease.created_ms:
            return False  # The job no longer exists.
        if item.lease.token == account.token:
            return True
        return item.kind == Kind.LATE_BRANCH and item.lease.token == account.last_token

    def _record_step(self, item: NewStep, checkpoint: Checkpoint) -> None:
        """Count a step's outcome for the metrics, and log an event if the step will be retried."""
        number = item.lease.number
        queue_id = self._ledger.accounts[number].queue_id
        is_failure = item.kind is Kind.STEP_FAILURE
        will_retry = checkpoint.status is Status.PENDING
        self._counts[queue_id, is_failure, will_retry] += 1
        if will_retry:
            self._log_retry(number, checkpoint)

    def _consume_message(self, item: NewStep) -> None:
        """If the item reports that a wait received a stored message, mark that message as read."""
        number = item.lease.number
        message = self._find(number, Kind.MESSAGE, item.message_id)
        if message is not None:
            self._ledger.put(number, checkpoints.end(message, Status.DONE, self._tx.now_ms))

    def backoff_ms(self, item: NewStep) -> int:
        failure = self._find(item.lease.number, item.kind, item.name)
        return max(0, failure.due_at_ms - self._tx.now_ms) if failure else 0

    def write(self) -> list[Effect]:
        tx = self._tx
        if self._payloads:
            sql.set_payloads(tx.db, list(self._payloads.items()))
        effects = suspensions.wake(tx, tx.load_many(sorted(self._woken))) if self._woken else []
        self._ledger.write()
        counts = self._counts.items()
        return effects + [
            StepsSaved(tx.queue_name(queue_id), count, failed, retried)
            for (queue_id, failed, retried), count in counts
        ]

    def _log_retry(self, number: int, failure: Checkpoint) -> None:
        job, error = self._failing[number], failure.details.error
        self._tx.log.add(
            events.Kind.RETRYING, job.queue, job.name, job.state, job.state, number, job.created_ms, failure.details.tries,
            job.worker_id, 0, failure.due_at_ms, error=(error.type, error.message) if error else None,
        )  # fmt: skip

    def _find(self, number: int, kind: Kind, name: str) -> Checkpoint | None:
        return self._ledger.changed.get((number, kind, name)) or self._stored.get(
            (number, kind, name)
        )

    def _apply(self, stored: Checkpoint | None, item: NewStep) -> Checkpoint:
        """Return the checkpoint that the item leaves, which is `stored` if it changes nothing."""
        now_ms = self._tx.now_ms
        match item.kind:
            case Kind.STEP | Kind.COMPENSATION | Kind.PATCH if stored is None:
                return Checkpoint(
                    item.kind,
                    item.name,
                    value=item.value,
                    content_type=item.content_type,
                    details=item.details,
                )
            case Kind.STEP if stored is not None:
                return stored
            case Kind.COMPENSATION if stored is not None:
                return checkpoints.with_details(
                    stored,
                    turn=stored.details.turn or item.details.turn,
                    error=item.details.error or stored.details.error,
                )
            case Kind.PATCH if stored is not None:
                return checkpoints.with_details(
                    stored, abandoned=item.details.abandoned, after_turn=item.details.after_turn
                )
            case Kind.LATE_BRANCH:
                return stored or Checkpoint(item.kind, item.name, Status.PENDING, now_ms, now_ms)
            case Kind.STEP_FAILURE:
                policy = self._failing[item.lease.number].policy.backoff
                return checkpoints.fail_try(stored, item, policy, self._tx.context.spread(), now_ms)
            case _:
                return checkpoints.observe(stored, item, now_ms)

    def _set_aside(self, number: int, sent: Checkpoint, item: NewStep) -> None:
        """Keep a value that the handler cannot decode as a failed message, and let the waits for it
        continue.
        """
        failed = replace(
            sent, status=Status.FAILED, details=Details(self._tx.now_ms, error=item.details.error)
        )
        if sent.kind is Kind.SIGNAL:
            failed = replace(
                failed, kind=Kind.MESSAGE, name=f"#{sent.position + 1}", signal=sent.name
            )
            checkpoint_rows.remove(self._tx.db, number, [sent])
            del self._stored[number, sent.kind, sent.name]
            for stored in checkpoint_rows.load(self._tx.db, [number], steps=False)[number]:
                wait = self._find(number, stored.kind, stored.name) or stored
                is_unseen = (
                    wait.kind is Kind.SIGNAL_WAIT
                    and wait.status is Status.DONE
                    and not wait.details.turn
                )
                if is_unseen and wait.signal == sent.name:
                    self._ledger.put(
                        number, replace(wait, status=Status.PENDING, details=Details())
                    )
        self._ledger.put(number, failed)
