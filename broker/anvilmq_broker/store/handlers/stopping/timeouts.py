"""Handles expired leases, attempt timeouts and the other job timers."""

from collections.abc import Container, Iterator, Mapping, Sequence

from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.jobs import execution, lifecycle
from anvilmq_broker.domain.jobs.job import OWNER, Change, Context, Job
from anvilmq_broker.domain.messages.common import Done, JobRef
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.changes.saving import ChangeBuffer
from anvilmq_broker.store.handlers.graphs import slots
from anvilmq_broker.store.handlers.stopping import cancellations
from anvilmq_broker.store.protocol import Applied, Effect, Expires, Overdue
from anvilmq_broker.store.transaction import Transaction


def reap(tx: Transaction, group: list[Reap]) -> list[Applied]:
    """Apply expired timers. Each is checked against the job's row, so a stale one has no effect."""
    return [Applied(Done(), _reap_one(tx, command)) for command in group]


def split(command: Reap) -> Iterator[tuple[int, Reap]]:
    """Yield a separate command for each timer, with the number of its job."""
    for kind in (
        "undelivered",
        "abandoned",
        "restored",
        "timed_out",
        "stalled",
        "expired",
        "parked",
        "handed_over",
    ):
        for ref in getattr(command, kind):
            yield (
                ref.number,
                Reap(
                    **{kind: [ref]},
                    stall_limits=command.stall_limits,
                    stoppable=command.stoppable,
                    disconnected=command.disconnected,
                ),
            )


def _reap_one(tx: Transaction, command: Reap) -> list[Effect]:
    """Apply one command's timers: end attempts, expire jobs, and requeue jobs after a delay."""
    leases = [
        *command.undelivered,
        *command.abandoned,
        *command.restored,
        *command.timed_out,
        *command.stalled,
    ]
    numbers = [lease.number for lease in leases]
    numbers += [ref.number for ref in (*command.expired, *command.parked, *command.handed_over)]
    jobs = {job.number: job for job in tx.load_many(numbers)}
    # These attempts have timed out, but stay active for now so that their handlers can stop.
    waits_ms = _waits_for_handlers(tx, jobs, command)
    stopping = _postpone_timeouts(tx, [jobs[number] for number in sorted(waits_ms)])
    jobs |= stopping
    changes = ChangeBuffer(tx, list(jobs.values()))
    _end_attempts(tx, changes, command, skipped_jobs=stopping)
    expired_graphs = _expire_jobs(tx, changes, command.expired)
    _requeue_after_delay(tx, changes, command.parked)
    for handover in command.handed_over:
        job = changes.find(handover)
        if job is not None and (change := lifecycle.hand_over(job, handover, tx.context)):
            changes.apply(change)
    # Overdue tells the engine how much longer each of those handlers has to stop.
    effects: list[Effect] = [
        Overdue(job.token, waits_ms[job.number], is_grouped=bool(job.group_id))
        for job in stopping.values()
        if job.token
    ]
    effects += changes.write()
    # `expire_graph` loads and saves jobs itself, so it must run after the buffer is written.
    for index, ref in enumerate(expired_graphs):
        if index and tx.is_full:
            # Each graph can have many steps. Set this timer again, for the next transaction.
            effects.append(Expires(ref.number, jobs[ref.number].expires_at_ms))
        else:
            effects += cancellations.expire_graph(tx, ref)
    return effects


def _end_attempts(
    tx: Transaction, changes: ChangeBuffer, command: Reap, skipped_jobs: Container[int]
) -> None:
    """End the attempts that the command lists, except those of the jobs in `skipped_jobs`.

    An attempt ends if it never reached its worker (undelivered), if its worker reconnected without
    it (abandoned), if it came from a backup (restored), if it ran too long (timed out), or if its
    lease expired (stalled).
    """

    def stall(job: Job, context: Context) -> Change:
        worker_stall_limit = command.stall_limits.get(job.token or "")
        return execution.stall(job, context, worker_stall_limit)

    for end_attempt, leases in (
        (execution.undeliver, command.undelivered),
        (execution.abandon, command.abandoned),
        (execution.release_lost, command.restored),
        (execution.time_out, command.timed_out),
        (stall, command.stalled),
    ):
        for lease in leases:
            job = changes.find(lease)
            if job is None or job.token != lease.token:
                continue  # The attempt has already ended.
            if job.number in skipped_jobs:
                continue
            if job.timed_out:
                # The attempt timed out earlier, and stayed active so that its handler could stop.
                # It counts as timed out, whichever timer ends it.
                changes.apply(execution.time_out(job, tx.context))
            else:
                changes.apply(end_attempt(job, tx.context))


def _expire_jobs(tx: Transaction, changes: ChangeBuffer, refs: Sequence[JobRef]) -> list[JobRef]:
    """Expire the ordinary jobs among `refs`, and return the graphs for the caller to expire."""
    graphs = []
    for ref in refs:
        job = changes.find(ref)
        if job is None:
            continue
        is_graph = bool(job.graph_flags & OWNER)
        if is_graph:
            graphs.append(ref)
            continue
        change = lifecycle.expire(job, tx.now_ms)
        if change is not None:  # None means that the timer no longer applies to the job.
            changes.apply(change)
    return graphs


def _requeue_after_delay(tx: Transaction, changes: ChangeBuffer, refs: Sequence[JobRef]) -> None:
    """Requeue the jobs that workers returned with a delay (parked), now that it has passed."""
    for ref in refs:
        job = changes.find(ref)
        if job is None:
            continue
        change = lifecycle.unpark(job, tx.context)
        if change is not None:  # None means that the timer no longer applies to the job.
            changes.apply(change)


def _waits_for_handlers(tx: Transaction, jobs: Mapping[int, Job], command: Reap) -> dict[int, int]:
    """Return, by job number, how long to wait for the handlers of timed-out attempts to stop.

    The broker waits if the worker will report that the handler has stopped, or if a group's worker
    may still reconnect (rule 1.4). It waits for any worker if the run holds a concurrency slot
    (rule 9.14).
    """
    stoppable = set(command.stoppable)
    waits_ms = {}
    others = []
    for lease in command.timed_out:
        job = jobs.get(lease.number)
        if job is None or job.token != lease.token:
            continue
        if lease.token in stoppable:
            waits_ms[job.number] = execution.HANDLER_STOP_MS
        elif not job.timed_out:
            others.append(job)
        if job.group_id and lease.token in command.disconnected:
            waits_ms[job.number] = min(command.disconnected[lease.token], execution.HANDLER_STOP_MS)
    in_slots = slots.jobs_in_held_slots(tx, others)
    return waits_ms | dict.fromkeys(in_slots, execution.HANDLER_STOP_MS)


def _postpone_timeouts(tx: Transaction, jobs: Sequence[Job]) -> dict[int, Job]:
    """Keep timed-out attempts active, so that no other work starts beside their handlers.

    The jobs are marked as `timed_out`, and returned by job number.
    """
    stopping = {job.number: replace(job, timed_out=True) for job in jobs}
    if stopping:
        saving.save_without_events(tx, [(job, stopping[job.number]) for job in jobs])
    for job in stopping.values():
        if job.group_id:
            _report_blocked_group(tx, job)
    return stopping


def _report_blocked_group(tx: Transaction, job: Job) -> None:
    """Report a timed-out attempt as blocked, because only its handler limits its group's wait."""
    message = (
        f"the handler is still running after its timeout, and blocks group {job.group_id!r}. "
        "Restart its worker, or free the group with "
        f"`anvilmq job cancel {ids.encode(job.created_ms, job.number)}`"
    )
    sql.set_blocked(tx.db, job.number, job.token, "TimedOut", message, tx.now_ms)
