"""Applies a listing's search and labels to narrow rows, so that few jobs have to be loaded."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain import search
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.rows import job_rows

_MAX_ROWS: Final = 5_000
_MAX_ROWS_WITH_PAYLOADS: Final = 1_000


class Sieve:
    """Selects among rows of SEARCHED_COLUMNS.

    Attributes:
        args: The arguments that SEARCHED_COLUMNS needs.
        max_rows: The number of jobs to check at once while none match.
    """

    def __init__(self, job_filter: JobFilter) -> None:
        self._search = search.Search(job_filter.search) if job_filter.search else None
        self._labels = [job_rows.pack_entry(*label) for label in job_filter.labels.items()]
        has_contents = job_filter.search and job_filter.search_contents
        max_payload_bytes = search.MAX_PAYLOAD_BYTES if has_contents else 0
        self.args = (max_payload_bytes, len(self._labels))
        self.max_rows = _MAX_ROWS_WITH_PAYLOADS if has_contents else _MAX_ROWS

    def may_select(self, joined: Row) -> bool:
        """Return False if `select` would reject every job in a row of JOINED_COLUMNS."""
        _, labels, payloads, *fields = joined
        if not self._has_labels(labels):
            return False
        return self._search is None or self._search.may_match_any(fields, payloads)

    def select(self, rows: Sequence[Row]) -> set[int]:
        """Return the numbers of the jobs that match the search and may have the labels."""
        return {
            number
            for number, created_ms, labels, payload, *fields in rows
            if (not self._labels or self._has_labels(labels))
            and (self._search is None or self._search.matches(number, created_ms, fields, payload))
        }

    def payload_bytes(self, rows: Sequence[Row]) -> int:
        """Return the size of the payloads in the rows."""
        return sum([len(payload) for _, _, _, payload, *_ in rows if payload])

    def joined_bytes(self, rows: Sequence[Row]) -> int:
        """Like `payload_bytes`, for rows of JOINED_COLUMNS."""
        return sum(len(payloads) for _, _, payloads, *_ in rows if payloads)

    def _has_labels(self, packed: bytes | None) -> bool:
        return all(map((packed or b"").__contains__, self._labels))
