"""Updates and promotes jobs."""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.jobs import editing, view
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.messages.admin import EditedJob, PromoteJob, UpdateJob
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.changes import saving
from anvilmq_broker.store.handlers.durable import holds, suspensions
from anvilmq_broker.store.protocol import Administered, Applied, Effect
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.transaction import Transaction


def update_jobs(tx: Transaction, commands: list[UpdateJob]) -> list[Applied]:
    """Change the payloads, priorities or due times of jobs. Different jobs share statements."""
    results: list[Applied] = []
    distinct: dict[int, UpdateJob] = {}
    for command in commands:
        if command.ref.number in distinct:
            results += _update_distinct(tx, distinct)
            distinct = {}
        distinct[command.ref.number] = command
    return results + _update_distinct(tx, distinct)


def _update_distinct(tx: Transaction, commands: dict[int, UpdateJob]) -> list[Applied]:
    jobs = {job.ref: job for job in tx.load_many(list(commands))}
    results: dict[int, Applied] = {}
    edits: list[tuple[UpdateJob, Change]] = []
    for number, command in commands.items():
        if (job := jobs.get(command.ref)) is None:
            results[number] = Applied(rejections.job_not_found(command.ref), [])
        elif (rejection := editing.check(job, command, tx.now_ms)) is not None:
            results[number] = Applied(rejection, [])
        else:
            edits.append(
                (command, editing.update(job, command, tx.context, partial(_next_position, tx)))
            )
    if edits:
        effects, edited = _save(tx, edits), [change.job for _, change in edits]
        numbers = [job.number for job in edited]
        bodies, attempts = records.bodies_of(tx.db, numbers), records.attempts_of(tx.db, numbers)
        nodes = records.nodes_of(tx.db, edited)
        for job in edited:
            queue, number = tx.get_or_create_queue(job.queue), job.number
            reported = view.with_ordering_delay(job, tx.controls(queue).settings)
            record = view.full_record(
                reported, bodies[number], attempts[number], queue.rules, node=nodes.get(number)
            )
            results[number] = Applied(
                EditedJob(record), [*effects, Administered(job.queue, "update", 1)]
            )
            effects = []
    return [results[number] for number in commands]


def _save(tx: Transaction, edits: list[tuple[UpdateJob, Change]]) -> list[Effect]:
    revisions: list[tuple[int, int, int]] = []
    payloads: list[tuple[int, bytes]] = []
    content_types: list[tuple[int, str | None]] = []
    delay_starts: list[tuple[int, int]] = []
    for command, change in edits:
        job = change.job
        revisions.append((job.number, job.priority, job.revision))
        if job.priority != change.before.priority:
            # The job may now be among the suspects that claims at its new priority skip.
            tx.staged.suspects_from = {}
        if command.data is not None:
            payloads.append((job.number, command.data))
        if command.content_type is not None:
            content_types.append((job.number, command.content_type or None))
        if command.delay_ms is not None or command.run_at_ms is not None:
            delay_starts.append((job.number, 0 if command.delay_ms is None else tx.now_ms))
    effects = saving.save_all(tx, [change for _, change in edits])
    if revisions:
        sql.set_priorities_and_revisions(tx.db, revisions)
    if payloads:
        sql.set_payloads(tx.db, payloads)
    if content_types:
        sql.set_content_types(tx.db, content_types)
    if delay_starts:
        sql.set_delay_starts(tx.db, delay_starts)
    return effects


def promote_job(tx: Transaction, command: PromoteJob) -> Applied:
    """Make a delayed job due now."""
    job = tx.load(command.ref)
    if job is None:
        return Applied(rejections.job_not_found(command.ref), [])
    state = view.effective_state(job.state, job.run_at_ms, tx.now_ms)
    if command.continue_held:
        return _continue_held(tx, job, state)
    if state is not State.DELAYED:
        reported = view.with_ordering_delay(
            job, tx.controls(tx.get_or_create_queue(job.queue)).settings
        )
        if view.reported_state(reported, tx.now_ms) is State.DELAYED:
            return Applied(rejections.in_ordering_delay(job), [])
        return Applied(rejections.job_state(replace(job, state=state), "delayed jobs"), [])
    # A job without a sleep runs too, because a new version of its handler may no longer have the
    # wait.
    suspensions.end_timers(tx, [job], sleeps=True)
    return Applied(Done(), [*promote_all(tx, [job]), Administered(job.queue, "promote", 1)])


def _continue_held(tx: Transaction, job: Job, state: State) -> Applied:
    """Let a held job run without reaching its saved work (rule 10.11)."""
    if not job.on_hold:
        return Applied(rejections.job_state(replace(job, state=state), "held jobs"), [])
    holds.waive_history(tx, job)
    # A held job is tried again from time to time, so it may already be waiting or running.
    effects = promote_all(tx, [job]) if state is State.DELAYED else []
    return Applied(Done(), [*effects, Administered(job.queue, "promote", 1)])


def promote_all(tx: Transaction, jobs: Sequence[Job]) -> list[Effect]:
    """Queue delayed jobs in the given order."""
    next_position = partial(_next_position, tx)
    return saving.save_all(tx, [editing.promote(job, tx.now_ms, next_position) for job in jobs])


def _next_position(tx: Transaction) -> int:
    """Reserve a job number, because those order the jobs that become ready in one millisecond."""
    tx.staged.next_number += 1
    return tx.staged.next_number - 1
