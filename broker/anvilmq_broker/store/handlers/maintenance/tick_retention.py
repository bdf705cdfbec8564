"""Prunes the records and daily counts of ticks in bounded passes (rule 6.15).

A row is *recent* for eight days, and is then *old*. Only old rows count toward the limits. They
leave the index of expiry times, so that a kept record never makes pruning due.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import schedule
from anvilmq_broker.domain.schedules.tick_records import DAY_MS
from anvilmq_broker.store import sql
from anvilmq_broker.store.rows import tick_rows
from anvilmq_broker.store.transaction import Transaction

_MAX_HISTORIES: Final = 20
"""The number of histories that one pass shrinks or removes."""


def prune(tx: Transaction, limit: int) -> tuple[int, bool]:
    """Do up to `limit` rows of each kind of work. Return their number, and if more may be due."""
    aged = [_age_records(tx, limit), _age_days(tx, limit), _expire_days(tx, limit)]
    removed = _remove_abandoned(tx, limit) + _shrink_longest(tx, limit)
    return sum(aged) + removed, limit in aged or removed > 0


def _age_records(tx: Transaction, limit: int) -> int:
    """Make records old, and delete those beyond each scheduler's count."""
    before_ms = tx.now_ms - retention.TICKS_MS
    rows: list[tuple[int, int, int, int | None]] = []
    aged = Counter[int]()
    for scheduler_id, tick_ms, is_in_use in sql.aging_ticks(tx.db, before_ms, limit):
        if is_in_use:
            rows.append((scheduler_id, tick_ms, 0, tx.now_ms))
        elif tick_ms >= before_ms:
            # The clock was ahead when it fired, so only this record stops it from firing again.
            rows.append((scheduler_id, tick_ms, 0, tick_ms))
        else:
            rows.append((scheduler_id, tick_ms, 1, None))
            aged[scheduler_id] += 1
    if rows:
        sql.age_ticks(tx.db, rows)
    if aged:
        tick_rows.resize(tx.db, records=aged)
        sizes = sql.get_history_sizes(tx.db, sorted(aged))
        _delete_oldest_records(
            tx, {number: records - retention.OLD_TICKS_KEPT for number, records, *_ in sizes}
        )
    return len(rows)


def _age_days(tx: Transaction, limit: int) -> int:
    rows = sql.tick_days_before(tx.db, 0, (tx.now_ms - retention.TICKS_MS) // DAY_MS, limit)
    if rows:
        sql.age_tick_days(tx.db, rows)
        tick_rows.resize(tx.db, days=Counter(number for number, _ in rows))
    return len(rows)


def _expire_days(tx: Transaction, limit: int) -> int:
    rows = sql.tick_days_before(tx.db, 1, tx.now_ms // DAY_MS - retention.TICK_DAYS_KEPT, limit)
    _delete_days(tx, [(number, day, 1) for number, day in rows])
    return len(rows)


def _remove_abandoned(tx: Transaction, limit: int) -> int:
    """Remove part of the histories of deleted schedulers."""
    removed = 0
    for (number,) in sql.abandoned_histories(tx.db, _MAX_HISTORIES):
        rows = sql.ticks_before(tx.db, number, schedule.LAST_MS + 1, limit)
        records = [tick_rows.to_record(row) for row in rows]
        _delete_records(tx, [(number, record.tick_ms, record.is_old) for record in records])
        days = sql.oldest_tick_days(tx.db, number, limit)
        _delete_days(tx, [(number, day, is_old) for day, is_old in days])
        if len(records) < limit and len(days) < limit:
            sql.delete_history(tx.db, number)
        removed += 1 + len(records) + len(days)
        if removed >= limit:
            break
    return removed


def _shrink_longest(tx: Transaction, limit: int) -> int:
    """Shorten the longest histories while the total is over the limit. Records go before days."""
    totals = sql.get_history_sizes(tx.db, [tick_rows.TOTALS])
    excess = sum(old_rows for _, _, old_rows, _ in totals) - tx.limits.max_tick_history
    if excess <= 0:
        return 0
    histories = sql.longest_histories(tx.db, _MAX_HISTORIES)
    sizes = {number: old_rows for number, _, old_rows, _ in histories}
    # A history that was not read may be as long as the shortest one that was.
    floor = min(sizes.values()) - 1 if len(sizes) == _MAX_HISTORIES else 0
    cuts = Counter[int]()
    for _ in range(min(excess, limit, sum(size - floor for size in sizes.values()))):
        longest = max(sizes, key=sizes.__getitem__)
        sizes[longest] -= 1
        cuts[longest] += 1
    record_cuts = {number: min(cuts[number], records) for number, records, *_ in histories}
    _delete_oldest_records(tx, record_cuts)
    for number, record_count in record_cuts.items():
        if day_count := cuts[number] - record_count:
            days = sql.oldest_tick_days(tx.db, number, day_count)
            _delete_days(tx, [(number, day, is_old) for day, is_old in days])
    return cuts.total()


def _delete_oldest_records(tx: Transaction, counts: Mapping[int, int]) -> None:
    """Delete a number of old records for each scheduler. Equal numbers share a statement."""
    for count in sorted({count for count in counts.values() if count > 0}):
        numbers = sorted(number for number in counts if counts[number] == count)
        rows = sql.oldest_kept_ticks(tx.db, numbers, count)
        _delete_records(tx, [(number, tick_ms, 1) for number, tick_ms in rows])


def _delete_records(tx: Transaction, records: list[tuple[int, int, int]]) -> None:
    """Delete records, each given by its scheduler, its time and whether it is old."""
    if records:
        keys = [(number, tick_ms) for number, tick_ms, _ in records]
        sql.delete_ticks(tx.db, keys)
        sql.delete_tick_runs(tx.db, keys)
        tick_rows.resize(tx.db, records=_size_changes(records))


def _delete_days(tx: Transaction, days: list[tuple[int, int, int]]) -> None:
    """Delete daily counts, each given by its scheduler, its day and whether it is old."""
    if days:
        sql.delete_tick_days(tx.db, [(number, day) for number, day, _ in days])
        tick_rows.resize(tx.db, days=_size_changes(days))


def _size_changes(deleted: list[tuple[int, int, int]]) -> dict[int, int]:
    counts = Counter(number for number, _, is_old in deleted if is_old)
    return {number: -count for number, count in counts.items()}
