"""A durable queue of the work that committed commands have left for later transactions.

Tasks are stored, so their tags and field names are part of the data format.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database


class InsertFlows(msgspec.Struct, frozen=True, tag="insert_flows"):
    """Create the flows in the task's payload, which have already been validated.

    Attributes:
        jobs: The number of jobs per queue. They count towards size limits while the task is
            pending.
        reserved: The names of the idempotency keys and groups that the jobs use.
        held_groups: Groups in which a job of this task sorts before a job of an earlier task, as
            (queue, group ID).
    """

    jobs: dict[str, int]
    reserved: frozenset[str]
    held_groups: frozenset[tuple[str, str]]


class RecomputeGroups(msgspec.Struct, frozen=True, tag="recompute_groups"):
    """Recompute a page of a queue's groups, and add a task for the next page."""

    queue: str
    first_group: str = ""


class AdvanceGraphs(msgspec.Struct, frozen=True, tag="advance_graphs"):
    """Start, skip or finish those of these graph nodes that can proceed."""

    nodes: list[int]


class ReleaseHistory(msgspec.Struct, frozen=True, tag="release_history"):
    """Give a page of the runs of deleted schedulers their queues' retention, and add a task for the
    next page.
    """


class ReviewSlots(msgspec.Struct, frozen=True, tag="review_slots"):
    """Apply a template's current limit to a page of its waiting runs, and queue the next page."""

    template: str
    after: int = 0


class EndHold(msgspec.Struct, frozen=True, tag="end_hold"):
    """Restart a page of the time limits that began during a restore's hold, from the expiry time
    `from_ms` on. Then add a task for the next page, or end the hold.
    """

    resumed_at_ms: int
    from_ms: int = 0


Task = InsertFlows | RecomputeGroups | AdvanceGraphs | ReleaseHistory | ReviewSlots | EndHold
_decode: Final = msgspec.msgpack.Decoder(Task).decode


def reserved_names(jobs: Iterable[NewJob]) -> frozenset[str]:
    """Return a name for each idempotency key, custom ID and group that the jobs use."""
    names = []
    for job in jobs:
        if job.key:
            names.append(_key_name(job.queue, job.name, job.key))
        if job.custom_id:
            names.append(f"id {job.queue} {job.custom_id}")
        if job.group_id:
            names.append(f"group {job.queue} {job.group_id}")
    return frozenset(names)


def _key_name(queue: str, name: str, key: str) -> str:
    return f"key {queue} {name} {key}"


@dataclass(frozen=True)
class DeferredWork:
    """An immutable copy of the `pending_steps` table, without the payloads. It contains at most one
    bulk add.

    Attributes:
        by_id: The tasks, in execution order.
        bulk_results: The result of each flow so far. They are not stored, because a restart
            disconnects the caller.
    """

    by_id: dict[int, Task] = field(default_factory=dict)
    bulk_results: tuple[JobRef | Rejection, ...] = ()

    @cached_property
    def inserts(self) -> list[InsertFlows]:
        """The remaining tasks of the bulk add."""
        return [task for task in self.by_id.values() if isinstance(task, InsertFlows)]

    @cached_property
    def jobs(self) -> Counter[str]:
        """The number of jobs that have yet to be inserted, by queue."""
        total = Counter[str]()
        for task in self.inserts:
            total.update(task.jobs)
        return total

    @cached_property
    def held_groups(self) -> set[tuple[str, str]]:
        """The groups that must not start a job yet."""
        return {group for task in self.inserts for group in task.held_groups}

    def conflicts_with(self, jobs: Iterable[NewJob]) -> bool:
        """Return whether any of the jobs shares a key or group with one yet to be inserted."""
        if not self.inserts or not (names := reserved_names(jobs)):
            return False
        return any(not task.reserved.isdisjoint(names) for task in self.inserts)

    def reserves_key(self, queue: str, name: str, key: str) -> bool:
        """Return whether a job that has yet to be inserted uses this idempotency key."""
        key_name = _key_name(queue, name, key)
        return any(key_name in task.reserved for task in self.inserts)

    def load(self, db: Database) -> DeferredWork:
        """Return the state that is stored in the database."""
        return DeferredWork({task_id: _decode(task) for task_id, task in sql.all_tasks(db)})

    def add(self, db: Database, task: Task, payload: bytes = b"") -> DeferredWork:
        """Store a task behind the others, and return the new state."""
        task_id = max(self.by_id, default=0) + 1
        sql.insert_task(db, task_id, msgspec.msgpack.encode(task, order="deterministic"), payload)
        return replace(self, by_id={**self.by_id, task_id: task})

    def take(self, db: Database, task_id: int) -> tuple[DeferredWork, bytes]:
        """Delete a task, and return the new state and the task's payload."""
        payload = sql.take_task(db, task_id)
        return replace(
            self, by_id={other: task for other, task in self.by_id.items() if other != task_id}
        ), payload

    def with_results(self, results: Iterable[JobRef | Rejection]) -> DeferredWork:
        """Return a copy with different `bulk_results`."""
        return replace(self, bulk_results=tuple(results))
