"""Updates the records of ticks in the transaction that changes their runs (rule 6.15)."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.events import Kind
from anvilmq_broker.domain.jobs.job import Change, Job
from anvilmq_broker.domain.messages.tick_history import Cause, Outcome, TickSource, Waits
from anvilmq_broker.domain.schedules import tick_records, waiting
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.rows import manual_rows, run_record_rows, scheduler_rows, tick_rows
from anvilmq_broker.store.rows.tick_rows import Tick, TickWriter
from anvilmq_broker.store.transaction import Transaction

_RESTORE_PAGE: Final = 500
_INHERITED_FAILURES: Final = (FinishReason.CHILD_FAILED, FinishReason.CLEANUP_FAILED)


def record_changes(tx: Transaction, changes: Sequence[Change]) -> dict[int, int]:
    """Record the runs that have finished or been retried.

    Return the scheduler's ID by job number for each run that repeats a tick, because a retry or a
    repair started it.
    """
    runs = []
    direct_flows = {}
    retried_trees = set()
    for change in changes:
        job = change.job
        if change.before.cancel_requested and job.returned_after_cancellation:
            _record_return(tx, job)
        if job.terminal == change.before.terminal:
            continue
        if not _may_be_run(job):
            if job.origin is not None and job.flow is not None and not job.terminal:
                retried_trees.add(job.flow.number)
        elif job.origin is not None:
            runs.append(job)
        elif not job.terminal or change.event is Kind.REMOVED:
            # `template_results` records the other changes, also for the fast path of completions.
            direct_flows[job.number] = job.state
    if direct_flows:
        manual_rows.set_states(tx.db, direct_flows, tx.now_ms)
        run_record_rows.copy_outcomes(tx.db, list(direct_flows))
    if retried_trees:
        _delay_ended_trees(tx, retried_trees)
    if not runs:
        return {}
    ticks = tick_rows.of_jobs(tx.db, [run.number for run in runs])
    triggers = {run.number: run.state for run in runs if run.number not in ticks}
    manual_rows.set_states(tx.db, triggers, tx.now_ms)
    for run in runs:
        if run.number in triggers and not run.terminal:
            _delay_trigger(tx, run)
    runs = [run for run in runs if run.number in ticks]
    steps = _failed_steps(tx, runs)
    unsuccessful = [run.number for run in runs if run.level and run.state > State.COMPLETED]
    rejected = tick_rows.rejected_runs(tx.db, unsuccessful)
    replacements = _causes_of_replacements(tx, runs)
    writer = TickWriter(tx.db, tx.now_ms)
    latest: dict[Tick, TickRecord] = {}
    repeated = {}
    for run in runs:
        tick = ticks[run.number]
        key = (tick.record.scheduler_id, tick.record.tick_ms)
        before = latest.get(key, tick.record)
        if run.terminal:
            tx.changed_schedulers.append(run.scheduler)
            after = tick_records.ended(
                before,
                run,
                tx.now_ms,
                source=tick.source,
                started_ms=tick.started_ms,
                step=steps.get(run.number, ""),
                was_rejected=run.number in rejected,
                cause=replacements.get(run.number),
            )
        else:
            after = tick_records.started(before, run.ref, TickSource.RETRY, tx.now_ms)
            writer.link(key, run.ref, TickSource.RETRY, _delay_of_retry(tx, run))
        writer.save(before, after)
        latest[key] = replace(after, is_old=0)
        if tick.source in (TickSource.RETRY, TickSource.REPAIR):
            repeated[run.number] = before.scheduler_id
    writer.flush()
    return repeated


def record_removals(tx: Transaction, jobs: Sequence[Job]) -> None:
    """Record the unfinished runs among these jobs as cancelled. They must still exist."""
    runs = [job for job in jobs if _may_be_run(job) and not job.terminal]
    cancelled = [Change(run, replace(run, state=State.CANCELLED), Kind.REMOVED) for run in runs]
    record_changes(tx, cancelled)


def after_restore(tx: Transaction) -> None:
    """Make the records agree with a restored database, from which salvage may have dropped runs."""
    position = (0, 0)
    while rows := sql.recount_open_ticks(tx.db, *position, _RESTORE_PAGE):
        writer = TickWriter(tx.db, tx.now_ms)
        for row in rows:
            before = tick_rows.to_record(row)
            after = replace(before, open_runs=row.actual_open_runs, waits=Waits.NO.value)
            if row.actual_open_runs < before.open_runs:
                after = replace(after, outcome=Outcome.UNKNOWN.value)
            if after != before:
                writer.save(before, after)
            position = (before.scheduler_id, before.tick_ms)
        writer.flush()
    sql.flag_restored_ticks(tx.db)
    sql.recount_lost_manual_runs(tx.db)


def _causes_of_replacements(tx: Transaction, runs: Sequence[Job]) -> dict[int, Cause]:
    """Return, by number, whether each replaced run had started or was waiting for a worker."""
    replaced = [run for run in runs if run.finish_reason == FinishReason.REPLACED]
    started = {run.number for run in replaced if run.starts}
    if flows := sorted(run.number for run in replaced if run.level):
        started.update(number for (number,) in sql.started_flows(tx.db, flows))
    return {
        run.number: Cause.REPLACED if run.number in started else Cause.NO_WORKER for run in replaced
    }


def _delay_ended_trees(tx: Transaction, roots: set[int]) -> None:
    """Make later ticks wait for retried children, if their retry has not reopened their root."""
    ended = [root for root in tx.load_many(sorted(roots)) if root.terminal]
    ticks = tick_rows.of_jobs(tx.db, [root.number for root in ended])
    writer = TickWriter(tx.db, tx.now_ms)
    for root in ended:
        if tick := ticks.get(root.number):
            key = (tick.record.scheduler_id, tick.record.tick_ms)
            writer.link(key, root.ref, TickSource.RETRY, _delay_of_retry(tx, root))
        else:
            _delay_trigger(tx, root)
    writer.flush()


def _delay_trigger(tx: Transaction, run: Job) -> None:
    if run.origin is not None:
        sql.set_manual_delay(tx.db, run.origin.number, run.number, _delay_of_retry(tx, run))


def _delay_of_retry(tx: Transaction, run: Job) -> int:
    stored = scheduler_rows.find(tx.db, run.scheduler)
    if stored is None:
        return 0
    is_held = tick_rows.has_held_ticks(tx.db, stored)
    return waiting.delay_of_requested_run(
        stored.definition, tx.now_ms, is_held=is_held, is_other_work=True
    )


def _record_return(tx: Transaction, job: Job) -> None:
    """Note on a cancelled job's tick that its work may be done. The note outlives the job."""
    root = job.flow.number if job.flow else job.number
    writer = TickWriter(tx.db, tx.now_ms)
    records = [tick.record for tick in tick_rows.of_jobs(tx.db, [root]).values()]
    for record in records:
        if record.current_outcome is not Outcome.UNKNOWN:
            writer.save(record, replace(record, returned_id=root))
    writer.flush()


def _may_be_run(job: Job) -> bool:
    """Return whether this is a scheduled job or the root of any flow."""
    return job.level == 1 or (job.level == 0 and job.origin is not None)


def _failed_steps(tx: Transaction, runs: Sequence[Job]) -> dict[int, str]:
    """Return the key of the child that made each flow fail, by the number of its root."""
    roots = {
        run.number: run for run in runs if run.finish_reason in _INHERITED_FAILURES and run.level
    }
    rows = sql.failed_children_of_runs(tx.db, sorted(roots)) if roots else []
    # Optional steps may have failed too, so prefer a child that the root names or quotes.
    ranked = []
    for root, child, key, error in rows:
        run = roots[root]
        is_named = run.caused_by is not None and run.caused_by.number == child
        is_quoted = bool(error and error[: tick_records.MAX_MESSAGE] in run.finish_message)
        ranked.append((is_named, is_quoted, -child, root, key))
    return {root: key for *_, root, key in sorted(ranked)}
