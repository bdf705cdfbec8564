"""Moves all data from one open database to another, so that at most one of them can serve at any
time.
"""

import hashlib
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

import msgspec

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store import invariants
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.db.tables import Table, TableAccess
from anvilmq_broker.store.rows import transfer_marker
from anvilmq_broker.store.rows.transfer_marker import Marker

_BOOKKEEPING_TABLES: Final = ("engine", "meta")
"""Tables that have rows even if the broker has never stored anything."""
_BYTES_PER_REPORT: Final = 256 << 10


class Progress(NamedTuple):
    """The current phase and its row counts. `total` is 0 if the phase cannot be measured."""

    phase: str
    done: int = 0
    total: int = 0


OnProgress = Callable[[Progress], None]


def move(
    source: TableAccess, target: TableAccess, tables: Sequence[Table], on_progress: OnProgress
) -> bool:
    """Run or finish a migration. Return False if it had already finished."""
    origin, destination = transfer_marker.load(source.db), transfer_marker.load(target.db)
    if origin.state == "retired" and origin.copy == destination.copy:
        if destination.state == "active":
            return False
    else:
        transfer_marker.require_active(source.db)
        if destination.state == "active" or destination.dataset != origin.dataset:
            require_empty(target.db, tables)
        if not origin.dataset:
            origin = Marker(dataset=secrets.token_hex(16))
            transfer_marker.save(source.db, origin)
        destination = Marker("incomplete", origin.dataset, secrets.token_hex(16))
        transfer_marker.save(target.db, destination)
        _copy_and_verify(source, target, tables, on_progress)
        on_progress(Progress("retire"))
        transfer_marker.save(source.db, msgspec.structs.replace(destination, state="retired"))
    on_progress(Progress("activate"))
    transfer_marker.save(target.db, msgspec.structs.replace(destination, state="active"))
    return True


def require_empty(db: Database, tables: Sequence[Table]) -> None:
    """Raise StartupError if the target holds data."""
    if used := [
        table.name
        for table in tables
        if table.name not in _BOOKKEEPING_TABLES and _count(db, table)
    ]:
        raise StartupError(
            "target_not_empty",
            f"the target already contains other data (table {used[0]} has rows): check the direction in --to, or "
            "choose an empty schema or data directory",
        )


def _copy_and_verify(
    source: TableAccess, target: TableAccess, tables: Sequence[Table], on_progress: OnProgress
) -> None:
    counts = {table.name: _count(source.db, table) for table in tables}
    target.clear(tables)

    sent = _Checksums("copy", sum(counts.values()), on_progress)
    for table in tables:
        with closing(source.read(table)) as rows:
            target.write(table, sent.record(table, rows))
    target.restore_id_generators(source.last_scheduler_id())

    stored = _Checksums("verify", sum(counts.values()), on_progress)
    for table in tables:
        with closing(target.read(table)) as rows:
            count = sum(1 for _ in stored.record(table, rows))
        if count != counts[table.name] or stored.by_table[table.name] != sent.by_table[table.name]:
            raise _verification_failed(f"table {table.name} differs from the source")

    on_progress(Progress("check"))
    # A broker serves despite a wrong derived value, such as a count, so only structural violations
    # block a migration.
    if violations := invariants.violations(target.db, structural_only=True):
        raise _verification_failed("; ".join(violations))


class _Checksums:
    """Adds up row hashes, so that a table's checksum ignores row order, and reports progress."""

    def __init__(self, phase: str, total: int, on_progress: OnProgress) -> None:
        self.by_table: dict[str, int] = {}
        self._done = 0
        self._report: Callable[[], None] = lambda: on_progress(Progress(phase, self._done, total))
        self._report()

    def record(self, table: Table, rows: Iterable[Row]) -> Iterator[Row]:
        checksum = unreported_bytes = 0
        for row in rows:
            encoded = msgspec.msgpack.encode(row)
            checksum += int.from_bytes(hashlib.sha256(encoded).digest())
            yield row
            self._done += 1
            unreported_bytes += len(encoded)
            if unreported_bytes >= _BYTES_PER_REPORT:
                unreported_bytes = 0
                self._report()
        self.by_table[table.name] = checksum
        if unreported_bytes:
            self._report()


def _count(db: Database, table: Table) -> int:
    ((count,),) = db.execute(f"SELECT count(*) {table.from_clause}")
    return int(count)


def _verification_failed(detail: str) -> StartupError:
    return StartupError(
        "verification_failed",
        f"the copy failed verification ({detail}), so the source is still the active store: check the source for "
        "damage, and make sure that nothing else writes to the target",
    )
