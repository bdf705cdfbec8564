"""Selects the next batch of jobs for a bulk action."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain import filters
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, BulkCursor, BulkResult
from anvilmq_broker.domain.messages.jobs import ListJobs
from anvilmq_broker.store.handlers.deleting import deletion_sizes
from anvilmq_broker.store.handlers.groups import overtaken_jobs
from anvilmq_broker.store.handlers.trees import subtrees
from anvilmq_broker.store.queries import job_scans, records
from anvilmq_broker.store.queries.job_scans import Candidate
from anvilmq_broker.store.transaction import Transaction

MAX_JOBS: Final = 250
"""Maximum number of matching jobs to change in one transaction."""
MAX_REDRIVEN: Final = 5
"""The same for dead letters, which are sent back one at a time."""
MAX_SCANNED: Final = 2_000
"""Maximum number of jobs to examine in one transaction."""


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
