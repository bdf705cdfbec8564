"""Runs one pipeline or one tick of a schedule on a temporary broker."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq.local import applying, in_process, steps
from anvilmq.tooling import flow_steps
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import (
    following,
    outcome,
    selection,
    session,
    starting,
    stub_notes,
    try_workers,
)
from anvilmq_cli.local import plan as plans
from anvilmq_cli.local.approving import Approver
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.local.reporting import OtherLogs, StepPrinter
from anvilmq_cli.local.starting import Request

if TYPE_CHECKING:
    from anvilmq.local.engine.pods import Node


async def run(cli: Cli, request: Request, flags: LocalFlags) -> int:
    """Check the input, run the chosen resource, print its outcome and return the exit code.

    Raises UsageError or ManifestError.
    """
    bundle = plans.read(request.paths, cli.terminal)
    entry = selection.choose(bundle, request.name)
    plan = plans.build(bundle, steps.reachable(bundle, entry), flags)
    approver = Approver(cli.terminal, plan.steps, request.approved, request.rejected)
    app = try_workers.load_app(cli, request.app)
    try_workers.check(plan, app)
    try_workers.lengthen_leases(bundle)
    parameters_json = starting.apply_parameters(cli, bundle, entry, request)
    interrupts = following.Interrupts()
    root = None
    async with in_process.broker() as broker:
        admin = broker.admin
        await applying.apply_definitions(admin, bundle, only=entry)
        start_request = await starting.prepare(cli, admin, entry, request, parameters_json)
        plans.print_warnings(plan, [entry, *(step.resource for step in plan.steps)], cli.terminal)
        printer = StepPrinter(cli, plan)
        async with session.open_node(cli, plan, admin) as node:
            stub_notes.print_before_run(plan, cli.terminal)
            with interrupts.handled():
                async with try_workers.running(cli, plan, broker, app, node, printer):
                    job_id = await starting.start(admin, start_request)
                    logs = OtherLogs(cli, admin, job_id, printer)
                    job, error = await following.follow(
                        cli, admin, job_id, logs, approver, interrupts
                    )
                is_interrupted = interrupts.first.is_set() and error is None
                if job is not None and job.flow_id:
                    root = (await admin.get_flow(flow_steps.whole_flow(job_id))).root
                    stubbed = {
                        key: started.names.path
                        for key, started in printer.jobs.items()
                        if started.stub
                    }
                    outcome.print_steps(cli, root, printer, stubbed, set())
                if node is not None:
                    await _stop_node(cli, node, keeps_workspaces=not is_interrupted)
    if error is not None:
        raise error
    if job is None or is_interrupted:
        return exits.INTERRUPTED
    code = outcome.print_result(cli, job, root, printer)
    if code == exits.SUCCESS:
        stub_notes.warn_of_unused(
            plan, {started.stub for started in printer.jobs.values()}, cli.terminal
        )
    return code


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
