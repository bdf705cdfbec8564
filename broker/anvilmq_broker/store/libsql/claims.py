"""Claims in the libSQL store: the first due jobs of the line, class by class, made active in wide statements."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import rows
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.libsql.sql import Sql
from anvilmq_broker.store.protocol import Applied, Slot

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch, Queue

NEVER: Final = 1 << 62
"""`next_ready_at` of an empty line."""
IN_DOUBT: Final = -1
"""`next_ready_at` of a line whose first job may have left it: the rows must be asked."""
MOST_BYTES: Final = 8 << 20
"""Payloads that one batch claims; the job that passes it is the last, and every later claim gets one."""
_PIECE: Final = 256
"""Heads taken by one statement: with MOST_BYTES in all, if each is as large as comes with them."""
_BEFORE_ALL: Final = -1
_DATA: Final = 15
_TRAITS: Final = 19
_PRIORITY: Final = 20
_SIZE: Final = 21
"""Places in a row of `claim_heads`."""


def claim(batch: LibsqlBatch, queue: Queue, slots: Sequence[Slot]) -> list[protocol.Started]:
    """Start the next claimable jobs, at most one a slot; afterwards the queue knows when to look again.

    Fewer than slots: nothing more is claimable, or the payloads came to MOST_BYTES.
    """
    started: list[protocol.Started] = []
    earliest, above, now = NEVER, _BEFORE_ALL, batch.now_ms
    size = min(batch.claimed_bytes, MOST_BYTES - 1)
    if not slots or batch.ready_hint(queue) > now:
        return started
    while len(started) < len(slots) and size < MOST_BYTES:
        free = slots[len(started) : len(started) + _PIECE]
        heads = batch.sql.run("claim_heads", queue.id, above, now, len(free))
        if heads:
            above, is_full = heads[0][_PRIORITY] - 1, len(heads) == len(free)
            sizes = list(accumulate([head[_SIZE] for head in heads], initial=size))
            heads = heads[: bisect_left(sizes, MOST_BYTES)]
            batch.claimed_bytes += sizes[len(heads)] - size
            size = sizes[len(heads)]
            started += _start(batch, queue, above + 1, _with_payloads(batch.sql, heads), free)
            if is_full or size >= MOST_BYTES:
                continue
        first = _first_above(batch.sql, queue.id, above)
        if first is not None and (not heads or first[0] == above + 1 or first[1] > now):
            # Nothing of the class is due, or not any more: it tells when to look again, as do others up to the next that is.
            due, later = batch.sql.run("next_due_class", queue.id, first[0], now)[0]
            earliest = min(earliest, first[1], NEVER if later is None else later)
            if due is None:
                first = None
            else:
                above = due - 1
        if first is None:
            batch.set_next_ready_at(queue, earliest)
            return started
    batch.set_next_ready_at(queue, IN_DOUBT)
    return started


def _with_payloads(sql: Sql, heads: list[Row]) -> list[Row]:
    """The rows of `claim_heads`, large payloads fetched."""
    large = [head[0] for head in heads if head[_DATA] is None]
    if not large:
        return heads
    found: dict[int, bytes] = dict(sql.run_each("get_payloads", large))
    return [(*head[:_DATA], found.get(head[0], head[_DATA]), *head[_DATA + 1 :]) for head in heads]


def find_next_ready_at(sql: Sql, queue_id: int, now_ms: int = -1) -> int:
    """Place in time of the earliest job of the line, NEVER when it is empty: a seek for each class in use.

    now_ms: with a time, it is told for a line in which any job is due by then, and no more classes are looked at.
    """
    due, later = sql.run("next_due_class", queue_id, _BEFORE_ALL, now_ms)[0]
    if due is not None:
        return now_ms
    return NEVER if later is None else later


def classes_of(sql: Sql, queue_id: int) -> list[int]:
    """Priorities in use in the line, the first first."""
    return [priority for priority, _ in first_of_classes(sql, queue_id)]


def first_of_classes(sql: Sql, queue_id: int) -> Iterator[tuple[int, int]]:
    """(priority, ready_at) of the first job of each class in the line."""
    above = _BEFORE_ALL
    while (found := _first_above(sql, queue_id, above)) is not None:
        yield found
        above = found[0]


def _first_above(sql: Sql, queue_id: int, priority: int) -> tuple[int, int] | None:
    """The first job of the first class that comes after this one."""
    found = sql.run("first_of_next_class", queue_id, priority)
    return found[0] if found else None


def waiting_since_ms(sql: Sql, queues: Mapping[str, Queue], now_ms: int) -> dict[str, int]:
    """See protocol.Store.waiting_since_ms."""
    names = {queue.id: name for name, queue in queues.items() if queue.next_ready_at <= now_ms}
    found: dict[str, int] = {}
    for queue_id, *times in sql.run_each("waiting_since", list(names)) if names else ():
        name = names[queue_id]
        found[name] = min(found.get(name, NEVER), *(NEVER if at is None else at for at in times))
    return {name: at for name, at in found.items() if at <= now_ms}


def claim_for_caller(batch: LibsqlBatch, group: list[commands.Claim]) -> list[Applied]:
    """Claims of callers without a session: their queues in order, until max_jobs are started."""
    return [_claim_one(batch, command) for command in group]


def _claim_one(batch: LibsqlBatch, command: commands.Claim) -> Applied:
    if command.claim_id and (held := _held(batch, command)):
        return Applied(commands.Claimed(held), [])
    slot = Slot(command.worker.worker_id, command.claim_id)
    started: list[protocol.Started] = []
    for name in command.queues:
        size = sum([len(one.delivery.data) for one in started])
        queue = batch.find_queue(name)
        if queue is not None and len(started) < command.max_jobs and size < MOST_BYTES:
            started += claim(batch, queue, [slot] * (command.max_jobs - len(started)))
    return Applied(commands.Claimed([item.delivery for item in started]), list(started))


def _held(batch: LibsqlBatch, command: commands.Claim) -> list[commands.Delivery]:
    """What the same claim has got before, as far as its leases live [1.4]."""
    worker_id = command.worker.worker_id
    held = _held_by(batch, worker_id, command.claim_id)
    if held or unscoped(worker_id) == worker_id:
        return held
    # A claim stored without an identity is replayed only for the requested queues, which the gateway has authorized.
    held = _held_by(batch, unscoped(worker_id), command.claim_id)
    return [delivery for delivery in held if delivery.queue in command.queues]


def _held_by(batch: LibsqlBatch, worker_id: str, claim_id: str) -> list[commands.Delivery]:
    found = batch.sql.run("held_by_claim", worker_id, claim_id)
    nodes = _nodes_of(batch, [row[0] for row in found if row[-1] & rows.NODE])
    return [
        _delivery(
            row, token, batch.queue_name(queue_id), priority, row[4], row[8], scheduler, tick_ms, nodes.get(row[0])
        )
        for *row, token, queue_id, priority, scheduler, tick_ms, _ in found
    ]


def _nodes_of(batch: LibsqlBatch, numbers: list[int]) -> dict[int, commands.Node]:
    """By number: places in their flows, of jobs that have one."""
    return rows.to_nodes(batch.sql.run_each("nodes_of", numbers)) if numbers else {}


def _start(
    batch: LibsqlBatch, queue: Queue, priority: int, heads: list[Row], slots: Sequence[Slot]
) -> list[protocol.Started]:
    if not heads:
        return []
    token_of, now, running = batch.rng.token, batch.now_ms, batch.staged.started
    places: dict[str, dict[str, str]] = {}
    told: dict[tuple[str, int, str], list[int]] = {}
    started: list[protocol.Started] = []
    nodes = _nodes_of(batch, [head[0] for head in heads if head[_TRAITS] & rows.NODE])
    for row, slot in zip(heads, slots, strict=False):
        number, created, name, before, attempt, traits = row[0], row[1], row[2], row[3], row[4] + 1, row[_TRAITS]
        token, worker_id, timeout = token_of(), slot.worker_id, row[7]
        places.setdefault(slot.claim_id, {})[token] = f"{number} {worker_id}"
        node = nodes.get(number) if nodes else None
        delivery = _delivery(row, token, queue.name, priority, attempt, row[8] + 1, row[17], row[18], node)
        started.append(protocol.Started(slot, delivery, now + timeout if timeout else 0, row[16]))
        if traits < rows.OWN_RETENTION:
            running[token] = (number, created, queue, name, attempt, worker_id, now, traits, row[13] or "")
        told.setdefault((name, before, worker_id), []).extend((number, created, attempt))
    for claim_id, of_claim in places.items():
        batch.sql.run_pairs("start_jobs", of_claim, now, claim_id or None)
        if batch.changed_rows() != len(of_claim):
            raise AssertionError(f"a head of the line of queue {queue.name} was not claimable")
    for (name, before, worker_id), jobs in told.items():
        batch.log.add_run(events.Kind.STARTED, queue.name, name, State.ACTIVE, before, jobs, worker_id)
        batch.count(queue.id, before, -(len(jobs) // 3))
    batch.count(queue.id, State.ACTIVE, len(started))
    return started


def _delivery(
    row: Sequence[Any], token: str, queue: str, priority: int, attempt: int, starts: int, scheduler: str | None,
    tick_ms: int | None, node: commands.Node | None,
) -> commands.Delivery:  # fmt: skip
    """From a row of `claim_heads` or `held_by_claim`. attempt, starts: those of the delivered attempt."""
    return commands.Delivery(
        row[0], row[1], token, queue, row[2], row[_DATA], row[10] or "", attempt, row[5], row[6], row[7], rows.texts(row[11]),
        rows.texts(row[12]), priority, row[13] or "", starts, row[9], row[14] or "",
        scheduler=scheduler or "", tick_at_ms=tick_ms or 0, node=node,
    )  # fmt: skip
