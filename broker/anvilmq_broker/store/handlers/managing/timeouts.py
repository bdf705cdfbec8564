"""Handles expired leases, attempt timeouts and the other job timers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from anvilmq_broker.domain.flows.slots import HANDLER_STOP_MS
from anvilmq_broker.domain.jobs import execution, lifecycle
from anvilmq_broker.domain.jobs.job import OWNER, Change, Context, Job
from anvilmq_broker.domain.messages.common import Done, LeaseRef
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.store.handlers.common import saving
from anvilmq_broker.store.handlers.common.saving import ChangeBuffer
from anvilmq_broker.store.handlers.graphs import slots
from anvilmq_broker.store.handlers.managing import cancellations
from anvilmq_broker.store.protocol import Applied, Effect, Overdue
from anvilmq_broker.store.transaction import Transaction


def reap(tx: Transaction, group: list[Reap]) -> list[Applied]:
    """Apply expired timers. Each is checked against the job's row, so a stale timer has no effect."""
    return [Applied(Done(), _reap_one(tx, command)) for command in group]


def split(command: Reap) -> Iterator[tuple[int, Reap]]:
    """Yield a separate command for each timer, with the number of its job."""
    for kind in ("undelivered", "abandoned", "timed_out", "stalled", "expired", "parked"):
        for ref in getattr(command, kind):
            yield ref.number, Reap(**{kind: [ref]}, stall_limits=command.stall_limits)


def _reap_one(tx: Transaction, command: Reap) -> list[Effect]:
    """Apply expired timers: end attempts, expire jobs and graphs, and requeue `parked` jobs, whose delay is over.

    An attempt ends if it never reached its worker (undelivered), if its worker reconnected without
    it (abandoned), if it ran too long (timed out), or if its lease expired (stalled).
    """
    leases = [*command.undelivered, *command.abandoned, *command.timed_out, *command.stalled]
    numbers = [lease.number for lease in leases] + [
        ref.number for ref in (*command.expired, *command.parked)
    ]
    jobs = {job.number: job for job in tx.load_many(numbers)}
    # These attempts have timed out, but stay active for now so that their handlers can stop.
    stopping = _postpone_timeouts(tx, jobs, command.timed_out)
    jobs |= stopping
    changes = ChangeBuffer(tx, list(jobs.values()))

    def stall(job: Job, context: Context) -> Change:
        return execution.stall(job, context, command.stall_limits.get(job.token or ""))

    for end_attempt, expired_leases in (
        (execution.undeliver, command.undelivered),
        (execution.abandon, command.abandoned),
        (execution.time_out, command.timed_out),
        (stall, command.stalled),
    ):
        for lease in expired_leases:
            job = changes.find(lease)
            if job is None or job.token != lease.token or job.number in stopping:
                continue
            # An attempt that was already waiting for its handler to stop counts as timed out,
            # whichever timer ends it.
            changes.apply(
                execution.time_out(job, tx.context)
                if job.timed_out
                else end_attempt(job, tx.context)
            )
    # `expire_graph` loads and saves jobs itself, so graphs are expired after the buffered changes
    # are written.
    graphs = []
    for ref in command.expired:
        job = changes.find(ref)
        if job is not None and job.graph_flags & OWNER:  # The job is a graph with steps of its own.
            graphs.append(ref)
        elif job is not None and (change := lifecycle.expire(job, tx.now_ms)) is not None:
            changes.apply(change)
    for ref in command.parked:
        job = changes.find(ref)
        if job is not None and (change := lifecycle.unpark(job, tx.context)) is not None:
            changes.apply(change)
    effects: list[Effect] = [
        Overdue(job.token, HANDLER_STOP_MS) for job in stopping.values() if job.token
    ]
    effects += changes.write()
    for ref in graphs:
        effects += cancellations.expire_graph(tx, ref)
    return effects


def _postpone_timeouts(
    tx: Transaction, jobs: Mapping[int, Job], timed_out: Sequence[LeaseRef]
) -> dict[int, Job]:
    """Mark timed-out attempts as stopping, without ending them, if their runs hold a slot. Return them by number.

    Ending such an attempt could free the slot for another run while the handler is still running
    (rule 9.14).
    """
    overdue = []
    for lease in timed_out:
        job = jobs.get(lease.number)
        if job is not None and job.token == lease.token and not job.timed_out:
            overdue.append(job)
    limited = slots.jobs_in_held_slots(tx, overdue)
    stopping = {number: replace(jobs[number], timed_out=True) for number in sorted(limited)}
    if stopping:
        saving.save_without_events(tx, [(jobs[number], job) for number, job in stopping.items()])
    return stopping
