"""Builds the app that `anvilmq worker celery` runs, and sends Celery's worker signals."""

from __future__ import annotations

import logging
import os
import re
import tempfile
import threading
from types import SimpleNamespace
from typing import Any

import msgspec
from celery import Celery, _state, signals
from celery.app import trace
from celery.app.utils import find_app
from celery.utils.imports import import_from_cwd
from celery.utils.nodenames import default_nodename, host_format

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _checks, _connection, _endings, _schedules
from anvilmq.contrib.celery._execution import Runner
from anvilmq.jobs import ANY_NAME

_log = logging.getLogger("anvilmq.celery")


class Options(msgspec.Struct, frozen=True):
    """The command's options, which are passed on to child processes. None selects the app's setting."""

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
    """One process of a worker. It is also the sender of Celery's worker signals, which read its attributes."""

    def __init__(self, options: Options) -> None:
        self.app = celery = _find(options.app)
        self.hostname = host_format(default_nodename(options.hostname))
        # Celery's worker sends this before it imports the tasks, and applications set up error tracking in it.
        flags = msgspec.structs.asdict(options)
        signals.celeryd_init.send(sender=self.hostname, instance=self, conf=celery.conf, options=flags)
        celery.loader.init_worker()
        self.pool_cls = str(options.pool or celery.conf.worker_pool)
        self.is_isolated = self.pool_cls in ("prefork", "processes")
        self.concurrency = options.concurrency or celery.conf.worker_concurrency or os.cpu_count() or 1
        try:
            celery.amqp.queues.select(options.queues)
        except KeyError as error:
            raise Unsupported(f"--queues: {error} is not in task_queues. Add it there.") from error
        celery.amqp.queues.deselect(options.exclude_queues)
        self.queues = [queue.name for queue in celery.amqp.queues.consume_from.values()]
        if problems := list(_checks.errors(celery, self.pool_cls)) or ([] if self.queues else ["no queues are left"]):
            raise Unsupported("\n".join(problems))
        trace.setup_worker_optimizations(celery, self.hostname)
        for task in celery.tasks.values():
            task.time_limit = task.time_limit or options.time_limit or celery.conf.task_time_limit
            task.soft_time_limit = task.soft_time_limit or options.soft_time_limit or celery.conf.task_soft_time_limit
        if not options.rate_directory and any(task.rate_limit for task in celery.tasks.values()):
            self._rate_files = tempfile.TemporaryDirectory(prefix="anvilmq-celery-")
            options = msgspec.structs.replace(options, rate_directory=self._rate_files.name)
        self.options = options
        signals.worker_init.send(sender=self)
        self.anvil = anvil = _connection.connect(celery.conf.broker_read_url, celery.conf.broker_transport_options)
        runner = Runner(anvil, celery, self.hostname, self.is_isolated, options.rate_directory)
        anvil.add_middleware(runner)
        try:
            anvil.job(queue=self.queues[0], extra_queues=self.queues[1:], name=ANY_NAME, retry_on=[])(runner.run)
        except ValueError as error:
            raise Unsupported(f"task_queues: {error}") from error
        anvil.registry.resolvers.append(lambda queue, _: anvil.registry.get(queue, ANY_NAME))

    def set_up_logging(self) -> None:
        """Let the app's logging signals add to the worker's configuration, or replace it."""
        root, conf = logging.getLogger(), self.app.conf
        details = {"loglevel": root.level, "logfile": None, "format": conf.worker_log_format, "colorize": False}
        if not signals.setup_logging.send(sender=None, **details):
            signals.after_setup_logger.send(sender=None, logger=root, **details)
            signals.after_setup_task_logger.send(sender=None, logger=logging.getLogger("celery.task"), **details)
        # Celery logs each failure itself, and error trackers would report both records.
        logging.getLogger("anvilmq.worker").addFilter(lambda record: not str(record.msg).startswith("attempt_failed"))

    def prepare_main_process(self) -> dict[str, Any]:
        """Register the hooks of the main process, and return the arguments for `Worker`."""
        self.set_up_logging()
        for warning in _checks.warnings(self.app, self.is_isolated):
            _log.warning("setting_not_applied: %s", warning)
        signals.celeryd_after_setup.send(sender=self.hostname, instance=self, conf=self.app.conf)
        stopped = threading.Event()

        def maintain(is_declared: bool) -> None:
            while not is_declared and not stopped.wait(1):
                is_declared = self._declare_schedulers()
            _endings.watch(self.anvil, self.queues, stopped)

        @self.anvil.on_startup
        def start() -> None:
            threading.Thread(target=maintain, args=[self._declare_schedulers()], daemon=True).start()
            if self.pool_cls == "solo":
                signals.worker_process_init.send(sender=None)
            signals.worker_ready.send(sender=SimpleNamespace(app=self.app, hostname=self.hostname, controller=self))

        @self.anvil.on_shutdown
        def stop() -> None:
            stopped.set()
            signals.worker_shutting_down.send(sender=self.hostname, sig="SIGTERM", how="Warm", exitcode=0)
            self.app.loader.shutdown_worker()
            signals.worker_shutdown.send(sender=self)

        conf = self.app.conf
        kibibytes = self.options.max_memory_per_child or conf.worker_max_memory_per_child
        avoids_prefetch = conf.worker_prefetch_multiplier == 1 or conf.get("worker_disable_prefetch")
        return {
            "queues": self.queues,
            "concurrency": 1 if self.pool_cls == "solo" else self.concurrency,
            "name": self.hostname,
            "prefetch": 0 if avoids_prefetch else None,
            "isolation": "process" if self.is_isolated else "none",
            "import_path": f"{__name__}:{msgspec.json.encode(self.options).decode()}",
            "max_jobs_per_child": self.options.max_tasks_per_child or conf.worker_max_tasks_per_child or None,
            "max_memory_per_child": int(kibibytes) * 1_024 if kibibytes else None,
        }

    def _declare_schedulers(self) -> bool:
        """Return False if the broker is down, because a worker waits for it instead of exiting."""
        try:
            _schedules.declare(self.anvil, self.app, self.queues)
        except errors.Unavailable as error:
            _log.warning("schedulers_not_stored: %s", error)
            return False
        return True

    def prepare_child_process(self) -> Anvil:
        self.set_up_logging()
        _state._set_task_join_will_block(True)  # noqa: SLF001
        self.app.loader.init_worker_process()
        signals.worker_process_init.send(sender=None)
        self.anvil.on_shutdown(lambda: signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0))
        return self.anvil


def _find(path: str) -> Any:
    try:
        celery = find_app(path, imp=import_from_cwd)
    except (ModuleNotFoundError, AttributeError) as error:
        if error.name not in (*re.split("[.:]", path), path, path.partition(":")[0], "celery"):
            raise  # The app's own code is at fault, and its traceback shows where.
        raise Unsupported(f"--app: {error}. Name the module that creates the app, as for `celery -A`.") from error
    if not isinstance(celery, Celery):
        raise Unsupported(f"--app: {path} is not a Celery app. Name its variable, as in shop.celery:app.")
    return celery


def __getattr__(name: str) -> Anvil:
    """Build a child process's app. Its import path holds the options in place of a variable's name."""
    if not name.startswith("{"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return CeleryWorker(msgspec.json.decode(name, type=Options)).prepare_child_process()
