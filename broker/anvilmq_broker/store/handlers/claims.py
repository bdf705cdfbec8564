"""Claims in the libSQL store: the first due jobs of the line, class by class, made active in wide statements."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from anvilmq_broker.domain import commands, events
from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol, ready_queue, schema
from anvilmq_broker.store.cache import Queue
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.protocol import Applied, Slot
from anvilmq_broker.store.ready_queue import BEFORE_FIRST_PRIORITY, IN_DOUBT, NEVER
from anvilmq_broker.store.rows import job_rows
from anvilmq_broker.store.transaction import Transaction

MOST_BYTES: Final = 8 << 20
"""Payloads that one batch claims; the job that passes it is the last, and every later claim gets one."""
_PIECE: Final = 256
"""Heads taken by one statement: with MOST_BYTES in all, if each is as large as comes with them."""

_DATA: Final = 15
_TRAITS: Final = 19
_PRIORITY: Final = 20
_SIZE: Final = 21
"""Places in a row of `claim_heads`."""


def claim(tx: Transaction, queue: Queue, slots: Sequence[Slot]) -> list[protocol.Started]:
    """Start the next claimable jobs, at most one a slot; afterwards the queue knows when to look again.

    Fewer than slots: nothing more is claimable, or the payloads came to MOST_BYTES.
    """
    started: list[protocol.Started] = []
    earliest, above, now = NEVER, BEFORE_FIRST_PRIORITY, tx.now_ms
    size = min(tx.claimed_bytes, MOST_BYTES - 1)
    if not slots or tx.ready_hint(queue) > now:
        return started
    while len(started) < len(slots) and size < MOST_BYTES:
        free = slots[len(started) : len(started) + _PIECE]
        heads = tx.db.run("claim_heads", queue.id, above, now, len(free))
        if heads:
            above, is_full = heads[0][_PRIORITY] - 1, len(heads) == len(free)
            sizes = list(accumulate([head[_SIZE] for head in heads], initial=size))
            heads = heads[: bisect_left(sizes, MOST_BYTES)]
            tx.claimed_bytes += sizes[len(heads)] - size
            size = sizes[len(heads)]
            started += _start(tx, queue, above + 1, _with_payloads(tx.db, heads), free)
            if is_full or size >= MOST_BYTES:
                continue
        first = ready_queue.next_priority_head(tx.db, queue.id, above)
        if first is not None and (not heads or first[0] == above + 1 or first[1] > now):
            # Nothing of the class is due, or not any more: it tells when to look again, as do others up to the next that is.
            due, later = tx.db.run("next_due_class", queue.id, first[0], now)[0]
            earliest = min(earliest, first[1], NEVER if later is None else later)
            if due is None:
                first = None
            else:
                above = due - 1
        if first is None:
            tx.set_next_ready_at(queue, earliest)
            return started
    tx.set_next_ready_at(queue, IN_DOUBT)
    return started


def _with_payloads(db: Database, heads: list[Row]) -> list[Row]:
    """The rows of `claim_heads`, large payloads fetched."""
    large = [head[0] for head in heads if head[_DATA] is None]
    if not large:
        return heads
    found: dict[int, bytes] = dict(db.run_each("get_payloads", large))
    return [(*head[:_DATA], found.get(head[0], head[_DATA]), *head[_DATA + 1 :]) for head in heads]


def claim_for_caller(tx: Transaction, command: commands.Claim) -> Applied:
    """Claims of callers without a session: their queues in order, until max_jobs are started."""
    if command.claim_id and (held := _held(tx, command)):
        return Applied(commands.Claimed(held), [])
    slot = Slot(command.worker.worker_id, command.claim_id)
    started: list[protocol.Started] = []
    for name in command.queues:
        size = sum([len(one.delivery.data) for one in started])
        queue = tx.find_queue(name)
        if queue is not None and len(started) < command.max_jobs and size < MOST_BYTES:
            started += claim(tx, queue, [slot] * (command.max_jobs - len(started)))
    return Applied(commands.Claimed([item.delivery for item in started]), list(started))


def _held(tx: Transaction, command: commands.Claim) -> list[commands.Delivery]:
    """What the same claim has got before, as far as its leases live [1.4]."""
    worker_id = command.worker.worker_id
    held = _held_by(tx, worker_id, command.claim_id)
    if held or unscoped(worker_id) == worker_id:
        return held
    # A claim stored without an identity is replayed only for the requested queues, which the gateway has authorized.
    held = _held_by(tx, unscoped(worker_id), command.claim_id)
    return [delivery for delivery in held if delivery.queue in command.queues]


def _held_by(tx: Transaction, worker_id: str, claim_id: str) -> list[commands.Delivery]:
    found = tx.db.run("held_by_claim", worker_id, claim_id)
    nodes = _nodes_of(tx, [row[0] for row in found if row[-1] & schema.NODE])
    return [
        _delivery(row, token, tx.queue_name(queue_id), priority, row[4], row[8], scheduler, tick_ms, nodes.get(row[0]))
        for *row, token, queue_id, priority, scheduler, tick_ms, _ in found
    ]


def _nodes_of(tx: Transaction, numbers: list[int]) -> dict[int, commands.Node]:
    """By number: places in their flows, of jobs that have one."""
    return job_rows.to_nodes(tx.db.run_each("nodes_of", numbers)) if numbers else {}


def _start(
    tx: Transaction, queue: Queue, priority: int, heads: list[Row], slots: Sequence[Slot]
) -> list[protocol.Started]:
    if not heads:
        return []
    token_of, now, running = tx.rng.token, tx.now_ms, tx.staged.started
    places: dict[str, dict[str, str]] = {}
    told: dict[tuple[str, int, str], list[int]] = {}
    started: list[protocol.Started] = []
    nodes = _nodes_of(tx, [head[0] for head in heads if head[_TRAITS] & schema.NODE])
    for row, slot in zip(heads, slots, strict=False):
        number, created, name, before, attempt, traits = row[0], row[1], row[2], row[3], row[4] + 1, row[_TRAITS]
        token, worker_id, timeout = token_of(), slot.worker_id, row[7]
        places.setdefault(slot.claim_id, {})[token] = f"{number} {worker_id}"
        node = nodes.get(number) if nodes else None
        delivery = _delivery(row, token, queue.name, priority, attempt, row[8] + 1, row[17], row[18], node)
        started.append(protocol.Started(slot, delivery, now + timeout if timeout else 0, row[16]))
        if traits < schema.OWN_RETENTION:
            running[token] = (number, created, queue, name, attempt, worker_id, now, traits, row[13] or "")
        told.setdefault((name, before, worker_id), []).extend((number, created, attempt))
    for claim_id, of_claim in places.items():
        tx.db.run_pairs("start_jobs", of_claim, now, claim_id or None, expect=len(of_claim))
    for (name, before, worker_id), jobs in told.items():
        tx.log.add_run(events.Kind.STARTED, queue.name, name, State.ACTIVE, before, jobs, worker_id)
        tx.count(queue.id, before, -(len(jobs) // 3))
    tx.count(queue.id, State.ACTIVE, len(started))
    return started


def _delivery(
    row: Sequence[Any], token: str, queue: str, priority: int, attempt: int, starts: int, scheduler: str | None,
    tick_ms: int | None, node: commands.Node | None,
) -> commands.Delivery:  # fmt: skip
    """From a row of `claim_heads` or `held_by_claim`. attempt, starts: those of the delivered attempt."""
    return commands.Delivery(
        row[0], row[1], token, queue, row[2], row[_DATA], row[10] or "", attempt, row[5], row[6], row[7], job_rows.texts(row[11]),
        job_rows.texts(row[12]), priority, row[13] or "", starts, row[9], row[14] or "",
        scheduler=scheduler or "", tick_at_ms=tick_ms or 0, node=node,
    )  # fmt: skip
