"""Every use of Celery's private names, and the checks that turn a rename into an error when a
worker starts.
"""

# ruff: noqa: SLF001

import inspect
import math
import operator
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import celery
from celery import _state
from celery.concurrency import asynpool, prefork
from celery.utils.imports import symbol_by_name
from celery.worker import state as worker_state

_NAMES: Final = {
    "billiard.pool:ApplyResult._write_to": "",
    "billiard.pool:ApplyResult.discard": "",
    "celery._state:_get_active_apps": "",
    "celery._state:get_current_app": "",
    "celery.app.amqp:AMQP.as_task_v2": "now",
    "celery.apps.worker:_reload_current_worker": "",
    "celery.beat:Scheduler.install_default_entries": "data",
    "celery.beat:Scheduler.apply_async": "entry advance",
    "celery.beat:Scheduler.apply_entry": "entry",
    "celery.concurrency.asynpool:_get_job_writer": "job",
    "celery.concurrency.asynpool:_select": "writers timeout",
    "celery.concurrency.base:BasePool.on_apply": "",
    "celery.worker.consumer:Consumer": "on_task_request",
    "celery.worker.request:Request": "message hostname app eventer",
    "celery.worker.request:Request._already_cancelled": "",
    "celery.worker.request:Request._already_revoked": "",
    "celery.worker.request:Request.on_reject": "",
    "celery.worker.request:Request.on_success": "failed__retval__runtime",
    "celery.worker.request:Request._announce_revoked": "reason terminated signum expired",
    "celery.worker.request:Request._context": "",
    "celery.worker.request:Request.on_failure": "exc_info return_ok",
    "celery.worker.request:Request.on_timeout": "soft timeout",
    "kombu.transport.virtual:Channel._inplace_augment_message": "message exchange routing_key",
    "kombu.transport.virtual:Channel._lookup": "exchange routing_key",
}
"""Each name that the bridge relies on, and the parameters that it passes. `_transport.Channel`
inherits the last two.
"""
_OF_PREFORK_POOL: Final = (
    "_cache",
    "_active_writers",
    "outbound_buffer",
    "_fileno_to_inq",
    "_maxtasksperchild",
    "_pool",
)


def changed_names() -> Iterator[str]:
    """Yield an error for each function or class attribute that Celery no longer has."""
    return (
        _changed(path) for path, parameters in _NAMES.items() if not _has(path, parameters.split())
    )


def changed_in_pool(consumer: Any) -> Iterator[str]:
    """Yield an error for each attribute that the consumer's running pool no longer has."""
    pool = consumer.pool
    paths = ["_pool.size"] if pool.is_green else []
    if has_pipes(consumer):
        paths = [f"_pool.{name}" for name in _OF_PREFORK_POOL]
        if not all(
            hasattr(process, "inqW_fd")
            for process in getattr(getattr(pool, "_pool", None), "_pool", ())
        ):
            yield _changed("the attribute inqW_fd of the pool's processes")
    for path in paths:
        try:
            operator.attrgetter(path)(pool)
        except AttributeError:
            yield _changed(f"{type(pool).__module__}:{type(pool).__name__}.{path}")


def has_pipes(consumer: Any) -> bool:
    """Return whether the consumer's event loop writes tasks to the pipes of a prefork pool."""
    return consumer.hub is not None and isinstance(consumer.pool, prefork.TaskPool)


def apps() -> list[Any]:
    """Return the process's Celery apps, starting with the current one."""
    return [_state.get_current_app(), *_state._get_active_apps()]


def before_restart(call: Callable[[], object]) -> None:
    """Run a function when the worker has shut down after SIGHUP, just before Celery closes every
    file descriptor.
    """
    from celery.apps import worker

    restart = worker._reload_current_worker

    def call_and_restart() -> None:
        try:
            call()
        finally:
            restart()

    worker._reload_current_worker = call_and_restart


def pool_size(pool: Any) -> int:
    if isinstance(pool, prefork.TaskPool):
        return int(pool.num_processes)
    return int(pool._pool.size if pool.is_green else pool.limit)


def ready_processes(pool: Any, finished: Mapping[int, int]) -> int:
    """Count the prefork processes that are initialized, and not about to exit after their number of
    `finished` tasks.
    """
    if (inner := pool._pool) is None:  # The pool has stopped.
        return 0
    limit = inner._maxtasksperchild or math.inf
    return sum(
        finished.get(process.pid, 0) < limit for process in list(inner._fileno_to_inq.values())
    )


def process_ids(pool: Any) -> set[int]:
    return {process.pid for process in pool._pool._pool} if pool._pool else set()


def discard_unsent(pool: Any) -> set[str]:
    """Discard the tasks that a prefork pool has not begun to send to a process, and return the IDs
    of the others.
    """
    if pool._pool is None:
        return set()
    while pool._pool.outbound_buffer:
        pool._pool.outbound_buffer.pop().discard()
    return {task.correlation_id for task in list(pool._pool._cache.values())}


def finish_sending(pool: Any) -> None:
    """Write the rest of each large message, for which a process would wait forever.

    The pool's own `_flush_writer` hangs on Celery 5.3.
    """
    for task in list(pool._pool._cache.values()) if pool._pool else ():
        writer, process = asynpool._get_job_writer(task), task._write_to
        while (
            writer in pool._pool._active_writers
            and process.is_alive()
            and worker_state.should_terminate is None
        ):
            if asynpool._select(writers={process.inqW_fd}, timeout=0.5)[1]:
                next(writer, None)


def mark_cancelled(request: Any) -> None:
    """Keep Celery from recording the end of the task's process as a failure."""
    request._already_cancelled = True


def is_cancelled_or_revoked(request: Any) -> bool:
    return bool(request._already_cancelled or request._already_revoked)


def announce_revoked(request: Any, *, terminated: bool) -> None:
    request._announce_revoked("revoked", terminated, None, False)


def context(request: Any) -> Any:
    return request._context


def _changed(name: str) -> str:
    return f"Celery {celery.__version__} has changed {name}. Install Celery 5.3 to 5.7."


def _has(path: str, parameters: list[str]) -> bool:
    module, _, names = path.partition(":")
    try:
        value = symbol_by_name(f"{module}:{names.split('.')[0]}")
        for name in names.split(".")[1:]:
            value = getattr(value, name)
        if parameters:  # Binding also accepts the wrappers that tracing libraries install.
            inspect.signature(value).bind_partial(**dict.fromkeys(parameters))
    except ImportError, AttributeError, TypeError:
        return False
    return True
