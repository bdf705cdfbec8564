"""Runs one pipeline or one tick of a schedule on a temporary broker."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import (
    edits,
    following,
    keeping,
    outcome,
    resuming,
    run_values,
    selection,
    session,
    starting,
    stub_notes,
    try_workers,
    wrapping,
)
from anvilmq_cli.local import plan as plans
from anvilmq_cli.local.approving import Approver
from anvilmq_cli.local.debugging import Debugger
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.local.reporting import OtherLogs, StepPrinter
from anvilmq_cli.local.saved_runs import Record, SavedRuns
from anvilmq_cli.local.starting import Request
from anvilmq_local import applying, in_process, steps
from anvilmq_local.runner import AddedValues
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import FlowTree

if TYPE_CHECKING:
    from anvilmq_local.engine.pods import Node


async def run(cli: Cli, request: Request, flags: LocalFlags) -> int:
    """Check the input, run the chosen resource, print its outcome and return the exit code.

    Raises UsageError or ManifestError.
    """
    with SavedRuns() as saved_runs:
        try:
            return await _Command(cli, request, flags, saved_runs).run()
        except in_process.UnusableDatabase as error:
            problem = f"the saved run cannot be opened ({error})"
            raise exits.UsageError("--resume", f"{problem}; start a new run") from None


class _Command:
    """One `anvilmq try`. Creating it checks everything that needs no broker or engine."""

    def __init__(
        self, cli: Cli, request: Request, flags: LocalFlags, saved_runs: SavedRuns
    ) -> None:
        self._cli = cli
        self._request = request
        self._saved_runs = saved_runs
        bundle = plans.read(request.paths, cli.terminal)
        self._entry = selection.choose(bundle, request.name)
        reachable = steps.reachable(bundle, self._entry)
        # The outline comes first, because the options below edit the manifests in place.
        self._outline = edits.outline(bundle, self._entry, reachable)
        self._parameters_json = starting.apply_parameters(cli, bundle, self._entry, request)
        key = keeping.key_of(self._entry, self._parameters_json)
        at_ms = starting.run_time_ms(self._entry, request)
        if request.resume:
            self._record = saved_runs.take(key)
            edits.check(self._record.outline, self._outline)
            flags = resuming.check_options(cli, self._record, request, at_ms, flags)
        else:
            self._record = Record(
                key=key, outline=self._outline, at_ms=at_ms, no_retry=flags["no_retry"]
            )
        keeping.extend_workspaces(bundle)
        self._plan = plans.build(bundle, reachable, flags)
        self._approver = Approver(cli.terminal, reachable, request.approved, request.rejected)
        if not request.resume:
            self._approver.check_can_decide()
        self._app = try_workers.load_app(cli, request.app)
        try_workers.check(self._plan, self._app)
        try_workers.lengthen_leases(bundle)
        self._debugger = Debugger(cli, self._plan, request)
        self._printer = StepPrinter(cli, self._plan)
        self._interrupts = following.Interrupts()
        self._kept_jobs: set[str] = set()
        self._added_values: AddedValues = {}

    async def run(self) -> int:
        """Start or resume the run, and return the exit code."""
        cli = self._cli
        plan = self._plan
        record = self._record
        is_resumed = self._request.resume
        database = self._saved_runs.copy_database(record) if is_resumed else None
        async with in_process.broker(database) as broker:
            start_request = await self._prepare(broker)
            # The volumes of a new run belong to this command until it has decided to keep them.
            store_id = record.store_id if is_resumed else None
            async with session.open_node(cli, plan, broker.admin, store_id) as node:
                if node is not None:
                    if is_resumed:
                        await keeping.check_volumes(node, record)
                    else:
                        record.store_id = node.owner.id
                    await self._debugger.attach(node, record, keeps_steps=bool(self._kept_jobs))
                stub_notes.print_before_run(plan, cli.terminal)
                with self._interrupts.handled():
                    ending = await self._follow(broker, node, start_request)
                    code = await self._finish(broker, node, ending)
        if ending.error is not None:
            raise ending.error
        return code

    async def _prepare(self, broker: in_process.Broker) -> starting.StartRequest | None:
        """Store the definitions. Return the request that starts a new run, or reset a saved one."""
        cli = self._cli
        plan = self._plan
        request = self._request
        await applying.Definitions(plan.bundle, only=self._entry).apply(broker.admin)
        start_request = None
        if request.resume:
            kept = await resuming.reset(cli, broker.admin, plan, self._record, request.from_steps)
            self._kept_jobs = set(kept.values())
            self._approver.check_can_decide(completed_paths=kept)
            self._added_values = await run_values.for_new_references(
                broker.admin, self._record, self._outline
            )
        else:
            start_request = await starting.prepare(
                cli, broker.admin, self._entry, request, self._parameters_json
            )
        resources = [self._entry, *(step.resource for step in plan.steps)]
        plans.print_warnings(plan, resources, cli.terminal)
        return start_request

    async def _follow(
        self,
        broker: in_process.Broker,
        node: Node | None,
        start_request: starting.StartRequest | None,
    ) -> following.Ending:
        """Run the workers until the run has ended."""
        cli = self._cli
        record = self._record
        async with try_workers.running(
            cli, self._plan, broker, self._app, node, self._printer, added_values=self._added_values
        ):
            if start_request is not None:
                record.job_id = await starting.start(broker.admin, start_request)
            logs = OtherLogs(cli, broker.admin, record.job_id, self._printer)
            return await following.follow(
                cli, broker.admin, record.job_id, logs, self._approver, self._interrupts
            )

    async def _finish(
        self, broker: in_process.Broker, node: Node | None, ending: following.Ending
    ) -> int:
        """Print the outcome, offer the workspace, keep what --resume needs, and return the code."""
        job = ending.job
        is_interrupted = self._interrupts.first.is_set() and ending.error is None
        has_completed = job is not None and job.state == types_pb2.JOB_STATE_COMPLETED
        if node is not None:
            await node.stop()  # The last lines of its pods belong above the table.
        keeping.record_jobs(self._record, self._plan, self._printer, self._kept_jobs)
        root = None
        if job is not None and job.flow_id:
            root = (await broker.admin.get_flow(flow_steps.whole_flow(job.job_id))).root
            self._print_steps(root)
        is_exported = True
        if node is not None:
            self._debugger.detach(node, self._record)
            export = self._debugger.export(node, self._record)
            is_exported = bool(await self._interrupts.unless_signalled(export))
            if not (has_completed or is_interrupted):
                shell = self._debugger.open_shell(node, self._failed_jobs(root))
                await self._interrupts.unless_signalled(shell)
            await node.remove_failed_pods()
        # Ctrl-C abandons a new run, but must not cost a resumed one its earlier work.
        is_abandoned = is_interrupted and not self._request.resume
        keeps_all = not is_exported or (self._request.keep and not is_abandoned)
        is_needed = not (has_completed or is_abandoned) or keeps_all
        is_saved = False
        if job is not None and is_needed:
            is_saved = await self._keep(broker, node, keeps_all=keeps_all)
        elif has_completed and node is not None:
            await keeping.remove_volumes(node, self._record)
        completed = self._record if has_completed and not is_needed else None
        await keeping.tidy(self._cli, self._saved_runs, node, completed)
        if job is None or is_interrupted:
            return exits.INTERRUPTED
        if has_completed:
            self._warn_of_unused_stubs()
        code = outcome.print_result(self._cli, job, root, self._printer)
        if is_saved and has_completed and is_exported:
            wrapping.note(
                self._cli.terminal, "to repeat a step, run the command with --resume --from STEP"
            )
        elif is_saved:
            wrapping.note(
                self._cli.terminal, "to continue from here, run the command with --resume"
            )
        return code if is_exported else exits.FAILED

    async def _keep(self, broker: in_process.Broker, node: Node | None, *, keeps_all: bool) -> bool:
        """Keep the run's workspaces and state, and return whether --resume can continue it."""
        if node is not None:
            await keeping.keep_volumes(self._cli, node, self._record, keeps_all=keeps_all)
            keeping.print_volumes(self._cli, node, self._record.volumes)
        return keeping.save(self._cli, self._saved_runs, self._record, broker)

    def _print_steps(self, root: FlowTree) -> None:
        jobs = self._record.jobs
        stubbed = {job_id: job.names.path for job_id, job in jobs.items() if job.is_stubbed}
        outcome.print_steps(self._cli, root, self._printer, stubbed, self._kept_jobs)

    def _failed_jobs(self, root: FlowTree | None) -> dict[str, str]:
        """Return the path of each job that may have failed the run, the likeliest first, by ID."""
        started = self._printer.jobs
        failed = [] if root is None else outcome.failed_steps(root)
        failed.sort(key=lambda step: (step.node.step.optional, step.job.finished_at_ms))
        # The others are a single job, or steps that the run's time limit has stopped.
        job_ids = [*(step.job.job_id for step in failed), *started]
        return {job_id: started[job_id].names.path for job_id in job_ids if job_id in started}

    def _warn_of_unused_stubs(self) -> None:
        stubs = self._plan.stubs
        used = {stubs.find(job.names) for job in self._record.jobs.values()}
        stub_notes.warn_of_unused(self._plan, used, self._cli.terminal)
