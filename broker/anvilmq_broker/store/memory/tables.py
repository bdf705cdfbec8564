"""Tables of the memory store: dicts whose writes can be undone."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from functools import partial
from typing import Generic, TypeVar

import msgspec

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.flows.flow import Edge
from anvilmq_broker.domain.jobs import view
from anvilmq_broker.domain.jobs.job import AttemptEnd, Job
from anvilmq_broker.domain.schedules.scheduler import Scheduler

K = TypeVar("K")
V = TypeVar("V")
Journal = list[Callable[[], None]]
"""How to undo each write since the last commit."""
Place = tuple[int, int, int, int]
"""In a queue's line: priority, ready_at_ms, ready_seq, number."""


class Table(dict[K, V], Generic[K, V]):
    """A dict whose writes are noted in the store's journal, so that they can be undone."""

    def __init__(self, journal: Journal) -> None:
        super().__init__()
        self._journal = journal

    def put(self, key: K, value: V | None) -> None:
        """Write the value; None removes the key."""
        self._journal.append(partial(self.assign, key, self.get(key)))
        self.assign(key, value)

    def assign(self, key: K, value: V | None) -> None:
        """Write without a note in the journal."""
        if value is None:
            self.pop(key, None)
        else:
            self[key] = value


class Entry(msgspec.Struct, frozen=True):
    """A job with all that hangs on it. log: (line number, line), oldest first."""

    job: Job
    body: view.Body
    attempts: tuple[AttemptEnd, ...] = ()
    log: tuple[tuple[int, commands.LogLine], ...] = ()

    @property
    def ended(self) -> list[commands.AttemptRecord]:
        """The kept attempts, oldest first."""
        return [end.record for end in self.attempts]


class Definition(msgspec.Struct, frozen=True):
    """A recurring definition. number: never used again."""

    number: int
    it: Scheduler


class Edges(Table[tuple[int, int], Edge]):
    """Dependencies by (parent, child); both ways to look them up follow every write and its undoing."""

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self._children: dict[int, set[int]] = {}
        self._parents: dict[int, set[int]] = {}

    def assign(self, key: tuple[int, int], value: Edge | None) -> None:
        """Write, and keep both ways true."""
        super().assign(key, value)
        parent, child = key
        for place, other, index in ((parent, child, self._children), (child, parent, self._parents)):
            found = index.setdefault(place, set())
            found.discard(other) if value is None else found.add(other)

    def children(self, number: int) -> list[int]:
        """Children of a job, in the order of adding."""
        return sorted(self._children.get(number, ()))

    def parents(self, number: int) -> list[int]:
        """Parents of a job."""
        return sorted(self._parents.get(number, ()))

    def below(self, number: int) -> list[int]:
        """All descendants, from the top down."""
        found: set[int] = set()
        left = [number]
        while left:
            new = [child for child in self.children(left.pop()) if child not in found]
            found.update(new)
            left += new
        return sorted(found)


class Jobs(Table[int, Entry]):
    """The jobs by number; lines, counts, flows and open runs of definitions follow every write and its undoing."""

    def __init__(self, journal: Journal) -> None:
        super().__init__(journal)
        self.lines: dict[str, list[Place]] = {}
        self.counts: dict[tuple[str, int], int] = {}
        self.runs: dict[int, set[int]] = {}
        """By number of the definition: those of its jobs that have not ended."""
        self.nodes: dict[int, set[int]] = {}
        """By number of a flow's root: all its nodes."""

    def assign(self, key: int, value: Entry | None) -> None:
        """Write, and keep lines and counts true."""
        if (old := self.get(key)) is not None:
            self._count(old.job, -1)
            if (place := place_of(old.job)) is not None:
                line = self.lines[old.job.queue]
                del line[bisect_left(line, place)]
            if old.job.origin is not None:
                self.runs.setdefault(old.job.origin.number, set()).discard(key)
            if old.job.flow is not None:
                self.nodes.setdefault(old.job.flow.number, set()).discard(key)
        super().assign(key, value)
        if value is not None:
            self._count(value.job, 1)
            if (place := place_of(value.job)) is not None:
                insort(self.lines.setdefault(value.job.queue, []), place)
            if value.job.origin is not None and not value.job.terminal:
                self.runs.setdefault(value.job.origin.number, set()).add(key)
            if value.job.flow is not None:
                self.nodes.setdefault(value.job.flow.number, set()).add(key)

    def find(self, ref: commands.JobRef | commands.LeaseRef | commands.Settlement) -> Entry | None:
        """The job whose number and creation time both match."""
        entry = self.get(ref.number)
        return entry if entry is not None and entry.job.created_ms == ref.created_ms else None

    def of_flow(self, flow: commands.JobRef) -> list[Entry]:
        """The nodes of a flow, from the top down."""
        found = [self[number] for number in sorted(self.nodes.get(flow.number, ()))]
        return [entry for entry in found if entry.job.flow == flow]

    def claimable(self, queue: str, now_ms: int) -> Iterator[int]:
        """Numbers of the jobs that may start now, in the order of the line [1.3]."""
        return (number for _, ready_at, _, number in self.lines.get(queue, ()) if ready_at <= now_ms)

    def next_ready_at(self, queue: str, now_ms: int) -> int | None:
        """See protocol.Batch."""
        earliest = min((ready_at for _, ready_at, _, _ in self.lines.get(queue, ())), default=None)
        return 0 if earliest is not None and earliest <= now_ms else earliest

    def _count(self, of: Job, change: int) -> None:
        key = (of.queue, int(of.state))
        self.counts[key] = self.counts.get(key, 0) + change
        if not self.counts[key]:
            del self.counts[key]


def place_of(of: Job) -> Place | None:
    """Where the job stands in its queue's line, None when it is out of it."""
    if of.ready_at_ms is None or of.ready_seq is None:
        return None
    return of.priority, of.ready_at_ms, of.ready_seq, of.number
