"""Checks that every step of `anvilmq try` has a worker, and runs those workers."""

import contextlib
import logging
from collections.abc import AsyncIterator
from typing import Final

from anvilmq.app import Anvil
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import session
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.reporting import StepPrinter
from anvilmq_cli.workers import startup, worker_logs
from anvilmq_local import in_process, routing, settings
from anvilmq_local.app_steps import HandlerReporter
from anvilmq_local.bundle import Bundle
from anvilmq_local.runner import AddedValues, Containers, Runner
from anvilmq_manifests.resources import QUEUE

_LEASE_S: Final = 3_600
"""The longest lease that the broker allows."""
_APP_CONCURRENCY: Final = 8


def load_app(cli: Cli, target: str | None) -> Anvil | None:
    """Import the app that --app names, if any, and hide the broker's address from it."""
    if target is None:
        return None
    settings.forget_broker()
    with worker_logs.configured(cli.terminal.stderr, "warning", "text"):
        return startup.load_app(target)


def check(plan: Plan, app: Anvil | None) -> None:
    """Raise an error if a step would wait forever, because its queue is paused or has no worker."""
    _check_queues_not_paused(plan)
    _check_steps_have_handlers(plan, app)
    if app is None:
        return
    # Several steps can share one of the app's handlers. Stubbing one step replaces that handler,
    # which leaves nothing to run the other steps. They must therefore be stubbed too.
    try:
        routing.check_shared_handlers(app, plan.steps, plan.stubs)
    except ValueError as error:
        raise exits.UsageError("--stub", str(error)) from None


def _check_queues_not_paused(plan: Plan) -> None:
    """Raise an error if a Queue manifest pauses the queue of one of the steps."""
    paused = {
        queue.spec.get("queueName", queue.name): queue
        for queue in plan.bundle.of(QUEUE)
        if queue.spec.get("paused")
    }
    for step in plan.steps:
        if step.target is None:
            continue  # The step runs no job, so it has no queue.
        queue_name, _ = step.target
        if queue_name in paused:
            raise paused[queue_name].error(
                f"spec.paused: step {step.path} would never start; remove the field"
            )


def _check_steps_have_handlers(plan: Plan, app: Anvil | None) -> None:
    """Raise an error if a worker step has neither a stub (a fixed outcome) nor a handler in `app`.

    A worker step runs a job for which the manifests define no pod or HTTP request. Its `target` is
    the queue and name of that job.
    """
    for step in plan.worker_steps:
        assert step.target is not None
        if plan.stubs.matches_all_jobs(step):
            continue
        if app is None or app.registry.find(*step.target) is None:
            cause = "add --app MODULE:APP" if app is None else "add its handler to the app"
            remedy = f"{cause}, or stub it with --stub '{step.path}=null'"
            raise step.resource.error(
                f"{step.field}: nothing can run the job {'/'.join(step.target)}; {remedy}"
            )


def lengthen_leases(bundle: Bundle) -> None:
    """Let every job of the manifests outlast a pause of this process, as at a breakpoint."""
    for job in bundle.jobs():
        job["leaseSeconds"] = _LEASE_S


@contextlib.asynccontextmanager
async def running(
    cli: Cli,
    plan: Plan,
    broker: in_process.Broker,
    app: Anvil | None,
    containers: Containers | None,
    printer: StepPrinter,
    *,
    added_values: AddedValues,
) -> AsyncIterator[None]:
    """Run the workers of a local run during the block.

    If the user has given an `app`, one worker runs its handlers, with stubs in place of those that
    are stubbed. Another worker passes all remaining jobs to the local runner: pods, HTTP requests
    and stubbed steps.
    """
    runner_app = Anvil()
    broker.connect(runner_app)
    runner = Runner(
        runner_app,
        plan.bundle,
        plan.stubs,
        cli.clock,
        printer,
        containers,
        allows_retries=not plan.flags["no_retry"],
        added_values=added_values,
    )
    handlers = routing.runner_jobs(plan.handlers, plan.worker_steps, app)
    parallel = plan.flags["parallel"]
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(printer.showing_backoffs(broker.admin))
        await stack.enter_async_context(session.serving(runner_app, runner, handlers, parallel))
        if app is not None:
            broker.connect(app)
            stubbed_app = routing.with_stubs(app, runner, plan.steps, plan.stubs)
            stubbed_app.middleware = [HandlerReporter(app, plan.bundle, printer), *app.middleware]
            worker_log = logging.getLogger("anvilmq.worker")
            worker_log.addFilter(_is_not_printed_by_reporter)
            stack.callback(worker_log.removeFilter, _is_not_printed_by_reporter)
            concurrency = min(parallel or _APP_CONCURRENCY, _APP_CONCURRENCY)
            worker = in_process.AppWorker(stubbed_app, concurrency=concurrency, prefetch=0)
            await worker.start()
            stack.push_async_callback(worker.stop, grace="0")
        yield


def _is_not_printed_by_reporter(record: logging.LogRecord) -> bool:
    """Return false for the worker's record of a failure that has passed through the middleware."""
    return not vars(record).get("_seen_by_middleware")
