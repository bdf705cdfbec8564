"""The `anvilmq flow retry` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import RootId, print_outcome
from anvilmq_cli.input import values
from anvilmq_cli.input.options import DryRun, ResetAttempts, option
from anvilmq_cli.output.printer import Format

if TYPE_CHECKING:
    from anvilmq_proto.v1.flow_service_pb2 import (
        PlanRetryResponse,
        RetryFlowRequest,
        RetryFlowResponse,
    )
    from anvilmq_proto.v1.job_service_pb2 import RetryJobResponse

_NOTHING_FAILED = (
    "nothing in the flow has failed or been cancelled, apart from any optional steps; "
    "use --from STEP to run a finished step of a graph again"
)


async def retry(
    cli: Cli,
    flow_id: RootId,
    *,
    reset_attempts: ResetAttempts = False,
    from_step: Annotated[
        list[str] | None,
        option(
            "--from STEP", "Run this finished step of a graph again, and then every step after it."
        ),
    ] = None,
    done: Annotated[
        list[str] | None,
        option(
            "--done STEP",
            "Record this failed step or item as completed, without running it. Can be repeated.",
        ),
    ] = None,
    result: Annotated[
        list[str] | None,
        option(
            "--result JSON|@FILE|-",
            "Result of a single --done step. Without it, steps that use the result fail.",
        ),
    ] = None,
    dry_run: DryRun = False,
) -> None:
    """Retry a flow's failed and cancelled jobs, children first.

    In a graph, this resets the failed steps and every step after them. Other steps keep their results. The count
    includes everything that was reset, such as later steps, loops and the flow's root.
    """
    from anvilmq.tooling import lost_files, retry_plans
    from anvilmq_cli.input import step_lookup
    from anvilmq_proto.v1.job_service_pb2 import RetryJobRequest

    first_step = _only_value("--from", from_step, "retry from one step at a time")
    done_steps = list(dict.fromkeys(done or ()))
    has_empty_name = "" in done_steps
    is_combined_with_from = bool(done_steps) and first_step is not None
    if has_empty_name or is_combined_with_from:
        raise exits.UsageError("--done", "must name a step, and cannot be used with --from")
    request: RetryFlowRequest | RetryJobRequest = _flow_request(cli, flow_id, done_steps, result)
    async with cli.admin() as admin:
        if first_step is not None:
            # --from retries that step's job instead of the whole flow.
            root = (await step_lookup.fetch(admin, flow_id)).root
            request = RetryJobRequest(job_id=step_lookup.named(root, first_step))
        request.reset_attempts = reset_attempts
        advice = "use --from"
        # Refuse the retry if it needs files from a workspace that has been deleted. The error then
        # gives `advice`, followed by the step to retry from.
        await lost_files.check(admin, request, retry_from=advice)
        if dry_run:
            _print_plan(cli, await retry_plans.fetch(admin, request), flow_id)
        elif isinstance(request, RetryJobRequest):
            retried = await admin.retry_job(request)
            print_outcome(
                cli, retried, step_lookup.describe_retry(first_step or "", retried.state), flow_id
            )
            _print_warnings(cli, retried, flow_id)
        else:
            _print_flow_retry(cli, await admin.retry_flow(request), done_steps, flow_id)


def _only_value(flag: str, given: list[str] | None, remedy: str) -> str | None:
    """Return the single value of an option, or None if it is unset.

    Raises UsageError if the option was repeated with different values, instead of silently using
    only one of them.
    """
    if not given:
        return None
    if len(set(given)) > 1:
        raise exits.UsageError(flag, f"was given with different values; {remedy}")
    return given[0]


def _flow_request(
    cli: Cli, flow_id: str, done_steps: list[str], results: list[str] | None
) -> RetryFlowRequest:
    """Build the request that retries a whole flow, from --done and --result. Raises UsageError."""
    from anvilmq.tooling import retry_plans
    from anvilmq_proto.v1.flow_service_pb2 import RetryFlowRequest

    request = RetryFlowRequest(flow_id=flow_id)
    retry_plans.set_done(request, done_steps)
    # A request can carry only one result, so both errors below explain how to give results to
    # several steps with separate commands.
    remedy = (
        "pause the later steps' queues, because every result restarts those steps. Then mark the steps without "
        "--result, give each its result with a command of its own, and resume the queues"
    )
    result = _only_value("--result", results, remedy)
    if result is None:
        return request
    if not done_steps:
        raise exits.UsageError("--result", "requires --done STEP")
    if len(done_steps) > 1:
        raise exits.UsageError("--result", f"applies to a single step; {remedy}")
    request.done_result_json = values.json_text("--result", result, cli.terminal).decode()
    return request


def _print_flow_retry(
    cli: Cli, response: RetryFlowResponse, done_steps: list[str], flow_id: str
) -> None:
    """Print the steps that a retry marked as done, the number of jobs that it retried, and its warnings."""
    from anvilmq.tooling import retry_plans

    parts = []
    if marked := [name for name in done_steps if name not in response.already_done_steps]:
        parts.append(f"{retry_plans.list_names(marked)} marked as done")
    if response.already_done_steps:
        parts.append(f"{retry_plans.list_names(response.already_done_steps)} already done")
    parts.append(f"{response.retried_count} retried")
    print_outcome(cli, response, ", ".join(parts), flow_id)
    if response.other_failed_steps:
        names = retry_plans.list_names(response.other_failed_steps, response.other_failed_count)
        cli.terminal.note(f"these failed steps run again: {names}")
    _print_warnings(cli, response, flow_id)
    if not response.retried_count and not done_steps:
        cli.terminal.note(_NOTHING_FAILED)


def _print_plan(cli: Cli, plan: PlanRetryResponse, flow_id: str) -> None:
    """Print what a retry would do, for --dry-run."""
    from anvilmq.tooling import retry_plans

    steps = retry_plans.steps_to_run(plan)
    if cli.printer.format is Format.NAME:
        for step in steps:
            cli.terminal.out(step.job_id)
    elif cli.printer.format.is_table:
        for name in plan.already_done_steps:
            cli.terminal.out(f"{name} is already done")
        for step in plan.steps:
            if step.done:
                cli.terminal.out(f"{retry_plans.name_of(step)} would be marked as done")
        for step in steps:
            repeats = " again, although it has completed" if retry_plans.has_completed(step) else ""
            cli.terminal.out(f"{retry_plans.name_of(step)} would run{repeats}")
        # Only graphs have nodes that no worker runs, such as the root, loops and approvals.
        is_graph = any(step.jobless for step in plan.steps)
        if steps and is_graph:
            cli.terminal.note("a step is skipped if its when or runIf is not met")
    else:
        cli.printer.message(plan)
    if plan.truncated:
        cli.terminal.note(f"only the first {len(plan.steps):,} jobs of the retry are listed")
    if not plan.steps and not plan.already_done_steps:
        cli.terminal.note(_NOTHING_FAILED)
    _print_warnings(cli, plan, flow_id, is_applied=False)


def _print_warnings(
    cli: Cli,
    response: RetryFlowResponse | RetryJobResponse | PlanRetryResponse,
    flow_id: str,
    *,
    is_applied: bool = True,
) -> None:
    """Print the notes and warnings in a retry's response. `is_applied` is false for a dry run.

    `pinned_templates` are the templates whose current revision the retried run switches to.
    `later_steps` ran after the failure, and the retry does not undo them.
    """
    from anvilmq.tooling import job_reasons

    if response.pinned_templates:
        cli.terminal.note(job_reasons.repinned(response.pinned_templates, is_applied=is_applied))
    if response.later_steps:
        cli.terminal.error(
            f"warning: flow {flow_id}: {job_reasons.later_steps(response.later_steps)}"
        )
    for warning in response.warnings:
        cli.terminal.error(f"warning: flow {flow_id}: {warning}")
