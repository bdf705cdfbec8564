"""Rules out the jobs that lack the text in a filter, so that few jobs have to be loaded.

The sieve applies the filter's search. For its name, worker, error and labels, the sieve only leaves
out jobs that cannot match, and `filters.matches` decides on the others.
"""

from typing import Final, TypedDict

from anvilmq_broker.domain import search
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries.merged_scans import split_numbers
from anvilmq_broker.store.rows import job_rows

ROWS: Final = 500
_MAX_ROWS: Final = 7_500
_MAX_ROWS_WITH_PAYLOADS: Final = 1_000


class Arguments(TypedDict):
    """The parameters of JOINED_COLUMNS."""

    first_label: bytes | None
    last_label: bytes | None
    name: str | None
    worker_id: str | None
    error: str | None
    has_search: int
    may_be_in_id: int
    max_payload_bytes: int


def applies_to(wanted: JobFilter) -> bool:
    """Return whether a sieve can rule out any job for this filter."""
    return any((wanted.search, wanted.labels, wanted.name, wanted.worker_id, wanted.error))


class Sieve:
    """Selects the jobs of a page that may match a filter.

    Attributes:
        args: The arguments that JOINED_COLUMNS needs.
        max_rows: The largest number of jobs to check at once.
    """

    def __init__(self, db: Database, wanted: JobFilter) -> None:
        self._db = db
        self._search = search.Search(wanted.search) if wanted.search else None
        has_contents = wanted.search and wanted.search_contents
        self._max_payload_bytes = search.MAX_PAYLOAD_BYTES if has_contents else 0
        self.max_rows = _MAX_ROWS_WITH_PAYLOADS if has_contents else _MAX_ROWS
        labels = [job_rows.pack_entry(*label) for label in wanted.labels.items()]
        self.args = Arguments(
            first_label=labels[0] if labels else None,
            last_label=labels[-1] if len(labels) > 1 else None,
            name=wanted.name or None,
            worker_id=wanted.worker_id or None,
            error=wanted.error or None,
            has_search=int(self._search is not None),
            may_be_in_id=int(self._search is not None and self._search.may_be_in_id),
            max_payload_bytes=self._max_payload_bytes,
        )

    def read(self, numbers: list[int]) -> sql.JoinedPageRow:
        """Return the page of the given jobs."""
        [row] = sql.search_jobs(self._db, numbers, **self.args)
        return row

    def select(self, page: sql.JoinedPageRow) -> set[int]:
        """Return the numbers of the jobs that match the search and may match the other criteria."""
        if self._search is None:
            return set(split_numbers(page.passed_numbers))
        fields = [page.errors, page.names, page.custom_ids, page.idempotency_keys]
        # The creation times are NULL if the page is empty, or if the text cannot be part of an ID.
        lowest = (page.earliest_ms or 0, page.lowest_number or 0)
        highest = (page.latest_ms or 0, page.highest_number or 0)
        may_match = self._search.may_match_ids(lowest, highest) or self._search.may_match_any(
            fields, page.payloads
        )
        if not may_match or not page.passed_numbers:
            return set()
        numbers = split_numbers(page.passed_numbers)
        if len(numbers) > ROWS:
            parts = (numbers[first : first + ROWS] for first in range(0, len(numbers), ROWS))
            return {number for part in parts for number in self.select(self.read(part))}
        rows = sql.get_searched_columns(self._db, numbers, self._max_payload_bytes)
        return {
            row.id
            for row in rows
            if self._search.matches(
                row.id,
                row.created_ms,
                [row.name, row.custom_id, row.idempotency_key, row.error],
                row.payload,
            )
        }
