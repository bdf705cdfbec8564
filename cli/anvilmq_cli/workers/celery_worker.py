"""The `anvilmq worker celery` command."""

import logging
import signal
import sys
from typing import Annotated, Literal, TypedDict, Unpack

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import option
from anvilmq_cli.workers.commands import Http
from anvilmq_common.platforms import require_posix

_LEVELS = ("debug", "info", "warning", "error")


class CeleryFlags(TypedDict):
    """The options that override one of the app's settings."""

    concurrency: Annotated[
        int | None,
        option(
            "-c --concurrency N",
            "Maximum number of tasks to run at once.",
            min=1,
            envvar="ANVILMQ_CONCURRENCY",
        ),
    ]
    pool: Annotated[str | None, option("-P --pool POOL", "prefork, threads or solo.")]
    hostname: Annotated[
        str | None, option("-n --hostname NAME", "Node name. Defaults to celery@%h.")
    ]
    time_limit: Annotated[
        float | None, option("--time-limit SECONDS", "Default hard time limit.", min=0)
    ]
    soft_time_limit: Annotated[
        float | None, option("--soft-time-limit SECONDS", "Default soft time limit.", min=0)
    ]
    max_tasks_per_child: Annotated[
        int | None,
        option("--max-tasks-per-child N", "Replace a process after this many tasks.", min=1),
    ]
    max_memory_per_child: Annotated[
        int | None,
        option("--max-memory-per-child KIB", "Replace a process that uses more memory.", min=1_024),
    ]


def run(
    cli: Cli,
    *,
    app: Annotated[
        str, option("-A --app APP", "The Celery app, as for `celery -A`.", envvar="CELERY_APP")
    ],
    queues: Annotated[
        str | None,
        option(
            "-Q --queues A,B",
            "Queues to process. Defaults to task_queues.",
            envvar="ANVILMQ_QUEUES",
        ),
    ] = None,
    exclude_queues: Annotated[
        str | None, option("-X --exclude-queues A,B", "Queues to leave out.")
    ] = None,
    loglevel: Annotated[
        str, option("-l --loglevel LEVEL", "debug, info, warning or error.")
    ] = "warning",
    log_format: Annotated[
        Literal["auto", "text", "json"] | None,
        option(
            "--log-format FORMAT",
            "text, json, or auto for text on a terminal. Defaults to the app's setting.",
        ),
    ] = None,
    grace: Annotated[
        str | None,
        option(
            "--grace DURATION",
            "Time allowed for graceful shutdown. Unlimited by default.",
            envvar="ANVILMQ_GRACE",
        ),
    ] = None,
    http: Http = None,
    **flags: Unpack[CeleryFlags],
) -> int:
    """Run the tasks of a Celery app.

    This starts Celery's own worker with health probes, JSON logs and a WorkerPool's settings. Unset
    options come from the app's settings. For Celery's other options, run `celery worker`.

    \b
    anvilmq worker celery -A shop -Q celery,mail -c 4
    """
    require_posix("`anvilmq worker celery`")
    from anvilmq_cli.workers import startup, worker_logs
    from anvilmq_common.install import needs_extra

    with needs_extra("celery"):
        from anvilmq.contrib.celery.worker import CeleryWorker, Options, Unsupported
    if (level := loglevel.lower()) not in _LEVELS:
        raise exits.UsageError(
            "--loglevel", f"must be one of {', '.join(_LEVELS)}, got {loglevel!r}"
        )
    if grace is not None:
        times.duration_ms("--grace", grace)  # Only validates it, because the worker takes the text.
    # Exit on SIGTERM during startup. In a container this process can be PID 1, which ignores any
    # signal that has no handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(exits.SUCCESS))
    served = values.split_list("--queues", queues) if queues else None
    excluded = values.split_list("--exclude-queues", exclude_queues) if exclude_queues else None
    try:
        with worker_logs.configured(cli.terminal.stderr, level, log_format):  # type: ignore[arg-type]
            worker = CeleryWorker(Options(app, served, excluded, **flags))
    except Unsupported as error:
        raise exits.UsageError("", str(error)) from error
    for handler in logging.getLogger().handlers:
        if isinstance(handler.formatter, worker_logs.JsonLines):
            handler.addFilter(_omit_task_arguments)
    startup.connect(worker.anvil, cli.resolve_connection())
    address = worker.anvil.client.settings.address
    cli.terminal.note(
        f"worker {worker.hostname} running {app} against {address}; press Ctrl-C to stop"
    )
    return worker.run(grace=grace, http=http)


def _omit_task_arguments(record: logging.LogRecord) -> bool:
    """Remove a task's arguments from a Celery log record, so that JSON logs do not print them.

    Celery attaches them as `data`. This is a logging filter, and returns True to keep the record.
    """
    if record.name.startswith("celery."):
        vars(record).pop("data", None)
    return True
