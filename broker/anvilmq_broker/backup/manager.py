"""Decides when backups and compactions run, and records their results. One task runs at a time."""

from collections.abc import Callable
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from anvilmq_broker import metrics
from anvilmq_broker.backup import history
from anvilmq_broker.backup.inspections import Inspections, Respond
from anvilmq_broker.backup.location_check import LocationCheck
from anvilmq_broker.backup.task import Backup, Compaction, Inspection, Result, Task
from anvilmq_broker.backup.timing import RETRY_MS, Timing
from anvilmq_broker.clock import Clock
from anvilmq_broker.domain.commands import QueryResult
from anvilmq_broker.domain.errors import Busy, Rejection, StorageFull
from anvilmq_broker.domain.messages import storage
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.libsql.database import FileDatabase

POLL_MS: Final = 50
IDLE_MS: Final = 1_000
"""How long the database must be unchanged before an automatic compaction starts."""
MIN_RECLAIMABLE_BYTES: Final = 64 << 20
MAX_WAL_BYTES: Final = 1 << 30
"""A backup is cancelled if the WAL grows beyond this size while the database is being copied."""


class Policy(msgspec.Struct, frozen=True):
    """The backup settings.

    Attributes:
        location: If it is empty, backups go to `backups` in the data directory.
        waits_for_hold: Whether scheduled backups wait for the end of a restore's hold. A broker
            that restores automatically may share its location with one that is still running, whose
            newest backup must stay its own.
    """

    location: str = ""
    schedule: str = ""
    keep: int = 7
    waits_for_hold: bool = False


class BackupManager:
    """Implements `engine.storage.FileTasks` for an open database. Call it only between
    transactions.

    `is_held` tells whether a restore's hold is on.
    """

    def __init__(
        self, database: FileDatabase, policy: Policy, clock: Clock, is_held: Callable[[], bool]
    ) -> None:
        self._is_held = is_held
        self._waits_for_hold = policy.waits_for_hold
        self._inspections = Inspections(database)
        self._inspection_poll_ms = 0.0
        self._database = database
        self._clock = clock
        self._log = structlog.get_logger("anvilmq.backup")
        self._location = policy.location or str(database.data_dir.absolute() / volume.BACKUPS)
        self._keep = policy.keep
        self._history = history.load(database.data_dir)
        self._timing = Timing(policy.schedule, clock, self._history.at_ms)
        self._broker_started_ms = clock.wall_ms()
        self._started_ms = 0.0
        self._last_error = ""
        self._failures = metrics.Counter(
            "anvilmq_backup_failures_total", "Backups that reported an error."
        )
        self._failures.add((), 0)
        self._task: Task | None = None
        self._respond: Respond | None = None
        self._poll_ms = 0.0
        self._reclaim_ms: float | None = clock.monotonic_ms() + IDLE_MS
        self._reclaim_backoff_ms = 0.0
        self._is_scheduled = self._timing.next_ms() is not None
        is_bucket = "://" in self._location
        self._location_check = LocationCheck(clock, is_needed=self._is_scheduled or is_bucket)
        self._is_first_backup = False
        self._after_first_backup: tuple[storage.CreateBackup, Respond] | None = None

    @property
    def blocks_writes(self) -> bool:
        return self._respond is not None and self._is_compacting()

    def request(self, query: storage.FileQuery, respond: Respond) -> None:
        if isinstance(query, storage.BackupInspection):
            file_name = query.path if isinstance(query, storage.VerifyBackup) else None
            inspection = Inspection(
                self._location, self._history.store_id, file_name, self._broker_started_ms
            )
            self._inspections.request(inspection, respond)
            return
        can_wait = self._is_first_backup and self._after_first_backup is None
        if can_wait and isinstance(query, storage.CreateBackup):
            # A script that starts a broker and backs it up cannot foresee the first backup.
            self._after_first_backup = (query, respond)
            return
        if self._respond is None and self._is_compacting():
            self._close_task()
        if self._task is not None:
            message = (
                "another backup or compaction is running; follow it with `anvilmq admin storage`"
            )
            respond(Rejection("OVERLOADED", message, retry_after_ms=5_000))
            return
        self._respond = respond
        self._start(
            self._backup(query.label, 0)
            if isinstance(query, storage.CreateBackup)
            else Compaction()
        )

    def step(self, wrote: bool) -> None:
        monotonic_ms = self._clock.monotonic_ms()
        if self._inspections.is_busy and monotonic_ms >= self._inspection_poll_ms:
            self._inspection_poll_ms = monotonic_ms + POLL_MS
            self._inspections.poll()
        if self._task is None and (last_ms := self._timing.last_ms()) != self._history.at_ms:
            self._log.warning(
                "backup_time_corrected", recorded_ms=self._history.at_ms, corrected_ms=last_ms
            )
            self._record(replace(self._history, at_ms=last_ms))
        if wrote:
            self._reclaim_ms = max(monotonic_ms + IDLE_MS, self._reclaim_backoff_ms)
            if self._is_compacting():
                # The compacted copy lacks the write that just committed, so cancel the compaction.
                assert not self.blocks_writes
                self._close_task()
        if self._task is not None:
            if monotonic_ms >= self._poll_ms:
                self._poll_ms = monotonic_ms + POLL_MS
                self._poll(self._task)
        elif (next_ms := self._next_backup_ms()) is not None and next_ms <= self._clock.wall_ms():
            self._start(self._backup("scheduled", self._keep))
        elif (check_ms := self._next_check_ms()) is not None and check_ms <= monotonic_ms:
            self._location_check.begin()
            listing = Inspection(self._location, self._history.store_id, None)
            self._inspections.request(listing, self._finish_location_check)
        elif self._reclaim_ms is not None and self._reclaim_ms <= monotonic_ms:
            self._reclaim_ms = None
            used, unused = self._database.page_usage()
            if unused >= max(used, MIN_RECLAIMABLE_BYTES):
                self._reclaim_ms = self._reclaim_backoff_ms = monotonic_ms + RETRY_MS
                self._start(Compaction())

    def wait_ms(self, longest_ms: float) -> float:
        if self._task is not None or self._inspections.is_busy:
            return min(longest_ms, POLL_MS)
        if self._reclaim_ms is not None:
            longest_ms = min(longest_ms, self._reclaim_ms - self._clock.monotonic_ms())
        if (next_ms := self._next_backup_ms()) is not None:
            longest_ms = min(longest_ms, next_ms - self._clock.wall_ms())
        if (check_ms := self._next_check_ms()) is not None:
            longest_ms = min(longest_ms, check_ms - self._clock.monotonic_ms())
        return max(0, longest_ms)

    def describe(self, info: storage.StorageInfo) -> storage.StorageInfo:
        sizes, (_, unused) = self._database.sizes(), self._database.page_usage()
        data_dir = self._database.data_dir
        replaced = volume.replaced_databases(data_dir)
        if self._task is not None:
            progress = self._task.progress()
            info = replace(
                info,
                operation="compaction" if self._is_compacting() else "backup",
                operation_step=progress.step,
                operation_done_bytes=progress.done_bytes,
                operation_total_bytes=progress.total_bytes,
            )
        return replace(
            info,
            database_bytes=sizes.parts["db"],
            wal_bytes=sizes.parts["wal"],
            reclaimable_bytes=unused,
            disk_free_bytes=sizes.free,
            last_backup_at_ms=self._timing.last_ms(),
            last_backup_path=self._history.path,
            last_backup_error=self._last_error or self._location_check.error,
            next_backup_at_ms=self._next_backup_ms() or 0,
            replaced_databases=replaced,
            replaced_database_bytes={
                path: volume.directory_bytes(data_dir / path) for path in replaced
            },
        )

    def snapshot(self) -> metrics.Snapshot:
        last_success = metrics.Gauge(
            "anvilmq_backup_last_success_timestamp_seconds",
            "Unix time at which the last successful backup started, or 0 if there is none.",
        )
        last_success.set(self._timing.last_ms() / 1000)
        scheduled = metrics.Gauge(
            "anvilmq_backup_scheduled", "1 if backups run on a schedule, and 0 otherwise."
        )
        scheduled.set(int(self._timing.next_ms() is not None))
        return [last_success.family(), scheduled.family(), self._failures.family()]

    def close(self) -> None:
        """Cancel the running tasks."""
        self._inspections.close()
        self._close_task()

    def _next_backup_ms(self) -> int | None:
        return None if self._is_delayed_by_hold() else self._timing.next_ms()

    def _next_check_ms(self) -> float | None:
        return self._location_check.due_ms(is_delayed_by_hold=self._is_delayed_by_hold())

    def _is_delayed_by_hold(self) -> bool:
        return self._waits_for_hold and self._is_held()

    def _finish_location_check(self, listing: QueryResult) -> None:
        """Correct the record of the last backup, and back up now if the location has none."""
        check = self._location_check
        if not check.is_running:
            return  # A backup has succeeded since the listing began.
        if not self._is_scheduled:
            # No backup is due, so none has failed. Only say that a requested one would.
            if isinstance(listing, Rejection):
                self._log.warning("backup_location_unusable", text=listing.message)
            check.finish()
            return
        if isinstance(listing, Rejection):
            self._log.error("backup_failed", text=listing.message)
            check.retry(listing.message)
            return
        assert isinstance(listing, storage.BackupList)
        self._adopt_last_backup(listing)
        if listing.backups:
            check.finish()
        elif self._task is not None or self._is_delayed_by_hold():
            check.postpone()
        else:
            self._is_first_backup = True
            self._start(self._backup("scheduled", self._keep))

    def _adopt_last_backup(self, listing: storage.BackupList) -> None:
        """If the location lacks the recorded backup, report this database's newest one there."""
        recorded_path = self._history.path
        if not recorded_path or any(backup.path == recorded_path for backup in listing.backups):
            return
        newest = listing.own_backup or storage.StoredBackup("", 0)
        self._timing.set_last(newest.created_at_ms)
        self._record(replace(self._history, at_ms=self._timing.last_ms(), path=newest.path))

    def _close_task(self) -> None:
        if self._task is not None:
            self._task.close()
            self._task = None
            self._database.is_being_copied = False

    def _is_compacting(self) -> bool:
        return self._task is not None and isinstance(self._task.request, Compaction)

    def _backup(self, label: str, keep: int) -> Backup:
        self._started_ms = self._clock.monotonic_ms()
        now_ms = self._clock.wall_ms()
        return Backup(self._location, now_ms, label, self._history, keep, self._broker_started_ms)

    def _start(self, request: Backup | Compaction) -> None:
        try:
            self._task = Task(request, self._database.data_dir, self._database.lock_descriptor)
        except OSError as error:
            self._finish(request, Result(error=f"cannot start the copying process: {error}"))
        else:
            self._database.is_being_copied = True
            self._poll_ms = self._clock.monotonic_ms() + POLL_MS

    def _poll(self, task: Task) -> None:
        result = task.poll()
        if (
            result is None
            and task.is_copying
            and self._database.sizes().parts["wal"] > MAX_WAL_BYTES
        ):
            result = Result(
                error="the write-ahead log grew too large during the copy; try again under less load"
            )
        if result is not None:
            assert not isinstance(task.request, Inspection)
            self._finish(task.request, result)

    def _finish(self, request: Backup | Compaction, result: Result) -> None:
        if result.inconsistencies:
            text = "restart once with --startup-check always to recompute the counters, and report this as a bug"
            self._log.warning("derived_values_wrong", checks=result.inconsistencies, text=text)
        response = (
            self._finish_backup(request, result)
            if isinstance(request, Backup)
            else self._install_copy(result)
        )
        self._close_task()
        respond, self._respond = self._respond, None
        if respond is not None:
            respond(response)
        self._is_first_backup = False
        waiting, self._after_first_backup = self._after_first_backup, None
        if waiting is not None:
            self.request(*waiting)

    def _finish_backup(self, request: Backup, result: Result) -> storage.CreatedBackup | Rejection:
        manifest = result.manifest
        if request.keep and not self._is_first_backup:
            self._timing.plan_next(retry=manifest is None)
        self._last_error = result.error
        if result.error:
            self._failures.add()
            self._log.error("backup_failed", text=result.error)
        if manifest is None:
            if self._is_first_backup:
                self._location_check.retry()
            return result.rejection()
        self._location_check.finish()
        if manifest.store_id != self._history.store_id:
            text = "another copy of this database has made backups here, so earlier backups will no longer be deleted"
            self._log.warning("backup_location_shared", location=self._location, text=text)
        elif result.competing_backup:
            text = (
                f"another broker has made {result.competing_backup} here, so a restore of the "
                "newest backup may get its data; give each broker its own backup location"
            )
            self._log.warning("backup_location_shared", location=self._location, text=text)
        self._timing.succeeded(manifest.created_at_ms, self._started_ms)
        self._record(history.after(manifest))
        path = self._history.path
        self._log.info(
            "backup_created", location=self._location, path=path, size_bytes=manifest.size_bytes
        )
        return storage.CreatedBackup(path, manifest.size_bytes, manifest.sha256, self._location)

    def _record(self, last: history.History) -> None:
        self._history = last
        try:
            history.save(self._database.data_dir, last)
        except OSError as error:
            self._log.warning("backup_not_recorded", text=str(error))

    def _install_copy(self, result: Result) -> storage.CompactedStorage | Rejection:
        if not result.error:
            try:
                freed_bytes = self._database.install_compact_copy()
            except (Busy, StorageFull) as error:
                result = Result(
                    error=f"cannot compact the database: {error}",
                    no_space=isinstance(error, StorageFull),
                )
            else:
                self._reclaim_backoff_ms = 0
                self._log.info("storage_compacted", freed_bytes=freed_bytes)
                return storage.CompactedStorage(freed_bytes)
        self._log.warning("compaction_failed", text=result.error)
        return result.rejection()
