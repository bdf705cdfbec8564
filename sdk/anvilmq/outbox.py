"""Add jobs inside the application's own database transaction.

The transaction writes a row to an outbox table, and a `Relay` later adds the row's job and deletes
the row. `anvilmq.contrib.django_outbox` and `anvilmq.contrib.sqlalchemy` provide the table.

Relays take no locks, so a relay that freezes cannot block the others. Two rules make that safe.
Every row's job has an idempotency key, so sending it twice adds it once. Every relay sends the rows
of a group in ID order, and stops at the first one that the broker rejects, so no row can overtake
an earlier one.

A row's `retry_at_ms` is 0 until it is postponed. New rows and postponed rows are fetched
separately, so rejected rows never delay healthy ones.
"""

import contextlib
import hashlib
import logging
import struct
import threading
import uuid
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from anvilmq import bulk, durations, errors
from anvilmq._jobs.specs import Spec, enqueuing
from anvilmq._producer.bulks import BATCH_TIMEOUT_S
from anvilmq._producer.client import Client
from anvilmq._producer.entries import EncodedJob
from anvilmq._producer.protocols import App
from anvilmq._transport.clock import SystemClock
from anvilmq._transport.iothread import forbid_on_loop
from anvilmq._transport.routines import drive_sync
from anvilmq.durations import Duration
from anvilmq.jobs import ForeignJob
from anvilmq_proto.v1 import types_pb2

__all__ = ["Backlog", "Relay"]

_log = logging.getLogger("anvilmq.outbox")

POLL_INTERVAL: Final = "50ms"
RETRY_AFTER_MS: Final = 30_000
"""Time for which a rejected row, and the later rows of its group, are left alone."""
MEASURE_EVERY_S: Final = 10.0
UNRELAYED_AFTER_S: Final = 60.0
"""A producer reports a row that no relay has taken in this time."""
_FORGET_CAUSE_AFTER_S: Final = 3_600.0
_BATCH_ROWS: Final = 200
_RECEIPT_TTL_MS: Final = 86_400_000
_MIN_RECEIPT_TTL_MS: Final = 3_600_000
_PAUSE_AFTER_FAILURE_S: Final = 1.0
_STOP_WAIT_S: Final = 2.0
_STAMP: Final = struct.Struct("<3sq")
_STAMP_TAG: Final = b"\x81\xf1\x04"
"""A row's job starts with the time of its write, as protobuf field 10000.

Older relays ignore that field.
"""
_ROW_ERRORS: Final = (errors.InvalidArgument, errors.PermissionDenied, errors.Unimplemented)
"""The errors with which one bad row can fail a whole request."""
_DAMAGED: Final = "the job column does not contain a valid job"


class Row(NamedTuple):
    """A stored job. Rows with the same `lane` must be added in ID order."""

    id: int
    lane: str
    job: bytes
    queue: str


class Table(Protocol):
    """The outbox table. Each method commits its own changes."""

    def fetch_new(
        self, limit: int, *, except_queues: Collection[str] = (), newest: bool = False
    ) -> list[Row]:
        """Return the first or last rows by ID that have never been postponed."""

    def fetch_due(self, limit: int, now_ms: int) -> list[Row]:
        """Return the postponed rows whose time has come, ordered by that time and then by ID."""

    def find_earlier(self, rows: Sequence[Row]) -> dict[str, tuple[int, int]]:
        """Find the other rows in the lanes of these rows, up to the highest ID among them.

        Return the lowest ID and the latest `retry_at_ms` for each lane that has any.
        """

    def measure(self) -> tuple[int, int, Row | None]:
        """Return the number of rows, the number of postponed rows, and the first row."""

    def delete(self, ids: Sequence[int]) -> None: ...

    def postpone(self, ids: Sequence[int], error: str, retry_at_ms: int) -> None: ...

    def disconnect(self) -> None:
        """Close the calling thread's connection. The next call opens a new one."""


class Backlog(NamedTuple):
    """The rows in an outbox table.

    Attributes:
        rows: The number of rows.
        postponed_rows: The rows that were rejected, or that wait behind a rejected row of their
            group.
        oldest_at_ms: The Unix time at which the first row was written, or 0 if there is none.
    """

    rows: int = 0
    postponed_rows: int = 0
    oldest_at_ms: int = 0


def encode(spec: Spec[Any]) -> dict[str, Any]:
    """Return the column values of a new row.

    Raise ValueError if the job's options could let a relay add it twice.
    """
    # Run the app's middleware and encode the job, as an ordinary add does.
    with enqueuing(spec.ref.app.middleware, "add", [spec]) as (_, (prepared,)):
        prepared.require_single("an outbox")
        job = prepared.wire
    policy = job.policy
    # `receipt_ttl_ms` is how long the broker remembers the idempotency key. Use the outbox's
    # default of one day, unless the caller has set both this time and a key.
    if not policy.HasField("receipt_ttl_ms") or not job.idempotency_key:
        policy.receipt_ttl_ms = _RECEIPT_TTL_MS
    if not job.idempotency_key:
        job.idempotency_key = f"outbox:{uuid.uuid4().hex}"
        job.idempotency_mode = types_pb2.IDEMPOTENCY_MODE_RETAIN
    elif job.idempotency_mode == types_pb2.IDEMPOTENCY_MODE_RELEASE_ON_FINISH:
        raise ValueError(
            'idempotency_mode: an outbox needs "retain", because a relay can send a job again'
        )
    elif policy.receipt_ttl_ms < _MIN_RECEIPT_TTL_MS:
        raise ValueError(
            'receipt_ttl: an outbox needs at least "1h", because a relay can send a job again'
        )
    # Start a background thread that logs an error if rows wait too long for a relay.
    for relay in getattr(spec.ref.app, "relays", ()):
        relay._expect_relay()  # noqa: SLF001
    # Rows with the same lane are sent in order. The jobs of a group share a lane, and a job without
    # a group gets a random lane of its own.
    lane_key = f"{job.queue}/{job.group_id}".encode() if job.group_id else uuid.uuid4().bytes
    lane = hashlib.sha256(lane_key).hexdigest()
    encoded_write_time = _STAMP.pack(_STAMP_TAG, current_ms(spec.ref.app))
    return {
        "queue": job.queue,
        "name": job.name,
        "lane": lane,
        "job": encoded_write_time + job.SerializeToString(),
    }


def current_ms(app: App) -> int:
    client = _test_client(app)
    return (client.clock if client else SystemClock()).now_ms()


def _test_client(app: App) -> Client | None:
    """Return the test environment's client, or None outside a test.

    This never creates a client, because a producer that only writes rows may have no connection
    settings.
    """
    client: Client | None = getattr(app, "_client", None)
    return client if client is not None and client.outlives_app else None


def decode(row: Row) -> types_pb2.JobSpec | None:
    """Return a row's job, or None if it is damaged."""
    try:
        job = types_pb2.JobSpec.FromString(
            row.job[_STAMP.size :] if _written_at_ms(row) else row.job
        )
    except DecodeError, TypeError:
        return None
    return job if job.idempotency_key else None


def _written_at_ms(row: Row) -> int:
    is_stamped = len(row.job) >= _STAMP.size and row.job[: len(_STAMP_TAG)] == _STAMP_TAG
    return int(_STAMP.unpack_from(row.job)[1]) if is_stamped else 0


class Relay:
    """Moves the rows of an outbox table to the broker. Any number of relays can run at once.

    Attributes:
        failures: The number of failed polls and rejected rows so far.
        is_failing: Whether the last poll could not reach the database or the broker.
        has_crashed: Whether the polling thread ended while it should be running.
        backlog: The rows that a running relay last counted, which it does every 10 seconds.
    """

    def __init__(self, app: App, table: Table, poll_interval: Duration = POLL_INTERVAL) -> None:
        self.failures = 0
        self.is_failing = False
        self.has_crashed = False
        self.backlog = Backlog()
        self._app = app
        self._table = table
        self._poll_s = durations.parse_s(poll_interval)
        self._ref = ForeignJob(app, "outbox", "row", {}, object, object)
        self._causes: dict[tuple[str, str], float] = {}
        self._oldest_id: int | None = None
        self._watcher: threading.Thread | None = None

    def flush(self) -> int:
        """Add the jobs of all rows that this thread's connection can see, for example in a test.

        Returns:
            The number of rows whose jobs were added. A row that the broker rejects stays in the
            table.
        """
        forbid_on_loop("flush")
        added, now_ms = 0, self._app.client.clock.now_ms()
        while True:
            due = self._table.fetch_due(_BATCH_ROWS, now_ms)
            added += self._relay(due)
            if (count := self._relay_new()) is None and not due:
                return added
            added += count or 0

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Poll in a background thread until the block ends.

        A worker does this for each of its app's relays.
        """
        stop = threading.Event()

        def poll() -> None:
            try:
                self._poll(stop)
            finally:
                self.has_crashed = not stop.is_set()

        self.has_crashed = False
        thread = self._watcher = threading.Thread(target=poll, name="anvilmq-outbox", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            # A relay can be abandoned at any point, so an outage does not need to delay the
            # shutdown.
            thread.join(_STOP_WAIT_S)

    def _poll(self, stop: threading.Event) -> None:
        clock, measure_at = self._app.client.clock, 0.0
        while not stop.is_set():
            try:
                with self._untraced():
                    if clock.monotonic() >= measure_at:
                        self._measure()
                        measure_at = clock.monotonic() + MEASURE_EVERY_S
                    # Rows that keep being rejected get only one batch per poll interval.
                    is_busy = self.backlog.postponed_rows and self._relay(
                        self._table.fetch_due(_BATCH_ROWS, clock.now_ms())
                    )
                    pause_s = 0 if self._relay_new() is not None or is_busy else self._poll_s
                if self.is_failing:
                    _log.info("outbox_recovered: the relay is adding jobs again")
                self.is_failing = False
            except Exception:  # noqa: BLE001 - each database driver has its own exceptions
                if not self.is_failing and not stop.is_set():
                    _log.exception(
                        "outbox_failed: the relay will keep trying, and the rows stay in the table"
                    )
                self.failures += 1
                self.is_failing, pause_s = True, _PAUSE_AFTER_FAILURE_S
                with contextlib.suppress(Exception):
                    self._table.disconnect()
            stop.wait(pause_s)
        self._table.disconnect()

    @contextlib.contextmanager
    def _untraced(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for middleware in self._app.middleware:
                stack.enter_context(middleware.outbox_poll())
            yield

    def _measure(self) -> None:
        rows, postponed_rows, oldest = self._table.measure()
        oldest_at_ms = self.backlog.oldest_at_ms if oldest else 0
        if oldest and oldest.id != self._oldest_id:
            oldest_at_ms = _written_at_ms(oldest) or self._app.client.clock.now_ms()
        self.backlog, self._oldest_id = (
            Backlog(rows, postponed_rows, oldest_at_ms),
            oldest.id if oldest else None,
        )

    def _relay_new(self) -> int | None:
        """Relay the oldest new rows. Return how many were added, or None if there were no rows."""
        if not (rows := self._table.fetch_new(_BATCH_ROWS)):
            return None
        added = self._relay(rows)
        if not added and len(rows) == _BATCH_ROWS:
            # Many more bad rows may follow, so also look past them.
            added += self._relay(
                self._table.fetch_new(_BATCH_ROWS, except_queues={row.queue for row in rows})
            )
            added += self._relay(
                self._table.fetch_new(_BATCH_ROWS, newest=True)[::-1], out_of_turn=True
            )
        return added

    def _relay(self, rows: Sequence[Row], *, out_of_turn: bool = False) -> int:
        """Add or postpone each row, and return how many were added."""
        if not rows:
            return 0
        jobs = {row.id: job for row in rows if (job := decode(row)) is not None}
        grouped = [row for row in rows if row.id in jobs and jobs[row.id].group_id]
        earlier = self._table.find_earlier(grouped) if grouped else {}
        ready, held = [], defaultdict(list)
        for row in sorted(rows):
            first_id, retry_at_ms = earlier.get(row.lane, (row.id, 0))
            if row.id <= first_id:
                ready.append(row)
            elif retry_at_ms or not out_of_turn:
                # Sharing the earlier rows' time makes the lane due at once, and in order.
                held[max(retry_at_ms, 1)].append(row.id)
        added, rejected = self._send_in_order(ready, jobs)
        if added:
            self._table.delete(sorted(added))
        retry_at_ms = self._app.client.clock.now_ms() + RETRY_AFTER_MS
        self._reject(rejected, retry_at_ms)
        handled = {*added, *(row.id for row in rejected)}
        held[retry_at_ms] += [row.id for row in ready if row.id not in handled]
        for at_ms, ids in held.items():
            self._postpone(ids, "", at_ms)
        return len(added)

    def _send_in_order(
        self, rows: list[Row], jobs: dict[int, types_pb2.JobSpec]
    ) -> tuple[list[int], dict[Row, errors.CallError]]:
        """Return the added IDs and the rejected rows.

        Once a row is rejected, the later rows of its lane are not sent.
        """
        specs = {row.id: self._spec(jobs[row.id]) for row in rows if row.id in jobs}
        if len(specs) == len(rows) > len({row.lane for row in rows}):
            try:
                self._send(list(specs.values()), atomic=True)
                return list(specs), {}
            except errors.Unavailable, errors.Unauthenticated:
                raise
            except errors.CallError, ValueError:
                pass
        added: list[int] = []
        rejected: dict[Row, errors.CallError] = {}
        while rows:
            heads = sorted({row.lane: row for row in reversed(rows)}.values())
            rejected |= {row: errors.DataLoss(_DAMAGED) for row in heads if row.id not in specs}
            rejected |= self._send_each([row for row in heads if row.id in specs], specs)
            added += [row.id for row in heads if row not in rejected]
            sent, blocked = {row.id for row in heads}, {row.lane for row in rejected}
            rows = [row for row in rows if row.id not in sent and row.lane not in blocked]
        return added, rejected

    def _send_each(
        self, rows: list[Row], specs: dict[int, Spec[object]]
    ) -> dict[Row, errors.CallError]:
        """Send independent rows, and return the errors of the rejected ones."""
        try:
            self._send([specs[row.id] for row in rows], atomic=False)
        except errors.BulkRejected as rejected:
            return {rows[index]: error for index, error in rejected.result.errors.items()}
        except errors.BulkStopped as stopped:
            if not isinstance(stopped.error, _ROW_ERRORS):
                raise
            if len(rows) == 1:
                return {rows[0]: stopped.error}
            half = len(rows) // 2
            return self._send_each(rows[:half], specs) | self._send_each(rows[half:], specs)
        return {}

    def _spec(self, job: types_pb2.JobSpec) -> Spec[object]:
        size, data, job.data = job.ByteSize(), job.data, b""
        return Spec(self._ref, EncodedJob(job.SerializeToString(), data), size)

    def _send(self, specs: Sequence[Spec[object]], *, atomic: bool) -> None:
        drive_sync(
            bulk.steps(
                self._app.client, specs, atomic=atomic, timeout_s=BATCH_TIMEOUT_S, on_progress=None
            )
        )

    def _reject(self, rejected: dict[Row, errors.CallError], retry_at_ms: int) -> None:
        """Postpone the rows with one statement per cause, and log each new cause."""
        causes = defaultdict(list)
        for row, error in rejected.items():
            queue = "" if isinstance(error, errors.DataLoss) else row.queue
            causes[queue, error.reason or type(error).__name__].append(row)
        now = self._app.client.clock.monotonic()
        self._causes = {
            cause: at for cause, at in self._causes.items() if now - at < _FORGET_CAUSE_AFTER_S
        }
        for cause, rows in causes.items():
            first, text = rows[0], str(rejected[rows[0]])
            if cause not in self._causes:
                _log.error(
                    "outbox_row_rejected: row %d for queue %r, and any rows like it, will be retried. Fix the cause or"
                    " delete the rows: %s",
                    first.id,
                    first.queue,
                    text,
                )
            self._causes[cause] = now
            self.failures += len(rows)
            is_shared = all(str(rejected[row]) == text for row in rows)
            self._postpone(
                [row.id for row in rows],
                text if is_shared else f"as for row {first.id}: {text}",
                retry_at_ms,
            )

    def _postpone(self, ids: Sequence[int], error: str, retry_at_ms: int) -> None:
        if ids:
            self._table.postpone(ids, error, retry_at_ms)
            self.backlog = self.backlog._replace(
                postponed_rows=max(self.backlog.postponed_rows, len(ids))
            )

    def _expect_relay(self) -> None:
        """Start a thread in the producer that logs an error if no relay takes its rows.

        Workers run the relays, so none is running while their pool is scaled to zero.
        """
        if (self._watcher is None or not self._watcher.is_alive()) and not _test_client(self._app):
            self._watcher = threading.Thread(
                target=self._watch, name="anvilmq-outbox-check", daemon=True
            )
            self._watcher.start()

    def _watch(self) -> None:
        # The application's own queries report a database that is unavailable.
        with contextlib.suppress(Exception):
            while not threading.Event().wait(UNRELAYED_AFTER_S):
                try:
                    with self._untraced():
                        rows = self._table.fetch_new(1)
                finally:
                    self._table.disconnect()
                if not rows:
                    return
                if current_ms(self._app) - _written_at_ms(rows[0]) >= UNRELAYED_AFTER_S * 1_000:
                    _log.error(
                        "outbox_not_relayed: row %d for queue %r has waited for over %g s. Check that the broker is up, and"
                        " that a worker or `anvilmq outbox relay` is running.",
                        rows[0].id,
                        rows[0].queue,
                        UNRELAYED_AFTER_S,
                    )
                    return
