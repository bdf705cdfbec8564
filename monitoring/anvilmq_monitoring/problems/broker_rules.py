"""The problems of a broker as a whole."""

from collections.abc import Iterator
from typing import Final

from anvilmq_common import time_text
from anvilmq_monitoring.problems.model import Kind, Problem, SubjectType, counted, sentence
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse, GetStorageInfoResponse

_PAST_LOSS_MS: Final = 7 * 86_400_000


def unreachable(error: str) -> Problem:
    """Return the problem of a broker whose state cannot be read."""
    return _problem(
        Kind.UNREACHABLE,
        summary="cannot be reached, or refuses the monitor's token",
        cause=sentence(error),
        remedy="Run `anvilmq doctor` on the monitor's machine to see the cause.",
    )


def of_availability(info: GetServerInfoResponse) -> Iterator[Problem]:
    """Yield the reasons why a broker starts no jobs at all."""
    if info.restore_held_at_ms:
        yield _problem(
            Kind.RESTORE_HELD,
            summary="is on hold after a restore",
            cause="No jobs start until it is resumed.",
            remedy=(
                "Run `anvilmq admin resume` once you have repeated the signals and cancellations "
                "that the restore lost. Jobs that finished after the backup then run again."
            ),
            since_ms=info.restore_held_at_ms,
        )
    if info.maintenance:
        yield _problem(
            Kind.MAINTENANCE,
            summary="is in maintenance mode",
            cause=f"It is not accepting or starting jobs. {sentence(info.maintenance_reason)}",
            remedy=(
                "Run `anvilmq admin maintenance off` when the maintenance is finished. Each "
                "schedule's catch-up policy then decides which of its missed ticks run."
            ),
        )


def of_storage(storage: GetStorageInfoResponse, now_ms: int) -> Iterator[Problem]:
    """Yield the problems of a broker's disk and backups, and its recent losses."""
    if storage.disk_full:
        yield _full_disk(storage)
    if storage.last_backup_error:
        yield _problem(
            Kind.BACKUP_FAILED,
            summary="cannot make backups",
            cause=sentence(storage.last_backup_error),
            remedy="Fix the cause, and then run `anvilmq admin backup`. That affects no job.",
        )
    if storage.waiting_dead_letters:
        jobs = counted(storage.waiting_dead_letters, "failed job")
        yield _problem(
            Kind.DEAD_LETTERS_DELAYED,
            summary=f"has yet to add the dead letters of {jobs}",
            cause="It adds them while it has disk space.",
            remedy="Free some space if this lasts. The jobs are kept, so no letter is skipped.",
        )
    if storage.deleted_failure_count:
        age = time_text.short(now_ms - storage.first_deleted_failure_at_ms)
        jobs = counted(storage.deleted_failure_count, "old failed job")
        queues = ", ".join(storage.deleted_failure_queues)
        yield _problem(
            Kind.FAILURES_DELETED,
            summary=f"has deleted {jobs} for space",
            cause=f"They were deleted in the last {age}, from {queues}.",
            remedy=(
                "Their work was not done, and they cannot be retried. Review the remaining ones "
                "with `anvilmq job list --state failed`, and retry or delete them."
            ),
            since_ms=storage.first_deleted_failure_at_ms,
        )
    if storage.lost_transactions and now_ms - storage.lost_writes_at_ms < _PAST_LOSS_MS:
        yield _lost_writes(storage, now_ms)


def _full_disk(storage: GetStorageInfoResponse) -> Problem:
    cause = "Adds fail because the disk is full."
    if storage.database_bytes:
        used_mib = storage.database_bytes >> 20
        free_mib = storage.disk_free_bytes >> 20
        cause += f" {used_mib:,} MiB are used, and {free_mib:,} MiB are free."
    remedy = (
        "Expand the volume, or delete jobs with `anvilmq queue clean` or `anvilmq job rm`. "
        "That leaves their idempotency keys until they expire, and the history of each schedule. "
        "A deleted job cannot run again."
    )
    if storage.waiting_dead_letters:
        remedy += (
            " A deleted job's dead letter takes its space, so also empty the dead-letter queue."
        )
    return _problem(Kind.DISK_FULL, summary="is out of disk space", cause=cause, remedy=remedy)


def _lost_writes(storage: GetStorageInfoResponse, now_ms: int) -> Problem:
    if storage.database_bytes:
        culprit = "A damaged write-ahead log"
        prevention = "check the disk"
    else:
        culprit = "PostgreSQL"
        prevention = "use synchronous replication"
    transactions = counted(storage.lost_transactions, "acknowledged transaction")
    age = time_text.short(now_ms - storage.lost_writes_at_ms)
    return _problem(
        Kind.WRITES_LOST,
        summary="has lost writes",
        cause=f"{culprit} lost at least {transactions} {age} ago.",
        remedy=(
            f"Add the missing jobs again, and {prevention}. A job whose result was lost runs again."
        ),
        since_ms=storage.lost_writes_at_ms,
    )


def _problem(kind: Kind, *, summary: str, cause: str, remedy: str, since_ms: int = 0) -> Problem:
    return Problem(kind, SubjectType.BROKER, "", summary, cause.strip(), remedy, since_ms)
