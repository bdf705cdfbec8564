"""The `anvilmq worker` commands."""

import signal
import sys
from typing import Annotated, Literal, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import argument, option
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text

Target = Annotated[str, argument("MODULE:APP", "Import path of the app, such as shop.jobs:app.")]
Http = Annotated[
    str | None,
    option("--http HOST:PORT", "Address for /healthz, /readyz and /metrics, such as :8081."),
]
Grace = Annotated[
    str | None,
    option(
        "--grace DURATION", "Time allowed for graceful shutdown. Defaults to ANVILMQ_GRACE or 25s."
    ),
]
WorkerName = Annotated[str | None, option("--name NAME", "Name to display in `worker list`.")]
LogFormat = Annotated[
    Literal["auto", "text", "json"] | None,
    option(
        "--log-format FORMAT",
        "text, json, or auto for text on a terminal. Defaults to the app's setting, or to auto.",
    ),
]


def run(
    cli: Cli,
    target: Target,
    *,
    queues: Annotated[
        str | None,
        option("--queues A,B", "Queues to process. Defaults to all of the app's queues."),
    ] = None,
    concurrency: Annotated[
        int, option("--concurrency N", "Maximum number of jobs to run at once.", min=1)
    ] = 8,
    pool: Annotated[
        list[str] | None,
        option(
            "--pool QUEUE=N", "Give a queue its own pool of N concurrent jobs. Can be repeated."
        ),
    ] = None,
    prefetch: Annotated[
        int | None,
        option(
            "--prefetch N",
            "Maximum number of jobs to fetch ahead. Use 0 to disable. By default, this adapts to job duration.",
            min=0,
        ),
    ] = None,
    grace: Grace = None,
    http: Http = None,
    name: WorkerName = None,
    isolation: Annotated[
        Literal["none", "process"],
        option(
            "--isolation MODE",
            "Use `process` to run handlers in child processes, which are killed on a timeout.",
        ),
    ] = "none",
    max_jobs: Annotated[
        int | None, option("--max-jobs N", "Exit gracefully after running this many jobs.", min=1)
    ] = None,
    max_memory: Annotated[
        str | None,
        option(
            "--max-memory SIZE",
            "Exit gracefully when resident memory exceeds this size, such as 512Mi.",
        ),
    ] = None,
    max_hung: Annotated[
        int,
        option(
            "--max-hung N",
            "Fail /healthz when more than this many handlers are still running after a timeout or a lost lease.",
            min=0,
        ),
    ] = 8,
    log_level: Annotated[
        Literal["debug", "info", "warning", "error"] | None,
        option(
            "--log-level LEVEL",
            "debug, info, warning or error. Defaults to the app's setting, or to info.",
        ),
    ] = None,
    log_format: LogFormat = None,
) -> int:
    """Run a worker for an app.

    The module is imported from the current directory or from installed packages.

    \b
    anvilmq worker run shop.jobs:app --queues images,mail --pool pdf=2

    On SIGTERM or Ctrl-C, the worker stops taking jobs and waits for running ones. In the last fifth
    of the grace period (at most 5 seconds), it cancels the remaining handlers so that they can
    clean up. Unfinished jobs then return to the queue. A second signal returns them immediately.
    """
    from anvilmq._worker.recycling import parse_memory
    from anvilmq.worker import find_strange_queues
    from anvilmq_cli.workers import startup, worker_logs

    pools = {queue: _slots(text) for queue, text in values.pairs("--pool", pool).items()}
    served = values.split_list("--queues", queues) if queues else []
    # In a container this is PID 1, which ignores SIGTERM unless it has a handler. Install one now
    # so that a pod deleted during a slow import still exits. `Worker.run` replaces it.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(exits.SUCCESS))
    if grace is not None:
        times.duration_ms("--grace", grace)
    try:
        max_bytes = None if max_memory is None else parse_memory(max_memory)
    except ValueError as error:
        raise exits.UsageError("--max-memory", str(error)) from error
    with worker_logs.configured(cli.terminal.stderr, log_level, log_format):
        app = startup.load_app(target)
    idle, message = find_strange_queues(app.registry, [*served, *pools], target)
    if idle:  # If only some queues lack handlers, the worker logs a warning instead.
        raise exits.UsageError("--queues", message)
    startup.connect(app, cli.resolve_connection())
    return startup.serve(
        cli,
        app,
        target,
        queues=served or list(dict.fromkeys(job.queue for job in app.registry)),
        concurrency=concurrency,
        pools=pools,
        prefetch=prefetch,
        name=name or "",
        grace=grace,
        http=http,
        isolation=isolation,
        import_path=target,
        max_jobs=max_jobs,
        max_memory=max_bytes,
        max_hung=max_hung,
    )


async def list_workers(
    cli: Cli,
    *,
    queue: Annotated[
        str | None, option("--queue QUEUE", "Only list workers that process this queue.")
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List connected and recently active workers."""
    request = pb.worker.ListWorkersRequest(queue=queue or "")
    async with cli.admin() as admin:
        listing = cli.printer.listing(_view(cli.now_ms()))
        await paging.print_pages(
            listing, flags, admin.list_workers, request, lambda page: page.workers
        )


async def drain(
    cli: Cli,
    worker_id: Annotated[str, argument("ID", "Worker ID.")],
    *,
    reason: Annotated[
        str | None, option("--reason TEXT", "Reason to write to the worker's log.")
    ] = None,
) -> None:
    """Ask a worker to finish its running jobs and exit."""
    async with cli.admin() as admin:
        request = pb.worker.DrainWorkerRequest(worker_id=worker_id, reason=reason or "")
        await admin.drain_worker(request)
    cli.terminal.note(f"draining worker {worker_id}")


def _slots(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise exits.UsageError(
            "--pool", f"pool size must be a positive integer, as in pdf=2, got {text!r}"
        )
    return int(text)


def _view(now_ms: int) -> View[pb.worker.Worker]:

    def queues(worker: pb.worker.Worker) -> str:
        return ",".join(queue for pool in worker.pools for queue in pool.queues)

    def slots(worker: pb.worker.Worker) -> str:
        return str(sum(pool.concurrency for pool in worker.pools) or "")

    def state(worker: pb.worker.Worker) -> str:
        return "draining" if worker.draining else "session" if worker.session else "polling"

    return View(
        columns=(
            Column("ID", lambda worker: worker.identity.worker_id),
            Column("NAME", lambda worker: worker.identity.name),
            Column("STATE", state),
            Column("QUEUES", queues),
            Column("RUNNING", lambda worker: str(worker.running)),
            Column("SLOTS", slots),
            Column("AGE", lambda worker: time_text.age(worker.connected_at_ms, now_ms)),
            Column("SEEN", lambda worker: time_text.age(worker.last_seen_at_ms, now_ms), wide=True),
            Column("CREDIT", lambda worker: str(worker.open_credit), wide=True),
            Column("POD", lambda worker: worker.identity.pod, wide=True),
            Column("NODE", lambda worker: worker.identity.node, wide=True),
            Column(
                "SDK",
                lambda worker: f"{worker.identity.sdk} {worker.identity.sdk_version}".strip(),
                wide=True,
            ),
        ),
        name=lambda worker: worker.identity.worker_id,
    )
