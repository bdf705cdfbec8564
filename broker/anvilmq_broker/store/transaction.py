"""One transaction of the libSQL store: what it has staged, and the commands carried out in it.

Everything kept in memory is staged here and handed to the store at the commit (memory follows commit). Commands that the
schema refuses are found out by carrying out the others again without them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.errors import Constraint, Fenced, Rejection
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store import protocol, ready_queue, schema
from anvilmq_broker.store.cache import Answered, Cache, Queue
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.protocol import Slot, TakeSlot
from anvilmq_broker.store.ready_queue import IN_DOUBT, NEVER, find_next_ready_at
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.schema import count_key

T = TypeVar("T")
_UNFINISHED: Final = frozenset(State) - TERMINAL


class Transaction:
    """An open transaction; see protocol.Batch."""

    def __init__(self, db: Database, cache: Cache, now_ms: int, rng: protocol.RandomSource, limits: Limits) -> None:
        self.db = db
        self.cache = cache
        self.now_ms = now_ms
        self.rng = rng
        self.limits = limits
        self.log = events.Log()
        self.staged = cache.stage()
        self.claimed_bytes = 0
        self._slots = SlotPool(protocol.no_slot)
        self.take_slot: TakeSlot = self._slots.take
        self._deleted = False
        self._pristine = True
        # The context must not refer back to the transaction, so that reference counting alone can free it.
        self.context = job.Context(now_ms, rng.spread, self.staged.take_front)

    def begin(self) -> None:
        """Start the database transaction. Raise Fenced if another broker has taken over."""
        cache = self.cache
        self.db.begin()
        try:
            self.db.run("begin_batch", self.now_ms, cache.next_number, cache.next_front, cache.next_event, cache.epoch)
        except Constraint as error:
            raise Fenced("another broker has taken over this database, so this one must stop") from error
        if self.now_ms < cache.now_ms:
            self._rewind_ready_times(cache.now_ms)

    def find_queue(self, name: str) -> Queue | None:
        """The queue, if a job has ever been added to it."""
        return self.staged.new.get(name) or self.cache.queues.get(name)

    def get_or_make_queue(self, name: str) -> Queue:
        """The queue, made now if it is not there."""
        found = self.find_queue(name)
        if found is None:
            self.db.run("insert_queue", self.staged.next_queue, name, self.now_ms)
            found = Queue(self.staged.next_queue, name, None, NEVER, retention.QueueRules())
            self.staged.next_queue += 1
            self.staged.new[name] = found
        return found

    def every_queue(self) -> list[Queue]:
        """All queues, this batch's new ones included."""
        return [*self.cache.queues.values(), *self.staged.new.values()]

    def queue_name(self, queue_id: int) -> str:
        """Name of a queue by its id."""
        found = self.cache.queue_names.get(queue_id)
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

    def _rewind_ready_times(self, was_ms: int) -> None:
        """After a long step back of the clock from was_ms: what waits since a later time is claimable now."""
        self._pristine = False
        for queue in self.every_queue():
            for priority in ready_queue.classes_of(self.db, queue.id):
                self.db.run("pull_line_down", queue.id, priority, was_ms, self.now_ms)
            self.set_next_ready_at(queue, IN_DOUBT)

    def count(self, queue_id: int, state: int, change: int) -> None:
        """Add to the number of jobs of the queue in that state."""
        key = count_key(queue_id, state)
        self.staged.counts[key] = self.staged.counts.get(key, 0) + change

    def open_jobs(self, queue: Queue) -> int:
        """Jobs of the queue that are not terminal."""
        return sum(self.jobs_in(count_key(queue.id, state)) for state in _UNFINISHED)

    def jobs_in(self, key: int) -> int:
        """Jobs of the queue and state of that count id, this batch included."""
        # Never below 0, though the kept count were wrong: a commit must not fail for a number that rows can tell anew.
        return max(0, self.cache.jobs_in(key) + self.staged.counts.get(key, 0))

    def rules(self, key: int) -> retention.QueueRules:
        """What the queue of that count id keeps."""
        return self.cache.rules(key)

    def past_retention(self, most: int) -> list[int]:
        """Count ids of ended jobs that retention has reached, those first that were not looked at for longest."""
        found = self.cache.retained.pop_due(self.now_ms, most)
        for key in found:
            # Until the commit tells better, which may not come.
            self.cache.retained.set(key, 0)
        return found

    def load(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> job.Job | None:
        """The job as it stands in this transaction."""
        found = self.db.run("get_job", ref.number, ref.created_ms)
        return job_rows.to_job(found[0], self.queue_name) if found else None

    def began(self, started: job.Job, queue: Queue) -> None:
        """An attempt runs from now on."""
        if (traits := job_rows.traits(started)) < schema.OWN_RETENTION and started.token is not None:
            self.staged.started[started.token] = (
                started.number, started.created_ms, queue, started.name, started.attempt, started.worker_id,
                started.started_at_ms, traits, started.key,
            )  # fmt: skip

    def known_producer(self, name: str) -> Answered | None:
        """The producer's newest frame, if memory has it."""
        staged = self.staged.producers
        return staged[name] if name in staged else self.cache.producers.get(name)

    def mark_deleted(self) -> None:
        """The highest numbers may be in no table any more, so they are written down at the commit."""
        self._deleted = True

    def load_many(self, numbers: Sequence[int]) -> list[job.Job]:
        """The jobs of these numbers, as they stand in this transaction."""
        found = self.db.run_each("get_jobs", numbers) if numbers else []
        loaded = [job_rows.to_job(row, self.queue_name) for row in found]
        by_number = {one.number: one for one in loaded}
        return [by_number[number] for number in numbers if number in by_number]

    def left_line(self, queue: Queue, it: job.Job) -> None:
        """The job was removed, perhaps from the line."""
        if it.ready_at_ms is not None:
            self.set_next_ready_at(queue, IN_DOUBT)

    def _ready_at(self, queue: Queue) -> int:
        """The truth about the line, from its rows only when it is in doubt."""
        at = self.ready_hint(queue)
        if at == IN_DOUBT:
            at = find_next_ready_at(self.db, queue.id, self.now_ms)
            # What is due may not be the very first: it stays in doubt until it is claimed.
            if at > self.now_ms:
                self.set_next_ready_at(queue, at)
        return at

    def attempt(self, action: Callable[[], T]) -> T:
        """Do it so that a Constraint leaves nothing of it done; may stand inside another."""
        # In a transaction that has done nothing yet it can be begun again, and its pages need no second copy.
        whole, self._pristine = self._pristine, False
        kept, logged = None if whole else self.staged.copy(), self.log.mark()
        if not whole:
            self.db.savepoint("run")
        try:
            done = action()
        except Constraint:
            if kept is None:
                self.db.rollback()
                self.begin()
                self.staged.restore(self.cache.stage())
                self._pristine = True
            else:
                self.db.rollback_to("run")
                self.db.release("run")
                self.staged.restore(kept)
            self.log.reset(logged)
            self._slots.give_back()
            raise
        if not whole:
            self.db.release("run")
        self._slots.used_up()
        return done

    def unless_refused(self, action: Callable[[], T | Rejection]) -> T | Rejection:
        """Do it so that a refusal leaves nothing of it done; stands inside an `attempt`."""
        kept, logged = self.staged.copy(), self.log.mark()
        self.db.savepoint("unless_refused")
        done = action()
        if isinstance(done, Rejection):
            self.db.rollback_to("unless_refused")
            self.staged.restore(kept)
            self.log.reset(logged)
        self.db.release("unless_refused")
        return done


class SlotPool:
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
