"""Redrives one batch of the dead letters that match a filter (rule 1.22).

A dry run redrives them too, and then undoes it, so it reports the same warnings and refusals.
"""

from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkBatch, BulkResult, RedriveJob, RedrivenJob
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.store.handlers.bulk.bulk_selection import Selection
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.retries import handled_failures, redrives, retried_ticks
from anvilmq_broker.store.handlers.retries.handled_failures import HANDLED
from anvilmq_broker.store.protocol import BLOCKED, Applied, Effect
from anvilmq_broker.store.queries import records
from anvilmq_broker.store.transaction import Transaction


def redrive(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    """Run the failed jobs behind the selected letters again, and report those that are skipped."""
    if not selection.matches:
        return Applied(BulkResult(next=selection.next), [])
    if not command.dry_run:
        return _send_back(tx, command, selection)
    result, _ = tx.rehearse(partial(_send_back, tx, command, selection))
    return Applied(result, [])


def _send_back(tx: Transaction, command: BulkBatch, selection: Selection) -> Applied:
    failed_jobs = _load_failed_jobs(tx, command, selection)
    compensated = _find_compensated(tx, command, failed_jobs)
    redriven: list[RedrivenJob] = []
    refused: dict[int, Rejection] = {}
    effects: list[Effect] = []
    for letter in selection.matches:
        if letter.number in compensated:
            continue
        request = RedriveJob(
            JobRef(letter.number, letter.created_ms),
            command.filter.allowed,
            force=not command.skip_compensated,
            include_overtaken=command.include_overtaken,
        )
        outcome, more = redrives.send_back(tx, request, by_filter=True)
        if outcome is BLOCKED:
            # A bulk add is in progress. The engine repeats this command afterwards.
            return Applied(BLOCKED, [])
        effects += more
        if isinstance(outcome, RedrivenJob):
            redriven.append(outcome)
        elif isinstance(outcome, Rejection):
            refused[letter.number] = outcome
    result = BulkResult(
        len(redriven),
        skipped=len(refused) + len(compensated),
        skip_reasons={rejection.reason: rejection.message for rejection in refused.values()},
        next=selection.next,
        ids=_ids_of(compensated.values()),
        warnings=_warnings(tx, command, redriven),
        already_retried=sum(job.already_retried for job in redriven),
        overtaken=overtaken_jobs.count(refused.values()),
    )
    if command.dry_run:
        handled = [job for letter, job in failed_jobs.items() if refused.get(letter) is HANDLED]
        result = replace(result, handled=_ids_of(handled))
    return Applied(result, effects)


def _load_failed_jobs(tx: Transaction, command: BulkBatch, selection: Selection) -> dict[int, Job]:
    """Return the stored jobs that the caller may access, by the numbers of their letters."""
    chains = records.chains_of(tx.db, [letter.number for letter in selection.matches])
    refs = {letter: chain[-1].ref for letter, chain in chains.items()}
    stored = tx.load_many(sorted({ref.number for ref in refs.values()}))
    allowed = command.filter.allowed
    accessible = {job.ref: job for job in stored if queue_scope.allowed(job.queue, allowed)}
    return {letter: accessible[ref] for letter, ref in sorted(refs.items()) if ref in accessible}


def _find_compensated(
    tx: Transaction, command: BulkBatch, failed_jobs: dict[int, Job]
) -> dict[int, Job]:
    """Return the jobs that are skipped only because they may have undone their work."""
    if not command.skip_compensated:
        return {}
    distinct = {job.number: job for job in failed_jobs.values()}
    current = retried_ticks.without_superseded(tx, list(distinct.values()))
    unhandled = handled_failures.without_handled(tx, current)
    resumable = handled_failures.without_compensated(tx, command, unhandled)
    skipped = {job.number for job in unhandled} - {job.number for job in resumable}
    return {letter: job for letter, job in failed_jobs.items() if job.number in skipped}


def _warnings(tx: Transaction, command: BulkBatch, redriven: list[RedrivenJob]) -> tuple[str, ...]:
    warnings = [text for job in redriven for text in job.warnings]
    if command.dry_run:
        # Earlier batches have been undone, so this one cannot see the runs that would overlap.
        started = tx.load_many([job.ref.number for job in redriven if not job.already_retried])
        warnings += retried_ticks.policy_warnings(tx, started, may_overlap=True)
    return tuple(dict.fromkeys(warnings))


def _ids_of(jobs: Iterable[Job]) -> list[str]:
    return [ids.encode(job.created_ms, job.number) for job in jobs]
