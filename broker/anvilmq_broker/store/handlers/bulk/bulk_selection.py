"""Selects the next batch of jobs for a bulk action."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain import filters
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, BulkCursor, BulkResult
from anvilmq_broker.domain.messages.jobs import ListJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.deleting import deletion_sizes
from anvilmq_broker.store.handlers.durable import failures
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.queries import job_scans, records
from anvilmq_broker.store.queries.job_scans import Candidate
from anvilmq_broker.store.rows import checkpoint_rows
from anvilmq_broker.store.transaction import Transaction

MAX_JOBS: Final = 250
"""Maximum number of matching jobs to change in one transaction."""
MAX_REDRIVEN: Final = 5
"""The same for dead letters, which are sent back one at a time."""
MAX_SCANNED: Final = 2_000
"""Maximum number of jobs to examine in one transaction."""
_MAX_LATER_STEPS: Final = 10

HANDLED: Final = Rejection(
    "JOB_STATE",
    "its workflow has continued without it; to run it and the steps after it again, name it by its ID",
)


class Selection(NamedTuple):
    """Matching jobs, oldest first, and the positions before and after them. `next` is None at the
    end of the scan.
    """

    matches: list[Candidate]
    start: BulkCursor
    next: BulkCursor | None

    def load(self, tx: Transaction) -> list[Job]:
        return tx.load_many([job.number for job in self.matches])

    def before(self, number: int) -> Selection:
        """Return the matches that are older than a job, and leave the rest for the next batch."""
        return Selection(
            [job for job in self.matches if job.number < number],
            self.start,
            replace(self.start, after=number - 1),
        )

    def load_subtrees(self, tx: Transaction) -> tuple[subtrees.Subtrees, BulkCursor | None]:
        """Load as many jobs with their descendants as fit in a batch, and return the position after
        them.
        """
        trees = subtrees.load(tx, self.load(tx))
        if len(trees.tops) == len(self.matches):
            return trees, self.next
        return trees, replace(self.start, after=trees.tops[-1].number)

    def load_for_deletion(self, tx: Transaction) -> tuple[subtrees.Subtrees, BulkCursor | None]:
        """Like `load_subtrees`, but load only as many jobs as one transaction can delete."""
        trees, cursor = self.load_subtrees(tx)
        if len(trees.tops) <= 1:
            return trees, cursor
        fitting = deletion_sizes.count_fitting(tx, [job.number for job in trees.jobs], {})
        if fitting == len(trees.jobs):
            return trees, cursor
        first_omitted = trees.tops[min(fitting, len(trees.tops) // 2)]
        return self.before(first_omitted.number).load_for_deletion(tx)


def select(tx: Transaction, command: BulkBatch, limit: int) -> Selection:
    """Find up to `limit` matching jobs after the command's cursor."""
    if command.action is not BulkAction.REDRIVE:
        return _scan(tx, command, limit)
    selection = _scan(tx, command, min(limit, MAX_REDRIVEN))
    chains = (
        records.chains_of(tx.db, [job.number for job in selection.matches])
        if selection.matches
        else {}
    )
    if command.failed_in:
        chains = {
            n: chain for n, chain in chains.items() if chain[-1].options.queue == command.failed_in
        }
    return selection._replace(matches=[job for job in selection.matches if job.number in chains])


def _scan(tx: Transaction, command: BulkBatch, limit: int) -> Selection:
    start = command.cursor or BulkCursor(0, tx.cache.next_number - 1, tx.now_ms)
    query = ListJobs(command.filter, limit, start.after, oldest_first=True, scan_limit=MAX_SCANNED)
    selected: list[Candidate] = []
    scanned = 0
    for job in job_scans.scan(tx.cache, tx.db, query):
        if job.number > start.last:
            break
        is_match = matches(command, job, start, tx.now_ms)
        if scanned >= MAX_SCANNED or (is_match and len(selected) == limit):
            return Selection(selected, start, replace(start, after=job.number - 1))
        if is_match:
            selected.append(job)
        scanned += job.scanned_jobs
    return Selection(selected, start, None)


def matches(command: BulkBatch, job: Candidate, cursor: BulkCursor, now_ms: int) -> bool:
    """Return whether the action applies to the job."""
    if job.number > cursor.last:
        return False
    if not filters.matches(command.filter, job, job.labels, now_ms, job.details):
        return False
    match command.action:
        case BulkAction.RETRY:
            # Skip jobs that finished after the bulk retry began. A child that was retried with its
            # parent may have failed again, and must not be retried twice.
            return job.finished_at_ms <= cursor.started_ms
        case BulkAction.DRAIN:
            return command.include_started or not job.starts
        case BulkAction.CLEAN if command.older_than_ms:
            since_ms = job.finished_at_ms or job.created_ms
            return since_ms <= cursor.started_ms - command.older_than_ms
        case _:
            return True


def without_handled[JobT: (Job, Candidate)](tx: Transaction, jobs: Sequence[JobT]) -> list[JobT]:
    """Leave out the failures that their workflows have handled. Only a retry that names one runs it
    again (rule 9.9).
    """
    failed = [job.number for job in jobs if job.flow and job.state > State.COMPLETED]
    paths = tx.db.run_each("failure_paths", failed) if failed else []
    callers: dict[int, int] = {node: caller for _, node, caller, _ in paths if caller}
    calls, caught = tx.load_many(sorted(callers)), set(callers)
    if calls:
        caught -= {
            job.number
            for job in failures.without_handled_calls(
                tx, calls, tx.load_many([*{*callers.values()}])
            )
        }
    handled = {number for number, node, _, has_gone_on in paths if has_gone_on or node in caught}
    return [job for job in jobs if job.number not in handled]


def without_compensated[JobT: (Job, Candidate)](
    tx: Transaction, command: BulkBatch, jobs: Sequence[JobT]
) -> list[JobT]:
    """If the command asks for it, leave out the jobs whose retry would resume work that may be
    undone (rule 10.6).
    """
    skipped = _find_later_steps(tx, jobs, ()) if command.skip_compensated else {}
    return [job for job in jobs if job.number not in skipped]


def later_steps(
    tx: Transaction, jobs: Sequence[Job], restarted: Container[int] = ()
) -> tuple[str, ...]:
    """Return the names of the steps that durable handlers completed after these jobs failed.

    A retry warns about such steps, because they may have undone earlier work, as a refund does. The
    jobs in `restarted` need no warning, because they repeat all of their work.
    """
    by_job = _find_later_steps(tx, [job for job in jobs if job.durable or job.flow], restarted)
    names = dict.fromkeys(name for number in sorted(by_job) for name in by_job[number])
    return tuple(names)[:_MAX_LATER_STEPS]


def _find_later_steps[JobT: (Job, Candidate)](
    tx: Transaction, jobs: Sequence[JobT], restarted: Container[int]
) -> dict[int, list[str]]:
    """Return, by job number, the steps that a related durable handler completed after a failure.

    Such steps, for example a refund, may have undone work that a retry will not repeat. A handler
    is related to a job if it runs the job itself, runs a failed descendant, or called the job or
    one of its ancestors. The jobs in `restarted` are ignored, because they repeat all of their
    work.
    """
    handlers: dict[int, Job] = {}
    # Each entry has three job numbers: one of `jobs`, a related durable job, and the job that the
    # durable job called. The third is 0 unless the two are related through a call.
    related: list[tuple[int, int, int]] = []

    # Find the failed or cancelled durable jobs among each job and its descendants.
    numbers = [job.number for job in jobs]
    pairs = tx.db.run_each("unsuccessful_durable_jobs", numbers) if numbers else []
    for job in tx.load_many(sorted({handler for _, handler in pairs})):
        handlers[job.number] = job
    unhandled = {job.number for job in without_handled(tx, [*handlers.values()])}
    for number, handler in pairs:
        if handler == number or handler in unhandled:
            related.append((number, handler, 0))

    calls = _find_callers(tx, jobs)
    related += calls
    for job in tx.load_many(sorted({caller for _, caller, _ in calls})):
        handlers[job.number] = job

    stored = checkpoint_rows.load(tx.db, [number for number in handlers if number not in restarted])
    by_job = defaultdict[int, list[str]](list)
    for number, handler, call in sorted(related):
        if names := failures.later_steps(handlers[handler], stored[handler], call):
            by_job[number] += names
    return by_job


def _find_callers[JobT: (Job, Candidate)](
    tx: Transaction, jobs: Sequence[JobT]
) -> list[tuple[int, int, int]]:
    """Find the durable handlers that called these jobs or their ancestors.

    Each entry has three job numbers: one of `jobs`, the caller, and the job that it called.
    """
    in_flows = [job.number for job in jobs if job.flow]
    if not in_flows:
        return []
    rows = tx.db.run_each("failure_paths", in_flows)
    return [(number, caller, called) for number, called, caller, _ in rows if caller]


def batch_result(
    changed: int,
    trees: subtrees.Subtrees,
    rejected: Mapping[int, Rejection],
    cursor: BulkCursor | None,
) -> BulkResult:
    """Return the result of a batch that changed some of the subtrees, and skipped the rejected
    ones.
    """
    # A rejected descendant is counted later, when the cursor reaches it.
    skipped = [rejected[job.number] for job in trees.tops if job.number in rejected]
    reasons = {rejection.reason: rejection.message for rejection in skipped}
    return BulkResult(
        changed,
        skipped=len(skipped),
        skip_reasons=reasons,
        next=cursor,
        overtaken=overtaken_jobs.count(skipped),
    )
