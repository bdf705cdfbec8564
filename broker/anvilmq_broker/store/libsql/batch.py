"""One transaction of the libSQL store: what it has staged, and the commands carried out in it.

Everything kept in memory is staged here and handed to the store at the commit (memory follows commit). Commands that the
schema refuses are found out by carrying out the others again without them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, TypeVar

import msgspec

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Constraint, Rejection
from anvilmq_broker.domain.jobs import job, lifecycle
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import (
    adds,
    claims,
    clock_steps,
    flows,
    merges,
    prunes,
    removals,
    rows,
    schedulers,
    settlements,
    templates,
    ticks,
)
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.libsql.sql import Sql
from anvilmq_broker.store.protocol import Applied, Effect, Slot, TakeSlot

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.store import LibsqlStore

T = TypeVar("T")
_pack = msgspec.msgpack.Encoder().encode


class Queue(msgspec.Struct):
    """What the store keeps in memory of a queue.

    next_ready_at: when the earliest job of the line becomes claimable; exact, NEVER or IN_DOUBT.
    """

    id: int
    name: str
    defaults: commands.PolicyPatch | None
    next_ready_at: int
    rules: retention.QueueRules


Running = tuple[int, int, Queue, str, int, str, int, int, str]
"""An attempt: job's number and created_ms, queue, name, attempt, worker_id, started_ms, traits, key."""


Answered = tuple[int, commands.AddedJobs]
"""A producer's newest frame: its seq, and what it was answered."""


class Staged(msgspec.Struct):
    """Memory as it will be after the commit. new: queues made in the batch. counts: changes by count id.

    pinned: ended jobs that are kept for an open parent, see `prunes`.
    started: by token, attempts begun in the batch that a set may complete. ended: tokens that it may not, any more.
    producers: seq and answer of their newest frames; None: not to be remembered.
    retained: by count id, when retention reaches the next ended job, see `prunes`; None: there is none.
    bytes: a guess at what the commit adds to the WAL.
    """

    next_number: int
    next_front: int
    next_event: int
    next_queue: int
    pinned: int = 0
    new: dict[str, Queue] = {}
    next_ready_at: dict[int, int] = {}
    counts: dict[int, int] = {}
    started: dict[str, Running] = {}
    ended: set[str] = set()
    producers: dict[str, Answered | None] = {}
    retained: dict[int, int | None] = {}
    bytes: int = 0

    def take_front(self) -> int:
        """The next falling number for the front of a class."""
        self.next_front -= 1
        return self.next_front + 1

    def copy(self) -> Staged:
        """As it is now, for `restore`."""
        return msgspec.structs.replace(
            self,
            new=dict(self.new),
            next_ready_at=dict(self.next_ready_at),
            counts=dict(self.counts),
            started=dict(self.started),
            ended=set(self.ended),
            producers=dict(self.producers),
            retained=dict(self.retained),
        )

    def restore(self, kept: Staged) -> None:
        """Be again what `copy` gave."""
        for field in self.__struct_fields__:
            setattr(self, field, getattr(kept, field))


class LibsqlBatch:
    """An open transaction; see protocol.Batch."""

    def __init__(self, store: LibsqlStore, sql: Sql, now_ms: int, staged: Staged) -> None:
        self.sql = sql
        self.now_ms = now_ms
        self.rng = store.rng
        self.limits = store.limits
        self.log = events.Log()
        self.staged = staged
        self.claimed_bytes = 0
        self._slots = _Slots(lambda _: None)
        self.take_slot: TakeSlot = self._slots.take
        self._store = store
        self._first_front = staged.next_front
        self._deleted = False
        self._pristine = True
        # Nothing here may lead back to the batch: it is freed when it is over, without a collection.
        self.moment = job.Context(now_ms, store.rng.spread, staged.take_front)

    # ------------------------------------------------------------------------------------------- commands

    def apply(self, batch: Sequence[commands.Command], take_slot: TakeSlot) -> list[Applied]:
        """Carry out the commands in order; runs of like ones share their statements.

        Only when the schema refuses something they are carried out again, so that it is answered alone.
        """
        self._slots = _Slots(take_slot)
        self.take_slot = self._slots.take
        runs = [(_CARRY_OUT[kind], list(group)) for kind, group in groupby(batch, type)]
        with suppress(Constraint):
            return self.attempt(lambda: [applied for carry_out, group in runs for applied in carry_out(self, group)])
        applied: list[Applied] = []
        for carry_out, group in runs:
            applied += self._run(carry_out, group)
        return applied

    def claim(self, queue: str, slots: Sequence[Slot]) -> list[protocol.Started]:
        """Start the next claimable jobs of the queue, at most one a slot."""
        found = self.find_queue(queue)
        self._pristine = False
        return claims.claim(self, found, slots) if found else []

    def next_ready_at(self, queue: str) -> int | None:
        """0 when a job is claimable now, else when the earliest will be, None for an empty line."""
        found = self.find_queue(queue)
        if found is None:
            return None
        at = self._ready_at(found)
        return None if at == claims.NEVER else 0 if at <= self.now_ms else at

    def commit(self) -> None:
        """Make it durable, then let memory follow."""
        if self.log.count:
            self.sql.run("insert_events", self.staged.next_event, self.now_ms, self.log.count, _pack(self.log.runs))
            self.staged.next_event += self.log.count
        if changed := [key for key, change in self.staged.counts.items() if change]:
            self.sql.run_pairs("set_counts", {key: self.jobs_in(key) for key in changed})
        if self.staged.next_front != self._first_front or self._deleted:
            # The next batch would write them as well; but the number of a job that is gone again is in no table.
            self.sql.run("set_counters", self.staged.next_number, self.staged.next_front)
        self.sql.connection.execute("COMMIT")
        self._store.committed(self.staged, self.now_ms)

    def rollback(self) -> None:
        """Drop everything of the batch."""
        self._store.rolled_back()

    # ------------------------------------------------------------------ what the carrying out of commands uses

    def find_queue(self, name: str) -> Queue | None:
        """The queue, if a job has ever been added to it."""
        return self.staged.new.get(name) or self._store.queues.get(name)

    def get_or_make_queue(self, name: str) -> Queue:
        """The queue, made now if it is not there."""
        found = self.find_queue(name)
        if found is None:
            self.sql.run("insert_queue", self.staged.next_queue, name, self.now_ms)
            found = Queue(self.staged.next_queue, name, None, claims.NEVER, retention.QueueRules())
            self.staged.next_queue += 1
            self.staged.new[name] = found
        return found

    def every_queue(self) -> list[Queue]:
        """All queues, this batch's new ones included."""
        return [*self._store.queues.values(), *self.staged.new.values()]

    def queue_name(self, queue_id: int) -> str:
        """Name of a queue by its id."""
        found = self._store.queue_names.get(queue_id)
        return found if found is not None else next(q.name for q in self.staged.new.values() if q.id == queue_id)

    def ready_hint(self, queue: Queue) -> int:
        """Nothing of the line is claimable before; asks no row."""
        return self.staged.next_ready_at.get(queue.id, queue.next_ready_at)

    def line_is_clear(self, queue: Queue) -> bool:
        """Whether no job of the line is claimable now, so that a new one may start at once."""
        return self._ready_at(queue) > self.now_ms

    def set_next_ready_at(self, queue: Queue, at_ms: int) -> None:
        """Remember when the earliest job of the line becomes claimable: a time, NEVER or IN_DOUBT."""
        self.staged.next_ready_at[queue.id] = at_ms

    def joined_line(self, queue: Queue, ready_at_ms: int) -> None:
        """A job now stands in the line from ready_at_ms on."""
        if ready_at_ms < self.ready_hint(queue):
            self.set_next_ready_at(queue, ready_at_ms)

    def pull_line_down(self, was_ms: int) -> None:
        """After a long step back of the clock from was_ms: what waits since a later time is claimable now."""
        self._pristine = False
        for queue in self.every_queue():
            for priority in claims.classes_of(self.sql, queue.id):
                self.sql.run("pull_line_down", queue.id, priority, was_ms, self.now_ms)
            self.set_next_ready_at(queue, claims.IN_DOUBT)

    def count(self, queue_id: int, state: int, change: int) -> None:
        """Add to the number of jobs of the queue in that state."""
        key = queue_id * 16 + state
        self.staged.counts[key] = self.staged.counts.get(key, 0) + change

    def open_jobs(self, queue: Queue) -> int:
        """Jobs of the queue that are not terminal."""
        base = queue.id * 16
        kept, staged = self._store.count_by_id, self.staged.counts
        return sum(
            kept.get(base + state, 0) + staged.get(base + state, 0)
            for state in (State.WAITING, State.DELAYED, State.ACTIVE, State.WAITING_CHILDREN)
        )

    def jobs_in(self, key: int) -> int:
        """Jobs of the queue and state of that count id, this batch included."""
        # Never below 0, though the kept count were wrong: a commit must not fail for a number that rows can tell anew.
        return max(0, self._store.jobs_in(key) + self.staged.counts.get(key, 0))

    @property
    def next_event(self) -> int:
        """Number of the next transition of the log."""
        return self.staged.next_event

    def rules(self, key: int) -> retention.QueueRules:
        """What the queue of that count id keeps."""
        return self._store.rules(key)

    def past_retention(self, most: int) -> list[int]:
        """Count ids of ended jobs that retention has reached, those first that were not looked at for longest."""
        found = self._store.retained.pop_due(self.now_ms, most)
        for key in found:
            # Until the commit tells better, which may not come.
            self._store.retained.set(key, 0)
        return found

    def load(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> job.Job | None:
        """The job as it stands in this transaction."""
        found = self.sql.run("get_job", ref.number, ref.created_ms)
        return rows.to_job(found[0], self.queue_name(found[0][2])) if found else None

    def began(self, started: job.Job, queue: Queue) -> None:
        """An attempt runs from now on."""
        if (traits := rows.traits(started)) < rows.OWN_RETENTION and started.token is not None:
            self.staged.started[started.token] = (
                started.number, started.created_ms, queue, started.name, started.attempt, started.worker_id,
                started.started_at_ms, traits, started.key,
            )  # fmt: skip

    @property
    def known_running(self) -> dict[str, Running]:
        """By token: committed attempts whose completion follows from their row alone; not those staged as ended."""
        return self._store.running

    def known_producer(self, name: str) -> Answered | None:
        """The producer's newest frame, if memory has it."""
        staged = self.staged.producers
        return staged[name] if name in staged else self._store.producers.get(name)

    def changed_rows(self) -> int:
        """How many rows the statement just run has changed."""
        return int(self.sql.run("changed_rows")[0][0])

    def delete_jobs(self, found: list[Row]) -> None:
        """Remove ended jobs and all that hangs on them. found: rows of `ended_before`."""
        if found:
            self._deleted = True
            self.sql.run_each("delete_jobs", [row[0] for row in found])
            if self.changed_rows() != len(found):
                raise AssertionError("a job that retention has passed has not ended")
        for _, _, queue_id, state, prune_at in found:
            self.uncount(queue_id, state, prune_at, 0)

    def uncount(self, queue_id: int, state: int, prune_at: int | None, pinned: int) -> None:
        """A job is gone."""
        self.count(queue_id, state, -1)
        if pinned:
            self.count_pinned([(queue_id, state, None)], -1)
        elif prune_at is not None:
            self.count(queue_id, rows.own_slot(state), -1)

    def count_pinned(self, found: Sequence[Row], change: int) -> None:
        """Ended jobs are kept for their parents, or are not any more. found: queue_id, state, prune_at of each."""
        for queue_id, state, prune_at in found:
            self.staged.pinned += change
            self.count(queue_id, rows.pinned_slot(state), change)
            if prune_at is not None:
                self.count(queue_id, rows.own_slot(state), -change)
            elif change < 0:
                self.staged.retained[queue_id * 16 + state] = 0

    def mark_deleted(self) -> None:
        """The highest numbers may be in no table any more, so they are written down at the commit."""
        self._deleted = True

    def load_many(self, numbers: Sequence[int]) -> list[job.Job]:
        """The jobs of these numbers, as they stand in this transaction."""
        found = self.sql.run_each("get_jobs", numbers) if numbers else []
        return [rows.to_job(row, self.queue_name(row[2])) for row in found]

    def save(self, change: job.Change) -> list[Effect]:
        """Write what was decided and all that follows from it; the effects for the engine's memory."""
        effects = self.save_all([change])
        if change.ended and change.job.flow is not None:
            effects += flows.after_end(self, change.job)
        return effects

    def save_all(self, changes: Sequence[job.Change]) -> list[Effect]:
        """The same in a set, of different jobs that are in no flow."""
        self._write([(change.before, change.job) for change in changes])
        ends = [(change.job, change.attempt_end) for change in changes if change.attempt_end is not None]
        if ends:
            self.sql.run_rows("insert_attempts", [rows.attempt_row(after.number, end) for after, end in ends])
            for after, _ in ends:
                if after.starts > retention.ATTEMPTS_KEPT:
                    self.sql.run("trim_attempts", after.number, retention.ATTEMPTS_KEPT)
        if results := [
            (change.job.number, change.result_content_type or None, change.result)
            for change in changes
            if change.result
        ]:
            self.sql.run_rows("insert_results", results)
        effects: list[Effect] = []
        for change in changes:
            self._follow(change)
            effects += protocol.effects_of(change)
        return effects

    def save_quietly(self, before: job.Job, after: job.Job) -> None:
        """Write a change that is no transition: a job has got more children to wait for. Memory then knows too little of
        it for a set."""
        self._write([(before, after)])

    def left_line(self, queue: Queue, it: job.Job) -> None:
        """The job was removed, perhaps from the line."""
        if it.ready_at_ms is not None:
            self.set_next_ready_at(queue, claims.IN_DOUBT)

    # ---------------------------------------------------------------------------------------------- inside

    def _write(self, pairs: list[tuple[job.Job, job.Job]]) -> None:
        """The rows of jobs, as they were and as they are to be."""
        if len(self.sql.run_rows("save_jobs", [rows.changed_row(before, after) for before, after in pairs])) != len(
            pairs
        ):
            raise AssertionError("a job changed inside its own transaction")
        self.staged.ended.update(before.token for before, _ in pairs if before.token is not None)

    def _follow(self, change: job.Change) -> None:
        """Counts, the log, the line's hint, the key and the kept numbers after a job was saved."""
        before, after = change.before, change.job
        queue = self.get_or_make_queue(after.queue)
        if before.state is not after.state:
            self.count(queue.id, before.state, -1)
            self.count(queue.id, after.state, 1)
        change.log_event(self.log)
        if before.ready_at_ms is not None:
            self.set_next_ready_at(queue, claims.IN_DOUBT)
        if change.ended:
            settlements.end_receipt(self, after, queue)
            self._count_own(queue, after, 1)
        else:
            if before.terminal:
                self._count_own(queue, before, -1)
            if after.ready_at_ms is not None:
                self.joined_line(queue, after.ready_at_ms)

    def _count_own(self, queue: Queue, ended: job.Job, change: int) -> None:
        """Ended jobs that the queue's retention does not reach, having one of their own."""
        if lifecycle.prune_at_ms(ended) is not None:
            self.count(queue.id, rows.own_slot(ended.state), change)

    def _ready_at(self, queue: Queue) -> int:
        """The truth about the line, from its rows only when it is in doubt."""
        at = self.ready_hint(queue)
        if at == claims.IN_DOUBT:
            at = claims.find_next_ready_at(self.sql, queue.id, self.now_ms)
            # What is due may not be the very first: it stays in doubt until it is claimed.
            if at > self.now_ms:
                self.set_next_ready_at(queue, at)
        return at

    def _run(self, carry_out: CarryOut, group: list[commands.Command]) -> list[Applied]:
        try:
            return self.attempt(lambda: carry_out(self, group))
        except Constraint as error:
            if len(group) == 1:
                return [Applied(rejections.constraint_violated(error.name), [])]
        applied: list[Applied] = []
        for command in group:
            try:
                applied += self.attempt(partial(carry_out, self, [command]))
            except Constraint as error:
                applied.append(Applied(rejections.constraint_violated(error.name), []))
        return applied

    def attempt(self, action: Callable[[], T]) -> T:
        """Do it so that a Constraint leaves nothing of it done; may stand inside another."""
        # In a transaction that has done nothing yet it can be begun again, and its pages need no second copy.
        whole, self._pristine = self._pristine, False
        kept, logged = None if whole else self.staged.copy(), self.log.mark()
        if not whole:
            self.sql.connection.execute("SAVEPOINT run")
        try:
            done = action()
        except Constraint:
            if kept is None:
                self._store.begin_again(self.now_ms)
                self.staged.restore(self._store.fresh())
                self._pristine = True
            else:
                self.sql.connection.execute("ROLLBACK TO run")
                self.sql.connection.execute("RELEASE run")
                self.staged.restore(kept)
            self.log.reset(logged)
            self._slots.give_back()
            raise
        if not whole:
            self.sql.connection.execute("RELEASE run")
        self._slots.used_up()
        return done

    def unless_refused(self, action: Callable[[], T | Rejection]) -> T | Rejection:
        """Do it so that a refusal leaves nothing of it done; stands inside an `attempt`."""
        kept, logged = self.staged.copy(), self.log.mark()
        self.sql.connection.execute("SAVEPOINT unless_refused")
        done = action()
        if isinstance(done, Rejection):
            self.sql.connection.execute("ROLLBACK TO unless_refused")
            self.staged.restore(kept)
            self.log.reset(logged)
        self.sql.connection.execute("RELEASE unless_refused")
        return done


class _Slots:
    """Hands out slots and takes back those of a run that was rolled back, for its replay."""

    def __init__(self, take_slot: TakeSlot) -> None:
        self._take = take_slot
        self._spare: list[tuple[str, Slot]] = []
        self._out: list[tuple[str, Slot]] = []

    def take(self, queue: str) -> Slot | None:
        slot = self._take_spare(queue) if self._spare else self._take(queue)
        if slot is not None:
            self._out.append((queue, slot))
        return slot

    def _take_spare(self, queue: str) -> Slot | None:
        place = next((i for i, (of, _) in enumerate(self._spare) if of == queue), None)
        return self._take(queue) if place is None else self._spare.pop(place)[1]

    def give_back(self) -> None:
        self._spare += self._out
        self._out = []

    def used_up(self) -> None:
        self._out = []


CarryOut = Callable[..., list[Applied]]
"""Carries out a run of commands of the one type that it is listed under."""

_CARRY_OUT: dict[type, CarryOut] = {
    commands.AddJobs: adds.add_jobs,
    commands.Claim: claims.claim_for_caller,
    commands.Settle: settlements.settle,
    commands.Report: settlements.report,
    commands.Reap: settlements.reap,
    commands.FollowClock: clock_steps.follow,
    commands.CancelJob: settlements.cancel,
    commands.ReleaseReceipt: settlements.release_receipt,
    commands.DeleteReceipt: settlements.delete_receipt,
    commands.Prune: prunes.prune,
    commands.RetryJob: removals.retry_jobs,
    commands.DeleteJob: removals.delete_jobs,
    commands.AddFlows: flows.add,
    commands.MergeFlow: merges.merge,
    commands.CancelFlow: removals.cancel_flows,
    commands.RetryFlow: removals.retry_flows,
    commands.UpsertTemplate: templates.upsert,
    commands.DeleteTemplate: templates.delete,
    commands.RunTemplate: templates.run,
    commands.UpsertScheduler: schedulers.upsert,
    commands.DeleteScheduler: schedulers.delete,
    commands.SuspendScheduler: schedulers.suspend,
    commands.TriggerScheduler: ticks.trigger,
    commands.FireDue: ticks.fire_due,
    commands.ReanchorSchedulers: schedulers.reanchor,
    commands.ReleaseDefinition: schedulers.release,
}
