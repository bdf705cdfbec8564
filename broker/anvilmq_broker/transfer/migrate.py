"""Opens and locks both stores for a migration, and explains its failures."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec

from anvilmq_broker.domain.errors import StartupError, StorageFull, StoreError
from anvilmq_broker.store.db.libsql import volume
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.db.postgres.tables import PostgresTables
from anvilmq_broker.store.db.protocol import Database, Durability
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.db.sqlite.tables import SqliteTables
from anvilmq_broker.store.rows import transfer_marker
from anvilmq_broker.transfer.move import OnProgress, Progress, move, require_empty


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The target store, "postgres" or "libsql", and the broker settings that locate both stores."""

    to: str
    data_dir: str
    postgres_url: str
    postgres_schema: str = ""
    postgres_ca_file: str = ""
    postgres_check_fsync: bool = True
    lock_wait: int = 0
    durability: Durability = "full"
    allow_filesystem: str = ""

    @classmethod
    def from_settings(cls, to: str, settings: msgspec.Struct) -> Options:
        """Take the fields other than `to` from the broker's settings."""
        return msgspec.convert({**msgspec.structs.asdict(settings), "to": to}, cls)


class Result(msgspec.Struct, frozen=True, rename="camel"):
    """The outcome of a successful migration."""

    store: str
    job_count: int
    already_migrated: bool

    def __str__(self) -> str:
        verb = "already migrated" if self.already_migrated else "migrated"
        return f"{verb} to {self.store} (jobs: {self.job_count}); start the broker with ANVILMQ_STORE={self.store}"


class TargetReady(msgspec.Struct, frozen=True, rename="camel"):
    """The outcome of a successful check."""

    store: str = "postgres"
    ready: bool = True
    holds_old_copy: bool = False

    def __str__(self) -> str:
        if self.holds_old_copy:
            return (
                "PostgreSQL holds a copy from an earlier migration, so it can receive data only from the same broker; "
                "for any other broker, choose an empty schema"
            )
        return "PostgreSQL is ready to receive the data"


def migrate(options: Options, on_progress: OnProgress = lambda _: None) -> Result:
    """Move a stopped broker's data to the other store. It is safe to call this again after any
    failure.

    Raises:
        StartupError: The migration did not finish.
    """
    on_progress(Progress("prepare"))
    with _explained(), ExitStack() as stack:
        file, postgres = _open_stores(options, stack)
        source, target = (file, postgres) if options.to == "postgres" else (postgres, file)
        moved = move(source, target, file.discover(), on_progress)
        ((job_count,),) = target.db.execute("SELECT count(*) FROM jobs")
        return Result(options.to, job_count, already_migrated=not moved)


def check_target(options: Options) -> TargetReady:
    """Create the tables in PostgreSQL, and raise StartupError if they cannot receive a migration.

    This does not use the data directory, so the broker can keep running.
    """
    with _explained(), ExitStack() as stack:
        postgres, empty = create_postgres(options), SqliteDatabase(StdlibConnection(":memory:"))
        _open(postgres, stack)
        _open(empty, stack)
        if transfer_marker.load(postgres).state != "active":
            return TargetReady(holds_old_copy=True)
        require_empty(postgres, SqliteTables(empty).discover())
    return TargetReady()


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except StorageFull as error:
        raise StartupError(
            "storage_full", f"a disk is full ({error}): free some space and try again"
        ) from error
    except StoreError as error:
        raise StartupError(
            "migration_interrupted",
            f"the migration did not finish ({error}): run the same command again",
        ) from error


def _open_stores(options: Options, stack: ExitStack) -> tuple[SqliteTables, PostgresTables]:
    data_dir, lock_wait_s = Path(options.data_dir), options.lock_wait / 1000
    file = FileDatabase(
        data_dir,
        lock_wait_s=lock_wait_s,
        allow_filesystem=options.allow_filesystem,
        connect=StdlibConnection,
    )
    postgres = create_postgres(options)
    # Open the source first, so that no target is created for a mistyped source.
    if options.to == "postgres":
        if _is_missing(data_dir / volume.DATABASE):
            raise StartupError(
                "source_missing", f"{data_dir} contains no database: check --data-dir"
            )
        _open(file, stack)
        _open(postgres, stack)
    else:
        _open(postgres, stack)
        if (
            postgres.execute("SELECT 1 FROM engine WHERE epoch = 0")
            and not transfer_marker.load(postgres).dataset
        ):
            raise StartupError(
                "source_missing",
                "no broker has used this PostgreSQL schema: check the URL and --postgres-schema",
            )
        if _is_missing(data_dir / volume.DATABASE):
            # Opening the target creates it, so reject the migration first. A new target has no
            # migration to resume.
            transfer_marker.require_active(postgres)
            volume.check_mount(data_dir, options.allow_filesystem)
        _open(file, stack)
    if options.durability == "relaxed":
        # The copy must be on disk before the source is retired, even if the broker does not wait
        # for its own writes.
        postgres.execute("SET synchronous_commit = on")
    return SqliteTables(file), PostgresTables(postgres)


def create_postgres(options: Options) -> PostgresDatabase:
    """Create the database for an offline command, without connecting to it."""
    return PostgresDatabase(
        options.postgres_url,
        schema=options.postgres_schema,
        ca_file=options.postgres_ca_file,
        durability=options.durability,
        check_fsync=options.postgres_check_fsync,
        lock_wait_s=options.lock_wait / 1000,
        offline=True,
    )


def _is_missing(path: Path) -> bool:
    try:
        return not path.exists()
    except OSError:
        return False  # Opening the database reports the cause, such as missing permissions.


def _open(db: Database, stack: ExitStack) -> None:
    stack.callback(db.close)
    try:
        db.open()
    except StoreError as error:
        raise db.startup_error(error) from error
