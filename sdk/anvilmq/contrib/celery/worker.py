"""Starts Celery's own worker with the options of `anvilmq worker celery`."""

import logging
import multiprocessing
import re
import threading
from typing import Any

import billiard
import msgspec
from celery import Celery, exceptions, signals
from celery.app.utils import find_app
from celery.utils.imports import import_from_cwd
from celery.utils.nodenames import default_nodename, host_format
from celery.worker import state as worker_state

from anvilmq.app import Anvil
from anvilmq.contrib.celery import _checks, _connection


class Options(msgspec.Struct, frozen=True):
    """The command's options. None selects the app's setting, and `rate_directory` has no effect."""

    app: str
    queues: list[str] | None = None
    exclude_queues: list[str] | None = None
    concurrency: int | None = None
    pool: str | None = None
    hostname: str | None = None
    time_limit: float | None = None
    soft_time_limit: float | None = None
    max_tasks_per_child: int | None = None
    max_memory_per_child: int | None = None
    rate_directory: str = ""


class Unsupported(Exception):
    """The app cannot run on AnvilMQ as it is configured."""


class CeleryWorker:
    """Celery's worker for an app.

    It keeps the process's logging configuration, and lets tasks start processes.

    Raises:
        Unsupported: The app cannot be found, or one of its settings would lose work.
    """

    def __init__(self, options: Options) -> None:
        self.options = options
        self.app = celery = _find(options.app)
        self.hostname = host_format(default_nodename(options.hostname))
        self.pool_cls = str(options.pool or celery.conf.worker_pool)
        self.is_isolated = self.pool_cls in ("prefork", "processes")
        if not self.is_isolated and self.pool_cls not in ("threads", "solo"):
            problems = [
                f"worker_pool: {self.pool_cls!r} is not supported here. For gevent, run `celery worker -P gevent`."
            ]
            raise Unsupported("\n".join([*_checks.errors(celery, ""), *problems]))
        flags = msgspec.structs.asdict(options) | {
            "hostname": self.hostname,
            "pool_cls": self.pool_cls,
        }
        del flags["app"], flags["pool"], flags["rate_directory"]
        celery.log.already_setup = True
        signals.worker_process_init.connect(_allow_child_processes)
        try:
            self._worker = celery.Worker(
                **flags, loglevel=logging.getLogger().level, quiet=True, redirect_stdouts=False
            )
        except (
            _checks.Refused,
            exceptions.ImproperlyConfigured,
            exceptions.SecurityError,
        ) as error:
            raise Unsupported(str(error).replace("error: ", "").strip()) from error
        if problems := list(_checks.errors(celery, self.pool_cls)):
            raise Unsupported("\n".join(problems))
        self._feed = self._worker.consumer.anvilmq
        self.concurrency = 1 if self.pool_cls == "solo" else self._worker.concurrency
        self.queues = [queue.name for queue in celery.amqp.queues.consume_from.values()]
        self.anvil = _connection.connect(
            celery.conf.broker_read_url, celery.conf.broker_transport_options
        )
        try:
            self._feed.register(self.anvil, self.queues)
        except ValueError as error:
            raise Unsupported(f"task_queues: {error}") from error

    def set_up_logging(self) -> None:
        """Let the app's logging signals add to the worker's configuration, or replace it."""
        root, conf = logging.getLogger(), self.app.conf
        details = {
            "loglevel": root.level,
            "logfile": None,
            "format": conf.worker_log_format,
            "colorize": False,
        }
        if not signals.setup_logging.send(sender=None, **details):
            signals.after_setup_logger.send(sender=None, logger=root, **details)
            signals.after_setup_task_logger.send(
                sender=None, logger=logging.getLogger("celery.task"), **details
            )

    def run(self, *, grace: str | None = None, http: str | None = None) -> int:
        """Run the worker until it is stopped, and return its exit code.

        Args:
            grace: The time after which a shutdown kills the running tasks. By default, it waits for
                them.
            http: The `host:port` on which to serve `/healthz`, `/readyz` and `/metrics`.
        """
        self.set_up_logging()
        _connection.prepare_to_fork(self.anvil)  # The caller may have replaced the client.
        self._feed.options |= {"http": http} | ({"grace": grace} if grace else {})
        self._worker.start()
        return int(self._worker.exitcode or 0)

    def prepare_main_process(self) -> dict[str, Any]:
        """Return the arguments for an SDK `Worker` of `anvil`.

        That worker's hooks then run Celery's worker in a thread.
        """
        self.set_up_logging()
        _connection.prepare_to_fork(self.anvil)
        self._feed.is_hosted = True
        thread = threading.Thread(target=self._worker.start, daemon=True)
        self.anvil.on_startup(thread.start)

        @self.anvil.on_shutdown
        def stop() -> None:
            signals.worker_shutting_down.send(
                sender=self.hostname, sig="SIGTERM", how="Warm", exitcode=0
            )
            self._feed.kill_tasks()
            worker_state.should_stop = 0
            thread.join()

        prefetch = self._feed.options["prefetch"]
        return {
            "queues": self.queues,
            "concurrency": self.concurrency,
            "name": self.hostname,
            "prefetch": prefetch,
        }

    def prepare_child_process(self) -> Anvil:
        """Initialize this process as Celery's pool initializes its own, and return `anvil`."""
        self.set_up_logging()
        self.app.loader.init_worker_process()
        signals.worker_process_init.send(sender=None)
        return self.anvil


def _allow_child_processes(**_: object) -> None:
    for process in (multiprocessing.current_process(), billiard.current_process()):
        vars(process)["_config"]["daemon"] = False
    # billiard's key type cannot be passed to a process that `multiprocessing` spawns.
    config = vars(multiprocessing.current_process())["_config"]
    config["authkey"] = bytes(config["authkey"])


def _find(path: str) -> Any:
    try:
        celery = find_app(path, imp=import_from_cwd)
    except (ModuleNotFoundError, AttributeError) as error:
        if error.name not in (*re.split("[.:]", path), path, path.partition(":")[0], "celery"):
            raise  # The app's own code is at fault, and its traceback shows where.
        raise Unsupported(
            f"--app: {error}. Name the module that creates the app, as for `celery -A`."
        ) from error
    if not isinstance(celery, Celery):
        raise Unsupported(
            f"--app: {path} is not a Celery app. Name its variable, as in shop.celery:app."
        )
    return celery
