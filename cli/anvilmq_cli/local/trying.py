"""Runs one pipeline or one tick of a schedule on a temporary broker."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.app import Anvil
from anvilmq.local import applying, in_process, routing, settings, steps
from anvilmq.local.bundle import Resource
from anvilmq.local.runner import Runner
from anvilmq.manifests import definitions
from anvilmq.manifests.resources import FLOW_RUN, JOB_SCHEDULER, QUEUE
from anvilmq_cli import exits
from anvilmq_cli.calls import results
from anvilmq_cli.context import Cli
from anvilmq_cli.flows import flow_watching, template_values
from anvilmq_cli.flows.logs import LogPrinter
from anvilmq_cli.local import plan as plans
from anvilmq_cli.local import selection, session
from anvilmq_cli.local.approving import Approver
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.reporting import OtherLogs, StepPrinter
from anvilmq_cli.workers import startup, worker_logs
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest

if TYPE_CHECKING:
    from anvilmq.local.engine.pods import Node

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_StartRequest = RunFlowTemplateRequest | TriggerSchedulerRequest


class Request(NamedTuple):
    """The arguments of `anvilmq try` that `anvilmq dev` does not share."""

    paths: list[str]
    name: str | None
    param: list[str] | None
    params: str | None
    at_ms: int | None
    app: str | None
    approved: list[str]
    rejected: list[str]


class _Interrupts:
    """Counts the signals that ask the command to stop."""

    def __init__(self) -> None:
        self.first = asyncio.Event()
        self.second = asyncio.Event()

    @contextlib.contextmanager
    def handled(self) -> Iterator[None]:
        """Count SIGINT, SIGTERM and SIGHUP during the block, instead of letting them end the process."""
        loop = asyncio.get_running_loop()
        for number in _SIGNALS:
            loop.add_signal_handler(number, self._count)
        try:
            yield
        finally:
            for number in _SIGNALS:
                loop.remove_signal_handler(number)

    def _count(self) -> None:
        """Set `first` on the first signal, and `second` on any later one."""
        if self.first.is_set():
            self.second.set()
        self.first.set()


async def run(cli: Cli, request: Request, flags: LocalFlags) -> int:
    """Check the input, run the chosen resource on a temporary broker, print its outcome and return the exit code.

    Raises UsageError or ManifestError.
    """
    bundle = plans.read(request.paths, cli.terminal)
    entry = selection.choose(bundle, request.name)
    plan = plans.build(bundle, steps.reachable(bundle, entry), flags)
    approver = Approver(cli.terminal, plan.steps, request.approved, request.rejected)
    app = _load_app(cli, request.app)
    _check_workers(plan, app)
    _apply_parameters(cli, plan, entry, request)
    interrupts = _Interrupts()
    async with in_process.broker() as broker:
        admin = broker.admin
        await applying.apply_definitions(admin, bundle, only=entry)
        start_request = await _prepare_start_request(cli, admin, entry, request)
        plans.print_warnings(plan, [entry, *(step.resource for step in plan.steps)], cli.terminal)
        printer = StepPrinter(cli.terminal, plan)
        async with session.open_node(cli, plan, admin) as node:
            with interrupts.handled():
                async with _workers(cli, plan, broker, app, node, printer):
                    job_id = await _start(admin, start_request)
                    logs = OtherLogs(cli, admin, job_id, printer)
                    job = await _follow(cli, admin, job_id, logs, approver, interrupts)
                # `job` is None if a second Ctrl-C ended the wait.
                if job is not None:
                    await _print_steps(cli, admin, job)
                if node is not None:
                    # Unless the user interrupted the run, keep its remaining workspace volumes for
                    # inspection.
                    await _stop_node(cli, node, keeps_workspaces=not interrupts.first.is_set())
    if job is None or interrupts.first.is_set():
        return exits.INTERRUPTED
    return results.print_outcome(cli, job)


def _load_app(cli: Cli, target: str | None) -> Anvil | None:
    """Import the app that --app names, if any, after hiding the environment's broker address from it."""
    if target is None:
        return None
    settings.forget_broker()
    with worker_logs.configured(cli.terminal.stderr, "warning", "text"):
        return startup.load_app(target)


def _check_workers(plan: Plan, app: Anvil | None) -> None:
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


def _apply_parameters(cli: Cli, plan: Plan, entry: Resource, request: Request) -> None:
    """Merge --param and --params into the spec of a FlowRun or a scheduler, in place.

    A template that is run directly gets them later, in the request that starts it.
    """
    if request.param is None and request.params is None:
        return
    template = steps.template_of(plan.bundle, entry)
    if template is None:
        raise exits.UsageError(
            "--param", f"JobScheduler {entry.name} runs no template; remove the option"
        )
    if entry.kind in (FLOW_RUN, JOB_SCHEDULER):
        # A scheduler has its parameters in spec.flow.params, and a FlowRun in spec.params.
        holder = entry.spec.get("flow", entry.spec)
        holder["params"] = holder.get("params", {}) | json.loads(
            _parameters_json(cli, template, request)
        )


def _parameters_json(cli: Cli, template: Resource, request: Request) -> str:
    """Return --param and --params as one JSON object, using the types that the template declares."""
    declared = definitions.template(template.name, template.spec).parameters
    return template_values.as_text(cli, declared, request.param, request.params)


async def _prepare_start_request(
    cli: Cli, admin: Admin, entry: Resource, request: Request
) -> _StartRequest:
    """Return the request that starts the run, without starting it.

    A scheduler is stored as suspended, so that it runs only when triggered. A flow is checked with
    a dry run.
    """
    if entry.kind == JOB_SCHEDULER:
        if request.at_ms is not None and request.at_ms > cli.now_ms():
            raise exits.UsageError(
                "--at", "a scheduler can only run a past time; choose one, or run its template"
            )
        await applying.apply_scheduler(admin, entry, is_suspended=True)
        return TriggerSchedulerRequest(name=entry.name, tick_at_ms=request.at_ms)
    # `attribute_errors` rewrites a rejection to name its source, which is the FlowRun's file or a
    # command-line option.
    if entry.kind == FLOW_RUN:
        run_request = applying.run_request(entry)
        attribute_errors = applying.blamed_on(entry)
    else:
        run_request = RunFlowTemplateRequest(
            template=entry.name, parameters_json=_parameters_json(cli, entry, request)
        )
        attribute_errors = template_values.errors_named_by_flag(request.param, request.params)
    run_request.run_time_ms = request.at_ms or 0  # 0 means now.
    run_request.dry_run = True
    with attribute_errors:
        await admin.run_flow_template(run_request)
    run_request.dry_run = False
    return run_request


async def _start(admin: Admin, start_request: _StartRequest) -> str:
    """Start the run, and return the ID of its job or flow."""
    if isinstance(start_request, RunFlowTemplateRequest):
        return (await admin.run_flow_template(start_request)).flow_id
    response = await admin.trigger_scheduler(start_request)
    return response.job_id or response.flow_id


async def _follow(
    cli: Cli,
    admin: Admin,
    job_id: str,
    logs: LogPrinter,
    approver: Approver,
    interrupts: _Interrupts,
) -> types_pb2.Job | None:
    """Print the run's logs and decide its approvals until it finishes, and return its root job.

    The first Ctrl-C cancels the run, and the wait continues while the run cleans up. After a second
    Ctrl-C, stop waiting and return None.
    """

    async def cancel_when_interrupted() -> None:
        """Cancel the run on the first Ctrl-C, and return on the second."""
        await interrupts.first.wait()
        cli.terminal.note("cancelling the run; press Ctrl-C again to stop without its clean-up")
        with contextlib.suppress(errors.CallError):  # The run may have just finished.
            await admin.cancel_job(CancelJobRequest(job_id=job_id, reason="interrupted"))
        await interrupts.second.wait()

    finished = asyncio.create_task(
        results.create_waiter(cli, admin).wait(job_id, logs.print_new_lines)
    )
    stopped = asyncio.create_task(cancel_when_interrupted())
    deciding = asyncio.create_task(approver.run(admin))
    try:
        await asyncio.wait([finished, stopped], return_when=asyncio.FIRST_COMPLETED)
        return finished.result() if finished.done() else None
    finally:
        for task in (finished, stopped, deciding):
            task.cancel()


@contextlib.asynccontextmanager
async def _workers(
    cli: Cli,
    plan: Plan,
    broker: in_process.Broker,
    app: Anvil | None,
    node: Node | None,
    printer: StepPrinter,
) -> AsyncIterator[None]:
    """Run the workers of a local run during the block.

    If the user has given an `app`, one worker runs its handlers, with stubs in place of those that
    are stubbed. Another worker passes all remaining jobs to the local runner: pods, HTTP requests
    and stubbed steps.
    """
    runner_app = Anvil()
    broker.connect(runner_app)
    runner = Runner(runner_app, plan.bundle, plan.stubs, cli.clock, printer, node)
    handlers = routing.runner_jobs(plan.handlers, plan.worker_steps, app)
    async with session.serving(runner_app, runner, handlers), contextlib.AsyncExitStack() as stack:
        if app is not None:
            broker.connect(app)
            worker = in_process.AppWorker(
                routing.with_stubs(app, runner, plan.steps, plan.stubs), prefetch=0
            )
            await worker.start()
            stack.push_async_callback(worker.stop, grace="0")
        yield


async def _print_steps(cli: Cli, admin: Admin, job: types_pb2.Job) -> None:
    """Print the final state of each step if the job is a flow."""
    if job.flow_id:
        flow = await admin.get_flow(
            GetFlowRequest(job_id=job.job_id, depth=100, max_children=1_000)
        )
        for line in flow_watching.lines(flow, cli.now_ms()):
            cli.terminal.note(line)


async def _stop_node(cli: Cli, node: Node, *, keeps_workspaces: bool) -> None:
    """Stop the remaining pods, and optionally keep the run's workspaces for inspection.

    A workspace is the volume that a run's steps share. With `keeps_workspaces`, those that have not
    expired, such as that of a failed run, are added to `kept_volumes` and printed with commands to
    inspect and remove them. Closing the node later removes all the others.
    """
    await node.stop()
    if not keeps_workspaces:
        return
    program = "podman" if node.engine.is_podman else "docker"
    unexpired_volumes = await node.workspaces.remove_expired(cli.now_ms())
    for name in unexpired_volumes:
        node.owner.kept_volumes.add(name)
        cli.terminal.error(f"kept the workspace in the volume {name}")
        cli.terminal.error(
            f"  to look at it: {program} run --rm -it -v {name}:/volume -w /volume/files busybox:1.37"
        )
        cli.terminal.error(f"  to remove it:  {program} volume rm {name}")
