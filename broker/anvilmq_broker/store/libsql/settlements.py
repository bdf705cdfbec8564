"""Ends of attempts in the libSQL store, and the other writes to jobs that exist.

Completions go in sets; all else is loaded, decided by domain/job.py and saved, one by one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs import execution, job, lifecycle
from anvilmq_broker.domain.queues import queue_scope, receipt, retention
from anvilmq_broker.domain.state import FinishReason, InterruptCause, SettleOutcome, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import flows, rows
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.protocol import Applied, Effect

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch, Queue


_COMPLETE: Final = int(SettleOutcome.COMPLETE)
_COMPLETED: Final = int(State.COMPLETED)


def settle(batch: LibsqlBatch, group: list[commands.Settle]) -> list[Applied]:
    """Settle a run of commands: completions of all of them in a set first, then the rest in order."""
    completions = _Completions(batch)
    parts = [completions.take(command) for command in group]
    opened = completions.write()
    applied = [_settle_rest(batch, command, *part) for command, part in zip(group, parts, strict=True)]
    if opened:
        applied[0].effects.extend(opened)
    return applied


class _Completions:
    """The completions of a run that can go in one set.

    Only what is said first of a job may go before its turn: the rest then meets what it would have met in order.
    """

    def __init__(self, batch: LibsqlBatch) -> None:
        self._batch = batch
        self._met: set[int] = set()
        self._numbers: list[int] = []
        self._told: dict[tuple[int, str, str], tuple[Queue, list[int]]] = {}
        self._results: list[Row] = []
        self._retained: list[Row] = []
        self._singletons: list[Row] = []
        self._nodes: list[int] = []  # those of the numbers that are in flows
        self._others = False

    def take(self, command: commands.Settle) -> tuple[bytearray, list[int], list[Effect]]:
        """Pick a command's completions: its states so far, the places of what is left, and the effects."""
        staged, known = self._batch.staged, self._batch.known_running
        started, ended, met, told = staged.started, staged.ended, self._met, self._told
        states, rest = bytearray(len(command.items)), list[int]()
        by_queue: dict[str, list[tuple[int, int, str, int]]] = {}
        for index, item in enumerate(command.items):
            number, token = item.number, item.token
            running = started.get(token) or known.get(token)
            if number in met or item.outcome != _COMPLETE or running is None or token in ended:
                met.add(number)
                rest.append(index)
                self._others = True
                continue
            met.add(number)
            its_number, created, queue, name, attempt, worker_id, began, traits, key = running
            if its_number != number or created != item.created_ms or (traits & rows.NODE and self._others):
                # What comes before the end of a node may be an end that takes its parents, or itself, with it.
                rest.append(index)
                self._others = True
                continue
            states[index] = _COMPLETED
            ended.add(token)
            self._numbers.append(number)
            if traits & rows.NODE:
                self._nodes.append(number)
            _, jobs = told.get((queue.id, name, worker_id)) or told.setdefault((queue.id, name, worker_id), (queue, []))
            jobs += (number, created, attempt)
            done = by_queue.get(queue.name)
            if done is None:
                done = by_queue[queue.name] = []
            done.append((number, created, token, began))
            if item.result:
                self._results.append((number, item.result_content_type or None, item.result))
            if key:
                (self._singletons if traits & rows.SINGLETON else self._retained).append((queue.id, name, key, number))
        return states, rest, [protocol.Completed(queue_name, jobs) for queue_name, jobs in by_queue.items()]

    def write(self) -> list[Effect]:
        """Complete what was picked; what follows from it for other jobs."""
        if not self._numbers:
            return []
        batch, sql = self._batch, self._batch.sql
        sql.run_each("complete_jobs", self._numbers, batch.now_ms)
        if batch.changed_rows() != len(self._numbers):
            raise AssertionError("an attempt that memory knows does not run")
        for (queue_id, name, worker_id), (queue, jobs) in self._told.items():
            batch.log.add_run(
                events.Kind.COMPLETED, queue.name, name, State.COMPLETED, State.ACTIVE, jobs, worker_id,
                FinishReason.COMPLETED,
            )  # fmt: skip
            batch.count(queue_id, State.ACTIVE, -(len(jobs) // 3))
            batch.count(queue_id, State.COMPLETED, len(jobs) // 3)
        if self._results:
            sql.run_rows("insert_results", self._results)
        if self._retained:
            sql.run_rows("date_receipts", self._retained, batch.now_ms)
        if self._singletons:
            sql.run_rows("free_receipts", self._singletons)
        return flows.completed(batch, self._nodes) if self._nodes else []


class _Changes:
    """Changes of many jobs, those of plain ones read and written in sets: nothing that is done to others touches them.

    refs: the jobs that will be asked for, in any order.
    """

    def __init__(
        self, batch: LibsqlBatch, refs: Sequence[commands.JobRef | commands.LeaseRef | commands.Settlement]
    ) -> None:
        self._batch = batch
        found = batch.load_many([ref.number for ref in refs])
        self._found = {it.number: it for it in found if it.flow is None or len(refs) == 1}
        self._waiting: list[job.Change] = []
        self.effects: list[Effect] = []

    def load(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> job.Job | None:
        """The job as it stands."""
        found = self._found.pop(ref.number, None)
        if found is not None and found.created_ms == ref.created_ms:
            return found
        # It is in a flow, or was asked for before.
        self.write()
        return self._batch.load(ref)

    def save(self, change: job.Change) -> None:
        """Write what was decided, now or with others."""
        if change.before.flow is None:
            self._waiting.append(change)
        else:
            self.effects += self._batch.save(change)

    def write(self) -> None:
        """Write what waits."""
        if self._waiting:
            self.effects += self._batch.save_all(self._waiting)
            self._waiting = []


def _settle_rest(
    batch: LibsqlBatch, command: commands.Settle, states: bytearray, rest: list[int], effects: list[Effect]
) -> Applied:
    if not rest:
        return Applied(commands.Settled(bytes(states), []), effects)
    refused: list[Rejection] = []
    changes = _Changes(batch, [command.items[index] for index in rest])
    for index in rest:
        answer = _settle_one(batch, command.items[index], changes)
        if isinstance(answer, Rejection):
            refused.append(msgspec.structs.replace(answer, index=index))
        else:
            states[index] = answer
    changes.write()
    return Applied(commands.Settled(bytes(states), refused), effects + changes.effects)


def _settle_one(batch: LibsqlBatch, item: commands.Settlement, changes: _Changes) -> int | Rejection:
    found = changes.load(item)
    if found is None:
        return rejections.lease_lost(item, None)
    if found.token == item.token:
        if execution.must_await(found, item):
            return rejections.children_pending(found)
        change = execution.settle(found, item, batch.moment)
        changes.save(change)
        return int(change.job.state)
    if (answer := execution.replayed_state(found, item)) is not None:
        return answer
    if earlier := batch.sql.run("settled_attempt", item.number, item.token, item.outcome):
        return int(earlier[0][0])
    return rejections.lease_lost(item, found)


def report(batch: LibsqlBatch, group: list[commands.Report]) -> list[Applied]:
    """Progress and log lines of running attempts."""
    return [Applied(_report_one(batch, command), []) for command in group]


def _report_one(batch: LibsqlBatch, command: commands.Report) -> commands.Done | Rejection:
    found = batch.load(command.lease)
    if found is None or found.token != command.lease.token:
        return rejections.lease_lost(command.lease, found)
    if command.progress_json is not None:
        batch.sql.run("set_progress", found.number, command.progress_json)
        batch.log.add(
            events.Kind.PROGRESS, found.queue, found.name, found.state, found.state, found.number, found.created_ms,
            found.attempt, found.worker_id,
        )  # fmt: skip
    if command.lines:
        _append_lines(batch, found, command.lines)
    return commands.Done()


def _append_lines(batch: LibsqlBatch, found: job.Job, lines: list[commands.LogLine]) -> None:
    newest = batch.sql.run("last_log_line", found.number)
    last = newest[0][0] if newest else 0
    batch.sql.run_rows(
        "insert_log_lines",
        [(last + place, line.at_ms, line.level, line.line) for place, line in enumerate(lines, 1)],
        found.number,
        found.attempt,
    )
    if (over := last + len(lines) - retention.LOG_LINES_KEPT) > 0:
        batch.sql.run("trim_log", found.number, over)


def reap(batch: LibsqlBatch, group: list[commands.Reap]) -> list[Applied]:
    """What the engine's timers found; each entry is checked against its row, a late one changes nothing."""
    return [Applied(commands.Done(), _reap_one(batch, command)) for command in group]


def _reap_one(batch: LibsqlBatch, command: commands.Reap) -> list[Effect]:
    leases = [*command.undelivered, *command.timed_out, *command.stalled]
    changes = _Changes(batch, [*leases, *command.expired, *command.parked])
    for decide, found_out in (
        (execution.undeliver, command.undelivered),
        (execution.time_out, command.timed_out),
        (execution.stall, command.stalled),
    ):
        for lease in found_out:
            found = changes.load(lease)
            if found is not None and found.token == lease.token:
                changes.save(decide(found, batch.moment))
    for ref in command.expired:
        found = changes.load(ref)
        if found is not None and (change := lifecycle.expire(found, batch.now_ms)) is not None:
            changes.save(change)
    for ref in command.parked:
        found = changes.load(ref)
        if found is not None and (change := lifecycle.unpark(found, batch.moment)) is not None:
            changes.save(change)
    changes.write()
    return changes.effects


def cancel(batch: LibsqlBatch, group: list[commands.CancelJob]) -> list[Applied]:
    """Cancel jobs in any state."""
    return [_cancel_one(batch, command) for command in group]


def _cancel_one(batch: LibsqlBatch, command: commands.CancelJob) -> Applied:
    found = batch.load(command.ref)
    if found is None:
        return Applied(rejections.job_not_found(command.ref), [])
    below = sorted(row[0] for row in batch.sql.run("below", found.number)) if command.cascade else []
    if below and (refused := queue_scope.check(batch.load_many(below), command.allowed)) is not None:
        return Applied(refused, [])
    _, _, effects = cancel_all(batch, [found], command.reason)
    effects += cancel_all(batch, batch.load_many(below), command.reason)[2] if below else []
    after = batch.load(command.ref) if effects else found
    assert after is not None
    return Applied(commands.CancelledJob(int(after.state), after.state is State.ACTIVE, found.terminal), effects)


def cancel_all(
    batch: LibsqlBatch, jobs: Sequence[job.Job], reason: str = "", caused_by: commands.JobRef | None = None
) -> tuple[int, int, list[Effect]]:
    """Cancel the jobs, those of a flow from the top down: for a parent that has ended, or will, its children then mean
    nothing any more. How many were cancelled, of how many the workers are told, the effects."""
    cancelled, signalled, effects = 0, 0, list[Effect]()
    for found in jobs:
        if found.flow is not None:
            # A node before it may have changed it.
            again = batch.load(found.ref)
            assert again is not None
            found = again
        change = lifecycle.cancel(found, reason, batch.now_ms, caused_by)
        if change is not None:
            effects += _save_cancel(batch, change)
            signalled += change.job.token is not None
            cancelled += change.job.token is None
    return cancelled, signalled, effects


def _save_cancel(batch: LibsqlBatch, change: job.Change) -> list[Effect]:
    effects, it = batch.save(change), change.job
    if it.token is not None:
        cause = InterruptCause.CANCEL_REQUESTED
        effects.append(protocol.Interrupted(it.number, it.created_ms, it.token, cause, it.finish_message))
    return effects


def release_receipt(batch: LibsqlBatch, group: list[commands.ReleaseReceipt]) -> list[Applied]:
    """Free keys whose holder is the expected job."""
    return [Applied(_free(batch, command, command.expected), []) for command in group]


def delete_receipt(batch: LibsqlBatch, group: list[commands.DeleteReceipt]) -> list[Applied]:
    """Free keys whoever has them."""
    return [Applied(_free(batch, command, None), []) for command in group]


def _free(
    batch: LibsqlBatch, command: commands.ReleaseReceipt | commands.DeleteReceipt, expected: commands.JobRef | None
) -> commands.FreedReceipt:
    queue, held = batch.find_queue(command.queue), find_receipt(batch, command.queue, command.name, command.key)
    if queue is None or held is None:
        return commands.FreedReceipt(False)
    holder = commands.JobRef(held.number, held.job_created_ms)
    if expected not in (None, holder):
        return commands.FreedReceipt(False, holder)
    batch.sql.run("free_receipt", queue.id, command.name, command.key, holder.number)
    return commands.FreedReceipt(True, holder)


def find_receipt(batch: LibsqlBatch, queue: str, name: str, key: str) -> receipt.Receipt | None:
    """The live receipt of a key, as it stands in this transaction."""
    of = batch.find_queue(queue)
    found = batch.sql.run("get_receipt", of.id, name, key) if of else []
    held = rows.to_receipt(found[0], queue, name, key) if found else None
    return held if held is not None and held.live(batch.now_ms) else None


def end_receipt(batch: LibsqlBatch, ended: job.Job, queue: Queue) -> None:
    """In the transaction that ends a job: its singleton key is free, its RETAIN receipt's lifetime starts [2.1]."""
    if not ended.key:
        return
    expires = receipt.expires_at_ms(ended, batch.now_ms)
    if expires is None:
        batch.sql.run("free_receipt", queue.id, ended.name, ended.key, ended.number)
    else:
        batch.sql.run("date_receipt", queue.id, ended.name, ended.key, ended.number, expires)
