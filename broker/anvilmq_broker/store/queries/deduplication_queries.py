"""Queries about deduplication IDs."""

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.deduplication import (
    GetDeduplication,
    Reservation,
)
from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.queues import deduplication
from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.rows import reservation_rows


def get(
    cache: Cache, db: Database, query: GetDeduplication, now_ms: int
) -> Reservation | Rejection:
    queue = cache.queues.get(query.queue)
    reservation = reservation_rows.find(db, (queue.id, query.id), now_ms) if queue else None
    return reservation or deduplication.not_found(query.queue, query.id)


def explain(cache: Cache, db: Database, job: Job, now_ms: int) -> Wait:
    """Return the wait reason of a job that is waiting for another job with the same deduplication
    ID.
    """
    assert job.deduplication is not None
    reservation = reservation_rows.find(
        db, (cache.queues[job.queue].id, job.deduplication.id), now_ms
    )
    holder = records.find_job(cache, db, reservation.holder) if reservation else None
    worker_id = holder.worker_id if holder and holder.token else ""
    return Wait(WaitReason.DEDUPLICATION, holder.ref if holder else None, worker_id, job.run_at_ms)
