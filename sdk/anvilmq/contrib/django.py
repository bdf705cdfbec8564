"""Run handlers that use Django, and add jobs when a transaction commits."""

import contextlib
import logging
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, NamedTuple, Unpack

import django
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django import db
from django.apps import apps
from django.conf import settings
from django.db import transaction
from django.utils.module_loading import autodiscover_modules, import_string

from anvilmq.app import Anvil
from anvilmq.context import Job
from anvilmq.jobs import JobRef
from anvilmq.middleware import Middleware
from anvilmq.options import AddOptions

__all__ = ["DjangoMiddleware", "add_on_commit", "setup"]


_log = logging.getLogger("anvilmq.django")

TASKS_PACKAGE: Final = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"


def setup(app: Anvil, *, module: str = "jobs") -> None:
    """Load Django, import the handlers of each installed Django app, and add `DjangoMiddleware`.

    Call this in the worker's entry module, after setting `DJANGO_SETTINGS_MODULE`. Producers do not
    need it. If the `TASKS` setting uses AnvilMQ's backend, each Django app's `tasks` module is
    imported too.

    Args:
        app: The app that the worker runs.
        module: The name of the module that defines handlers in each Django app.
    """
    if not apps.ready:
        django.setup(set_prefix=False)
    autodiscover_modules(module)
    for alias, backend in getattr(settings, "TASKS", {}).items():
        if "anvilmq." in backend.get("BACKEND", ""):
            # Creating the backend registers its queues.
            import_string(f"{TASKS_PACKAGE}.task_backends")[alias]
            autodiscover_modules("tasks")
    if not any(isinstance(middleware, DjangoMiddleware) for middleware in app.middleware):
        # Make it the outermost middleware, because others may also use the database.
        app.middleware.insert(0, DjangoMiddleware())


def add_on_commit[A](
    job: JobRef[A, Any],
    args: A,
    *,
    using: str | None = None,
    robust: bool = False,
    **options: Unpack[AddOptions],
) -> None:
    """Add a job when the current transaction commits, or immediately if there is no transaction.

    The payload is encoded during this call. If the transaction rolls back, no job is added.

    Args:
        job: The job to add.
        args: The payload.
        using: The database alias. Defaults to "default".
        robust: Log an error from the broker instead of raising it after the commit.
        **options: Options for this job. See `AddOptions`.

    Raises:
        PayloadInvalid: The payload cannot be encoded.
        TypeError: An option is unknown or has the wrong type.
        ValueError: An option has an invalid value.
    """
    require_job(job)
    transaction.on_commit(job._add_later(args, options), using=using, robust=robust)  # noqa: SLF001


def require_job(job: object) -> None:
    """Raise TypeError for anything but an AnvilMQ job, such as a Django task."""
    if not isinstance(job, JobRef):
        raise TypeError(
            f"job must be defined with app.job or app.ref, got {type(job).__name__}. For a Django task, set"
            ' "outbox": True in the OPTIONS of its backend, and call its enqueue method.'
        )


class DjangoMiddleware(Middleware):
    """Replaces broken and expired database connections around each attempt.

    Django does the same around each request. This also holds a durable job before it starts a step
    inside a transaction.
    """

    @contextlib.contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        _release_connections(reuse=True)
        try:
            yield
        finally:
            _release_connections(reuse=True)

    @contextlib.asynccontextmanager
    async def attempt_async(self, job: Job) -> AsyncIterator[None]:
        # Give the attempt its own thread for queries, so that it cannot close another job's
        # connection.
        async with ThreadSensitiveContext():
            try:
                yield
            finally:
                await sync_to_async(_release_connections)(reuse=False)

    @contextlib.contextmanager
    def step_try(self, job: Job, name: str) -> Iterator[None]:
        transactions = job._run.transactions  # noqa: SLF001
        connections = _prepare_step()
        transactions.check_step(name, is_in_transaction=bool(connections))
        with contextlib.ExitStack() as stack:
            for connection in connections:
                transactions.find_uncommitted_step = _uncommitted_step
                stack.enter_context(_marking_writes(connection, name))
            yield

    @contextlib.asynccontextmanager
    async def step_try_async(self, job: Job, name: str) -> AsyncIterator[None]:
        connections = await sync_to_async(_prepare_step)()
        job._run.transactions.check_step(name, is_in_transaction=bool(connections))  # noqa: SLF001
        yield


def _prepare_step() -> list[Any]:
    """Return this thread's connections that are in a transaction, other than a `TestCase`'s."""
    _close_broken_connections()
    return [
        connection
        for connection in db.connections.all(initialized_only=True)
        if not all(map(_is_from_test_case, connection.atomic_blocks))
    ]


class _StepMarker(NamedTuple):
    """A commit hook that does nothing. Django drops it when the step's transaction ends."""

    step_name: str

    def __call__(self) -> None:
        pass


_WRITE_COUNTERS: Final = {
    "sqlite": "SELECT total_changes()",
    "postgresql": "SELECT sum(n_tup_ins + n_tup_upd + n_tup_del) FROM pg_stat_xact_all_tables "
    "WHERE current_setting('track_counts')::boolean",
    "mysql": "SHOW SESSION STATUS WHERE Variable_name "
    "REGEXP '^Com_(insert|update|delete|replace|load|call_procedure)'",
}
"""For each kind of database, a query whose result changes when the connection writes."""


@contextlib.contextmanager
def _marking_writes(connection: Any, step_name: str) -> Iterator[None]:
    """Mark the open transaction if the step succeeds, unless it has certainly written nothing."""
    writes_before = _count_writes(connection)
    yield
    if writes_before is None or _count_writes(connection) != writes_before:
        connection.on_commit(_StepMarker(step_name))


def _count_writes(connection: Any) -> list[Any] | None:
    """Return the database's counts of this connection's writes, or None if they are unknown."""
    query = _WRITE_COUNTERS.get(connection.vendor)
    if query is None:
        return None
    try:
        with connection.cursor() as cursor:
            cursor.execute(query)
            counts = [row[-1] for row in cursor.fetchall()]
    except db.Error:  # The transaction is broken, which the handler's next query will report.
        return None
    return None if None in counts else counts


def _uncommitted_step() -> str | None:
    for connection in db.connections.all(initialized_only=True):
        for _savepoints, hook, _is_robust in connection.run_on_commit:
            if isinstance(hook, _StepMarker):
                return hook.step_name
    return None


def _close_broken_connections() -> None:
    """Let the next query reconnect, unless that would hide the loss of an open transaction."""
    for connection in db.connections.all(initialized_only=True):
        has_failed = connection.connection is not None and connection.errors_occurred
        if (
            has_failed
            and connection.autocommit
            and not connection.in_atomic_block
            and not connection.is_usable()
        ):
            with contextlib.suppress(db.Error):
                connection.close()


def _release_connections(*, reuse: bool) -> None:
    # With DEBUG enabled, Django keeps a log of recent queries.
    db.reset_queries()
    for connection in db.connections.all(initialized_only=True):
        try:
            if connection.in_atomic_block and _in_test_transaction(connection):
                continue
            if reuse:
                # Without this check, a database restart would cost one attempt per persistent
                # connection.
                connection.health_check_enabled = True
                connection.close_if_unusable_or_obsolete()
            else:
                connection.close()
        except db.Error as error:
            # A cleanup error must not change the job's outcome.
            _log.warning("database_close_failed: %s: %s", connection.alias, error)


def _in_test_transaction(connection: Any) -> bool:
    """Return whether the handler runs inside a `TestCase`, whose connection must stay open."""
    return any(map(_is_from_test_case, connection.atomic_blocks))


def _is_from_test_case(block: Any) -> bool:
    return bool(block._from_testcase)  # noqa: SLF001
