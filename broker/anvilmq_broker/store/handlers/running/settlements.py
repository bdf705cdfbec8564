"""Records the outcomes that workers report for their attempts."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial

import msgspec

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import execution
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.attempts import Retention, Settle, Settled, Settlement
from anvilmq_broker.domain.state import SettleOutcome, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import retention_counts
from anvilmq_broker.store.handlers.changes.saving import ChangeBuffer
from anvilmq_broker.store.handlers.durable import failures, holds
from anvilmq_broker.store.handlers.durable.suspensions import Suspensions
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.queues import limits
from anvilmq_broker.store.handlers.running import reports
from anvilmq_broker.store.handlers.running.completions import Completions
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import group_rows
from anvilmq_broker.store.transaction import Transaction

_Responses = dict[tuple[int, str, int], int]
"""The job states that earlier settlements returned, by job number, lease token and outcome."""


def settle(tx: Transaction, group: list[Settle]) -> list[Applied]:
    """Write the eligible completions in bulk, then process the remaining settlements in order."""
    completions = Completions(tx)
    parts = [completions.take(command) for command in group]
    opened = completions.write()
    items = [
        command.items[index]
        for command, (_, rest, _) in zip(group, parts, strict=True)
        for index in rest
    ]
    if items:
        changes = ChangeBuffer(tx, tx.load_many([item.number for item in items]))
        suspending = [item for item in items if item.waits]
        suspensions = Suspensions(tx, suspending) if suspending else None
        earlier = _load_earlier_responses(tx, changes, items)
        backing_off = _find_backing_off(tx, changes, items)
        settle_one = partial(
            _settle_one, tx, changes, suspensions, earlier, backing_off, completions.durable
        )
        applied = [
            _settle_rest(settle_one, command, *part)
            for command, part in zip(group, parts, strict=True)
        ]
        applied[-1].effects.extend(changes.write())
        if suspensions is not None:
            suspensions.write()
        if any(item.no_handler for item in items):
            applied[-1].effects.extend(_refund_starts(tx, changes, items))
    else:
        applied = [Applied(Settled(bytes(states), []), effects) for states, _, effects in parts]
    if completions.durable:
        applied[-1].effects.extend(reports.log_unread_input(tx, completions.durable))
    if opened:
        applied[0].effects.extend(opened)
    if any(command.retention for command in group):
        applied[-1].effects.extend(
            _set_retention(tx, zip(group, [states for states, _, _ in parts], strict=True))
        )
    return applied


def _refund_starts(tx: Transaction, changes: ChangeBuffer, items: list[Settlement]) -> list[Effect]:
    """Take the jobs that were returned for lack of a handler out of the rate limits, because they
    did no work.
    """
    tokens = {item.token for item in items if item.no_handler}
    by_queue: dict[str, list[Job]] = {}
    for change in changes.changes:
        if change.attempt_end is not None and change.before.token in tokens:
            by_queue.setdefault(change.before.queue, []).append(change.before)
    effects: list[Effect] = []
    for name, jobs in by_queue.items():
        queue = tx.get_or_create_queue(name)
        if grouped := [job for job in jobs if job.group_id]:
            gate.refund_starts(tx, queue, grouped)
        effects += limits.refund_starts(tx, queue, [job.started_at_ms for job in jobs])
    return effects


def _set_retention(tx: Transaction, results: Iterable[tuple[Settle, bytearray]]) -> list[Effect]:
    """Apply the workers' retention to the jobs that they have finished."""
    finished: dict[tuple[int, Retention], list[int]] = {}
    for command, states in results:
        for item, state in zip(command.items, states, strict=True):
            if command.retention and (retention := command.retention.get(state)):
                finished.setdefault((state, retention), []).append(item.number)
    return [
        effect
        for key, numbers in finished.items()
        for effect in retention_counts.set_default(tx, numbers, *key)
    ]


def _load_earlier_responses(
    tx: Transaction, changes: ChangeBuffer, items: list[Settlement]
) -> _Responses:
    stale = [
        (item.number, item.token)
        for item in items
        if (job := changes.find(item)) and job.token != item.token
    ]
    rows = sql.settled_attempts(tx.db, stale) if stale else []
    return {(number, token, outcome): state for number, token, outcome, state in rows}


def _settle_rest(
    settle_one: Callable[[Settlement], int | Rejection],
    command: Settle,
    states: bytearray,
    rest: list[int],
    effects: list[Effect],
) -> Applied:
    rejected: list[Rejection] = []
    for index in rest:
        response = settle_one(command.items[index])
        if isinstance(response, Rejection):
            rejected.append(msgspec.structs.replace(response, index=index))
        else:
            states[index] = response
    return Applied(Settled(bytes(states), rejected), effects)


def _find_backing_off(tx: Transaction, changes: ChangeBuffer, items: list[Settlement]) -> set[int]:
    """Return the released jobs whose queues or groups RateLimitFor has stopped (rule 1.7)."""
    by_queue = defaultdict[str, list[Job]](list)
    for item in items:
        is_own_release = item.outcome == SettleOutcome.RELEASE and not item.no_handler
        if is_own_release and (job := changes.find(item)) is not None:
            by_queue[job.queue].append(job)
    numbers: set[int] = set()
    for name, jobs in by_queue.items():
        queue = tx.get_or_create_queue(name)
        controls = tx.controls(queue)
        if controls.limited_until_ms > tx.now_ms:
            numbers.update(job.number for job in jobs)
        elif group_ids := sorted({job.group_id for job in jobs if job.group_id}):
            groups = group_rows.load(tx.db, queue.id, controls.settings, group_ids)
            limited = {group.group_id for group in groups if (group.limited_until or 0) > tx.now_ms}
            numbers.update(job.number for job in jobs if job.group_id in limited)
    return numbers


def _settle_one(
    tx: Transaction,
    changes: ChangeBuffer,
    suspensions: Suspensions | None,
    earlier: _Responses,
    backing_off: set[int],
    completed: list[int],
    item: Settlement,
) -> int | Rejection:
    """Apply one settlement, and return the job's new state or a rejection.

    A settlement that repeats an earlier one gets the same response, from the job's row or from
    `earlier`. The release of a job in `backing_off` does not count toward `max_starts`. The numbers
    of durable jobs that complete are appended to `completed`.
    """
    job = changes.find(item)
    if job is None:
        return rejections.lease_lost(item, None)
    if job.token == item.token:
        if execution.ends_as_timeout(job, item):
            timeout = execution.time_out(job, tx.context)
            changes.apply(timeout)
            return rejections.lease_lost(item, timeout.job)
        if execution.must_await(job, item):
            return rejections.children_pending(job)
        if suspensions is not None and item.waits and not job.cancel_requested:
            # A durable handler is suspending the job until one of its waits ends, such as a sleep
            # or a wait for a signal.
            suspension = suspensions.begin(job, item)
            if isinstance(suspension, Rejection):
                return suspension
            item = suspension
        if item.hold and not job.cancel_requested:
            # The worker put the job on hold, because the handler's code does not match the job's
            # checkpoints. The job tries again after a delay, which grows while the hold lasts.
            item = msgspec.structs.replace(
                item, delay_ms=holds.record(tx, [job], item.reason)[job.number]
            )
        if job.number in backing_off:
            item = msgspec.structs.replace(item, is_excused=True)
        change = execution.settle(job, item, tx.context)
        changes.apply(change)
        if item.discarded_failures and not job.cancel_requested:
            # The next run must repeat these failed steps and calls, instead of replaying their
            # saved failures.
            failures.discard(tx, change.job, item.discarded_failures)
        if job.durable and (item.discards_path or item.outcome == SettleOutcome.AWAIT_CHILDREN):
            # A durable handler normally has to reach its saved steps again when it replays. The
            # next run may take another path, so lift that requirement from the steps saved since
            # `since_ms`. A `since_ms` of 0 covers all of the job's steps.
            since_ms = job.started_at_ms if item.discards_path else 0
            failures.discard_path(tx, job, since_ms)
        if job.durable and change.job.state == State.COMPLETED:
            completed.append(job.number)
        return int(change.job.state)
    # The token is not the current lease, so this is either a repeated settlement or a lost lease.
    if (response := execution.replayed_state(job, item)) is not None:
        return response
    return earlier.get((item.number, item.token, item.outcome)) or rejections.lease_lost(item, job)
