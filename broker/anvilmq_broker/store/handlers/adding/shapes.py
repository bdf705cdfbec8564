"""Applies the domain rules once for all new jobs that have the same options.

A *shape* is such a set of options. A job whose options are unique is a shape with one job.
"""

from collections import defaultdict
from collections.abc import Sequence
from operator import attrgetter, itemgetter
from typing import Final

from msgspec.structs import astuple, replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.jobs import creation, execution, view
from anvilmq_broker.domain.jobs.job import FRONT_READY_AT, FlowPosition, Job, Origin
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import Node
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import job_columns, protocol, schema
from anvilmq_broker.store.cache import Queue, Running
from anvilmq_broker.store.db.protocol import Scalar
from anvilmq_broker.store.handlers.adding.inserts import Rows
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

_PER_JOB: Final = frozenset(
    {
        "data",
        "content_type",
        "priority",
        "headers",
        "labels",
        "key",
        "digest",
        "key_only",
        "group_id",
        "order_key",
        "custom_id",
    }
)
"""Fields of NewJob that can differ within a shape, because the rules only copy them. `Shape` must
copy them too.
"""

options_of: Final = attrgetter(
    *(field for field in NewJob.__struct_fields__ if field not in _PER_JOB)
)
"""Returns the fields of a NewJob that determine its shape."""

Member = tuple[int, NewJob, FlowPosition | None, Origin | None]
"""A buffered job's number, its request, its position in a flow and the tick that created it."""

_number: Final = itemgetter(0)
_NO_BODY: Final = view.Body()
_ORIGIN_COLUMNS: Final = [column.name for column in job_columns.OF_PARTS["origin"]]


class Shape:
    """New jobs that differ only in their number, body, priority, key, custom ID, group, lease,
    origin and flow position.

    Attributes:
        job: The first job as the rules created it. It stands for all the others.
    """

    __slots__ = (
        "_active",  "_delivery", "_flags", "_fronts", "_is_tracked", "_slots", "_started", "_tokens", "_tx", "_waiting",
        "backoff", "job", "queue",
    )  # fmt: skip

    def __init__(self, tx: Transaction, queue: Queue, job: Job) -> None:
        self.job = job
        self.queue = queue
        self.backoff = job_rows.pack_backoff(job.policy.backoff)
        self._tx = tx
        self._flags = job_rows.job_flags(job)
        self._is_tracked = not self._flags & schema.NO_BULK_COMPLETION and job.origin is None
        self._waiting: list[Member] = []
        self._fronts: list[int | None] = []
        self._started: list[Member] = []
        self._tokens: list[str] = []
        self._slots: list[protocol.Slot] = []

    def enqueue(self, member: Member) -> None:
        """Buffer a job that does not start now."""
        self._waiting.append(member)
        if self.job.ready_at_ms == FRONT_READY_AT:
            # The rules have already given the first job its position.
            self._fronts.append(
                self.job.ready_seq if member[0] == self.job.number else self._tx.context.front()
            )

    def start(
        self, member: Member, slot: protocol.Slot, node: Node | None = None
    ) -> protocol.Started:
        """Buffer a job that starts on an idle worker without entering the ready queue."""
        number, new, _, origin = member
        tx = self._tx
        now, token = tx.now_ms, tx.rng.token()
        if not self._started:
            self._active = execution.start(self.job, token, slot.worker_id, slot.claim_id, now)
            self._delivery = view.delivery(self._active, _NO_BODY)
        active = self._active
        self._started.append(member)
        self._tokens.append(token)
        self._slots.append(slot)
        if self._is_tracked:
            tx.staged.started[token] = Running(
                number, now, self.queue, new.name, active.attempt, slot.worker_id, now, self._flags, new.key, new.group_id
            )  # fmt: skip
        delivery = replace(
            self._delivery,
            number=number,
            token=token,
            data=new.data,
            content_type=new.content_type,
            priority=new.priority,
        )
        if (
            new.headers
            or new.labels
            or new.key
            or new.group_id
            or node
            or active.key
            or new.custom_id
        ):
            delivery = replace(
                delivery, headers=new.headers, labels=new.labels, key=new.key, group_id=new.group_id,
                order_key=creation.order_key(new, now), node=node, custom_id=new.custom_id,
            )  # fmt: skip
        if origin is not None:
            delivery = replace(
                delivery,
                scheduler=origin.scheduler,
                tick_at_ms=origin.tick_ms,
                tick_date=origin.date,
                previous_tick_ms=origin.previous_ms,
                previous_tick_date=origin.previous_date,
            )
        return protocol.Started(slot, delivery, active.timeout_at_ms, active.run_at_ms)

    def numbers(self) -> list[int]:
        """Return the numbers of the buffered jobs in ascending order."""
        return sorted(map(_number, self._started + self._waiting))

    def finish(self) -> list[Rows]:
        """Record the events and counts of the buffered jobs, and return their rows."""
        job, numbers = self.job, self.numbers()
        due = job.run_at_ms if job.state is State.DELAYED else 0
        self._tx.log.add_run(
            events.Kind.ADDED,
            job.queue,
            job.name,
            job.state,
            0,
            _events(job, numbers),
            due_at_ms=due,
        )
        rows = [self._rows(job, self._waiting)] if self._waiting else []
        return [*rows, self._started_rows()] if self._started else rows

    def _started_rows(self) -> Rows:
        tx, active, workers = self._tx, self._active, [slot.worker_id for slot in self._slots]
        rows = self._rows(active, self._started)
        rows.each.update(
            token=self._tokens,
            worker_id=workers,
            claim_id=[slot.claim_id or None for slot in self._slots],
        )
        if active.group_id:
            # Only a group that runs one job at a time can start a job directly (see `new_groups`).
            rows.shared["solo"] = 1
        by_worker: defaultdict[str, list[int]] = defaultdict(list)
        for member, worker_id in zip(self._started, workers, strict=True):
            by_worker[worker_id].append(member[0])
        for worker_id, numbers in by_worker.items():
            jobs = _events(active, numbers)
            tx.log.add_run(
                events.Kind.STARTED,
                active.queue,
                active.name,
                active.state,
                self.job.state,
                jobs,
                worker_id,
            )
        return rows

    def _rows(self, job: Job, members: list[Member]) -> Rows:
        tx = self._tx
        numbers, requests, positions, origins = zip(*members, strict=True)
        tx.count(self.queue.id, job.state, len(numbers))
        each: dict[str, Sequence[Scalar]] = {
            "id": numbers,
            "priority": [new.priority for new in requests],
        }
        if job.ready_at_ms is not None:
            each["ready_seq"] = self._fronts or numbers
        if job.group_id:
            each["group_id"] = [new.group_id for new in requests]
            each["order_key"] = [creation.order_key(new, tx.now_ms) for new in requests]
        if job.custom_id:
            each["custom_id"] = [new.custom_id for new in requests]
        if job.flow is not None:
            each["flow_id"] = [position.flow.number for position in positions]
            each["level"] = [position.level for position in positions]
            each["pending"] = [position.children for position in positions]
        if job.origin is not None:
            values_by_column = zip(*map(astuple, origins), strict=True)
            each.update(zip(_ORIGIN_COLUMNS, values_by_column, strict=True))
        return Rows(len(numbers), job_rows.to_columns(job, self.queue.id, self._flags), each)


def _events(job: Job, numbers: list[int]) -> list[int]:
    """Build `events.EventSeries.jobs` for jobs that differ from this one only in their number."""
    fields = [0, job.created_ms, job.attempt] * len(numbers)
    fields[::3] = numbers
    return fields
