"""Queries about queues."""

from __future__ import annotations

import heapq
from collections.abc import Callable

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.queues import queue_scope, throttling
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import ready_queue
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import group_queries
from anvilmq_broker.store.schema import count_key


def is_visible(queue_id: int, controls: commands.QueueControls, jobs_in: Callable[[int], int]) -> bool:
    """Return False for a queue that was deleted with ObliterateQueue and has no new jobs."""
    return not controls.obliterated or any(jobs_in(count_key(queue_id, state)) for state in State)


def get_queue(cache: Cache, db: Database, query: commands.GetQueue, now_ms: int) -> commands.QueuePage | Rejection:
    queue = cache.queues.get(query.queue)
    if queue is None or not is_visible(queue.id, queue.controls, cache.jobs_in):
        return rejections.queue_not_found(query.queue)
    return commands.QueuePage(_records(cache, db, [query.queue], now_ms))


def list_queues(cache: Cache, db: Database, query: commands.ListQueues, now_ms: int) -> commands.QueuePage:
    matching = (
        name
        for name, queue in cache.queues.items()
        if name > query.after
        and name.startswith(query.name_prefix)
        and queue_scope.allowed(name, query.allowed)
        and is_visible(queue.id, queue.controls, cache.jobs_in)
    )
    names = heapq.nsmallest(query.limit + 1, matching)
    page = names[: query.limit]
    return commands.QueuePage(_records(cache, db, page, now_ms), page[-1] if len(names) > len(page) else "")


def explain_wait(cache: Cache, name: str, wait: commands.Wait, now_ms: int) -> commands.Wait:
    """Take the queue's pause and limits into account in a job's wait reason."""
    queue = cache.queues[name]
    return throttling.explain(wait, queue.controls, cache.jobs_in(count_key(queue.id, State.ACTIVE)), now_ms)


def _records(cache: Cache, db: Database, names: list[str], now_ms: int) -> list[commands.QueueRecord]:
    queues = {name: cache.queues[name] for name in names}
    waiting_since = ready_queue.waiting_since_ms(db, queues, now_ms)
    return [
        commands.QueueRecord(
            name,
            queue.controls,
            {int(state): cache.jobs_in(count_key(queue.id, state)) for state in State},
            now_ms - waiting_since.get(name, now_ms),
            throttling.rate_limited_until(queue.controls, now_ms),
            *group_queries.totals(cache, queue.id),
        )
        for name, queue in queues.items()
    ]
