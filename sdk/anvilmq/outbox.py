"""Add jobs inside the application's own database transaction.

The transaction writes a row to an outbox table, and a `Relay` later adds the row's job and deletes the row.
`anvilmq.contrib.django_outbox` and `anvilmq.contrib.sqlalchemy` provide the table.

Relays take no locks, so a relay that freezes cannot block the others. Two rules make that safe. Every row's job has an
idempotency key, so sending it twice adds it once. Every relay sends the rows of a group in ID order, and stops at the
first one that the broker rejects, so no row can overtake an earlier one.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import threading
import uuid
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from anvilmq import bulk, durations, errors
from anvilmq._jobs.specs import Spec, enqueuing
from anvilmq._producer.bulks import BATCH_TIMEOUT_S
from anvilmq._producer.entries import EncodedJob
from anvilmq._producer.protocols import App
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq.durations import Duration
from anvilmq.jobs import ForeignJob
from anvilmq_proto.v1 import types_pb2

__all__ = ["Relay"]

_log = logging.getLogger("anvilmq.outbox")

POLL_INTERVAL: Final = "50ms"
RETRY_AFTER_MS: Final = 30_000
"""Time for which a rejected row, and the later rows of its group, are left alone."""
_BATCH_ROWS: Final = 200
_RECEIPT_TTL_MS: Final = 86_400_000
_MIN_RECEIPT_TTL_MS: Final = 3_600_000
_PAUSE_AFTER_FAILURE_S: Final = 1.0
_STOP_WAIT_S: Final = 2.0


class Row(NamedTuple):
    """A stored job. Rows with the same `lane` must be added in ID order."""

    id: int
    lane: str
    job: bytes


class Table(Protocol):
    """The outbox table. Each method commits its own changes."""

    def fetch(self, limit: int, now_ms: int) -> list[Row]:
        """Return the first rows by ID, omitting every lane that has a row whose `retry_at_ms` is in the future."""

    def delete(self, ids: Sequence[int]) -> None: ...

    def postpone(self, row_id: int, error: str, retry_at_ms: int) -> None: ...

    def disconnect(self) -> None:
        """Close the calling thread's connection. The next call opens a new one."""


def encode(spec: Spec[Any]) -> dict[str, Any]:
    """Return the column values of a new row. Raise ValueError if the job's options could let it be added twice."""
    with enqueuing(spec.ref.app.middleware, "add", [spec]) as (_, (prepared,)):
        prepared.require_single("an outbox")
        job = prepared.wire
    policy = job.policy
    if not policy.HasField("receipt_ttl_ms") or not job.idempotency_key:
        policy.receipt_ttl_ms = _RECEIPT_TTL_MS
    if not job.idempotency_key:
        job.idempotency_key, job.idempotency_mode = f"outbox:{uuid.uuid4().hex}", types_pb2.IDEMPOTENCY_MODE_RETAIN
    elif job.idempotency_mode == types_pb2.IDEMPOTENCY_MODE_RELEASE_ON_FINISH:
        raise ValueError('idempotency_mode: an outbox needs "retain", because a relay can send a job again')
    elif policy.receipt_ttl_ms < _MIN_RECEIPT_TTL_MS:
        raise ValueError('receipt_ttl: an outbox needs at least "1h", because a relay can send a job again')
    lane = f"{job.queue}/{job.group_id}".encode() if job.group_id else uuid.uuid4().bytes
    return {
        "queue": job.queue,
        "name": job.name,
        "lane": hashlib.sha256(lane).hexdigest(),
        "job": job.SerializeToString(),
    }


class Relay:
    """Moves the rows of an outbox table to the broker. Any number of relays can run at once.

    Attributes:
        failures: The number of failed polls and rejected rows so far.
    """

    def __init__(self, app: App, table: Table, poll_interval: Duration = POLL_INTERVAL) -> None:
        self.failures = 0
        self._app = app
        self._table = table
        self._poll_s = durations.parse_s(poll_interval)
        self._ref = ForeignJob(app, "outbox", "row", {}, object, object)

    def flush(self) -> int:
        """Add the jobs of all rows that this thread's connection can see, for example in a test.

        Returns:
            The number of rows whose jobs were added. A row that the broker rejects stays in the table.
        """
        forbid_on_loop("flush")
        added = 0
        while (count := self._relay_batch()) is not None:
            added += count
        return added

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Poll in a background thread until the block ends. A worker does this for each of its app's relays."""
        stop = threading.Event()
        thread = threading.Thread(target=self._poll, args=(stop,), name="anvilmq-outbox", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            # A relay can be abandoned at any point, so an outage does not need to delay the shutdown.
            thread.join(_STOP_WAIT_S)

    def _poll(self, stop: threading.Event) -> None:
        failing = False
        while not stop.is_set():
            try:
                pause_s = self._poll_s if self._relay_batch() is None else 0
                if failing:
                    _log.info("outbox_recovered: the relay is adding jobs again")
                failing = False
            except Exception:  # noqa: BLE001 - each database driver has its own exceptions
                if not failing and not stop.is_set():
                    _log.exception("outbox_failed: the relay will keep trying, and the rows stay in the table")
                self.failures += 1
                failing, pause_s = True, _PAUSE_AFTER_FAILURE_S
                with contextlib.suppress(Exception):
                    self._table.disconnect()
            stop.wait(pause_s)
        self._table.disconnect()

    def _relay_batch(self) -> int | None:
        """Relay the oldest rows, and return how many were added, or None if there were none to relay."""
        rows = self._table.fetch(_BATCH_ROWS, self._app.client.clock.now_ms())
        if not rows:
            return None
        try:
            self._send(rows, atomic=True)
            added = rows
        except (errors.CallError, ValueError) as error:
            if isinstance(error, errors.Unavailable | errors.Unauthenticated):
                raise
            added = self._send_by_lane(rows)
        self._table.delete([row.id for row in added])
        return len(added)

    def _send_by_lane(self, rows: list[Row]) -> list[Row]:
        """Send one row of each lane at a time, and postpone the rejected rows. Return the accepted rows."""
        accepted: list[Row] = []
        while rows:
            heads = sorted({row.lane: row for row in reversed(rows)}.values())
            rejected = self._send(heads, atomic=False).errors
            for index, error in rejected.items():
                self._postpone(heads[index], error)
            accepted += [row for index, row in enumerate(heads) if index not in rejected]
            sent, blocked = {row.id for row in heads}, {heads[index].lane for index in rejected}
            rows = [row for row in rows if row.id not in sent and row.lane not in blocked]
        return accepted

    def _send(self, rows: Sequence[Row], *, atomic: bool) -> bulk.BulkResult[object]:
        specs = []
        for row in rows:
            job = types_pb2.JobSpec.FromString(row.job)
            data, job.data = job.data, b""
            specs.append(Spec(self._ref, EncodedJob(job.SerializeToString(), data), len(row.job)))
        return bulk.drive_sync(
            bulk.steps(self._app.client, specs, atomic=atomic, timeout_s=BATCH_TIMEOUT_S, on_progress=None)
        )

    def _postpone(self, row: Row, error: Exception) -> None:
        self.failures += 1
        _log.error("outbox_row_rejected: row %d will be retried. Fix the cause or delete the row: %s", row.id, error)
        self._table.postpone(row.id, str(error), self._app.client.clock.now_ms() + RETRY_AFTER_MS)
