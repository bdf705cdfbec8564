"""Rules out the jobs that lack the text in a filter, so that few jobs have to be loaded.

The sieve applies the filter's search. For its name, worker, error and labels, the sieve only leaves
out jobs that cannot match, and `filters.matches` decides on the others.
"""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain import search
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.queries.merged_scans import split_numbers
from anvilmq_broker.store.rows import job_rows

ROWS: Final = 500
_MAX_ROWS: Final = 7_500
_MAX_ROWS_WITH_PAYLOADS: Final = 1_000


class Page:
    """Many jobs in one row of JOINED_COLUMNS."""

    def __init__(self, row: Row) -> None:
        (
            self.size, self.lowest_number, self.highest_number, self.passed_numbers,
            self.earliest_ms, self.latest_ms, self.payloads, *self.fields,
        ) = row  # fmt: skip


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
        self.args = (
            labels[0] if labels else None,
            labels[-1] if len(labels) > 1 else None,
            wanted.name or None,
            wanted.worker_id or None,
            wanted.error or None,
            int(self._search is not None),
            int(self._search is not None and self._search.may_be_in_id),
            self._max_payload_bytes,
        )

    def read(self, numbers: list[int]) -> Page:
        """Return the page of the given jobs."""
        [row] = self._db.run_each("search_jobs", numbers, *self.args)
        return Page(row)

    def select(self, page: Page) -> set[int]:
        """Return the numbers of the jobs that match the search and may match the other criteria."""
        if self._search is None:
            return set(split_numbers(page.passed_numbers))
        may_match = self._search.may_match_ids(
            (page.earliest_ms, page.lowest_number), (page.latest_ms, page.highest_number)
        ) or self._search.may_match_any(page.fields, page.payloads)
        if not may_match or not page.passed_numbers:
            return set()
        numbers = split_numbers(page.passed_numbers)
        if len(numbers) > ROWS:
            parts = (numbers[first : first + ROWS] for first in range(0, len(numbers), ROWS))
            return {number for part in parts for number in self.select(self.read(part))}
        rows = self._db.run_each("get_searched_columns", numbers, self._max_payload_bytes)
        return {
            number
            for number, created_ms, payload, *fields in rows
            if self._search.matches(number, created_ms, fields, payload)
        }
