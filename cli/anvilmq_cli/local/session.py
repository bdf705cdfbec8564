"""Runs the local runner, with a container engine if any pod needs one."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING

from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq.worker import MAX_QUEUES, Worker
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local.plan import Plan
from anvilmq_local import routing
from anvilmq_local.runner import Runner
from anvilmq_local.steps import DefinedHandler, Target

if TYPE_CHECKING:
    from anvilmq_local.engine.pods import Node


@contextlib.asynccontextmanager
async def open_node(
    cli: Cli, plan: Plan, admin: Admin, store_id: str | None = None
) -> AsyncIterator[Node | None]:
    """Yield a Node, which runs pods in Docker or Podman. Raises CommandExit.

    Yield None instead if the plan has no pods, or if stubs replace all of them.

    `store_id` identifies the broker's database if that outlives the command. The runs' workspace
    volumes are then kept too, so that a later command with the same database can use them.
    """
    if not plan.needs_engine:
        yield None
        return
    from anvilmq_local.engine import connection, pods

    options = pods.Options(
        plan.images,
        plan.volumes,
        plan.flags["network"],
        pull=plan.flags["pull"],
        platform=plan.flags["platform"],
        ignored_fields=plan.flags["ignore_field"] or (),
    )
    try:
        async with connection.connect(plan.flags["engine"]) as engine:
            cli.terminal.note(f"using {engine.name} at {engine.address}")
            async with pods.open_node(
                engine, admin, plan.bundle, options, cli.terminal.note, store_id
            ) as node:
                yield node
    except connection.EngineError as error:
        raise exits.CommandExit(exits.USAGE, f"error: {error}") from None


@contextlib.asynccontextmanager
async def serving(
    app: Anvil,
    runner: Runner,
    handlers: Mapping[Target, DefinedHandler | None],
    parallel: int | None,
) -> AsyncIterator[None]:
    """During the block, run a worker that passes jobs to the local runner.

    `handlers` has the pod or HTTP handler for each queue and job name that the worker takes, or
    None if only a stub runs that job. Jobs that outlast the block are returned to their queues.
    `parallel` limits the jobs that run at once.
    """
    if not handlers:
        yield
        return
    # Drop the worker's own log records for these jobs, because the step printer already reports
    # them.
    logging.getLogger("anvilmq.worker").addFilter(
        lambda record: not _is_about_runner_job(record, handlers)
    )
    routing.define_handlers(app, runner, handlers)
    pools = routing.pools(app, parallel or routing.CONCURRENCY)
    if parallel is not None and len(pools) > 1:
        problem = f"cannot limit more than {MAX_QUEUES} queues together"
        raise exits.UsageError("--parallel", f"{problem}; load fewer templates")
    worker = Worker(app, pools=pools, prefetch=0, name="local")
    await worker.start()
    try:
        yield
    finally:
        await worker.stop(grace="0")


def _is_about_runner_job(
    record: logging.LogRecord, handlers: Mapping[Target, DefinedHandler | None]
) -> bool:
    """Return whether a log record's queue and job name are those of one of these handlers."""
    fields = vars(record)
    return (fields.get("queue"), fields.get("job_name")) in handlers
