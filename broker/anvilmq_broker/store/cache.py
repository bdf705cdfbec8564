"""The in-memory copy of frequently used rows, and the changes that a transaction stages for it."""

from __future__ import annotations

from typing import Final

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_broker.domain.timers import Timers
from anvilmq_broker.store.schema import queue_of, slot_of

PRODUCERS_KNOWN: Final = 4_096
"""Producers whose newest frame is kept in memory; of others its row is read."""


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


class Cache:
    """Committed state. The fields correspond to those of `Staged`."""

    def __init__(self, epoch: int, now_ms: int, next_number: int, next_front: int, next_event: int) -> None:
        self.epoch = epoch
        self.now_ms = now_ms
        self.next_number = next_number
        self.next_front = next_front
        self.next_event = next_event
        self.next_queue = 1
        self.pinned = 0
        self.queues: dict[str, Queue] = {}
        self.queue_names: dict[int, str] = {}
        self.counts: dict[int, int] = {}
        self.running: dict[str, Running] = {}
        self.producers: dict[str, Answered] = {}
        self.retained: Timers[int] = Timers()

    def stage(self) -> Staged:
        """What is staged by a batch that has done nothing yet."""
        return Staged(self.next_number, self.next_front, self.next_event, self.next_queue, self.pinned)

    def apply(self, staged: Staged, now_ms: int) -> None:
        """Let memory follow the commit; called by the batch."""
        self.now_ms = now_ms
        self.next_number = staged.next_number
        self.next_front = staged.next_front
        self.next_event = staged.next_event
        self.pinned = staged.pinned
        for queue in staged.new.values():
            self.add_queue(queue)
        for key, change in staged.counts.items():
            self.counts[key] = max(0, self.counts.get(key, 0) + change)
        self.running.update(staged.started)
        for token in staged.ended:
            self.running.pop(token, None)
        self._remember_producers(staged.producers)
        for queue_id, at in staged.next_ready_at.items():
            self.queues[self.queue_names[queue_id]].next_ready_at = at

    def add_queue(self, queue: Queue) -> None:
        self.queues[queue.name] = queue
        self.queue_names[queue.id] = queue.name
        self.next_queue = max(self.next_queue, queue.id + 1)

    def job_counts(self) -> dict[tuple[str, int], int]:
        """Jobs by (queue, state)."""
        return {
            (self.queue_names[queue_of(key)], slot_of(key)): jobs
            for key, jobs in self.counts.items()
            if jobs and slot_of(key) <= State.CANCELLED and queue_of(key) in self.queue_names
        }

    def jobs_in(self, key: int) -> int:
        """Jobs of the queue and state of that count id."""
        return self.counts.get(key, 0)

    def rules(self, key: int) -> retention.QueueRules:
        """What the queue of that count id keeps of its ended jobs."""
        return self.queues[self.queue_names[queue_of(key)]].rules

    def _remember_producers(self, answered: dict[str, Answered | None]) -> None:
        known = self.producers
        for name, answer in answered.items():
            known.pop(name, None)
            if answer is not None:
                known[name] = answer
        while len(known) > PRODUCERS_KNOWN:
            # The one that was silent longest.
            del known[next(iter(known))]
