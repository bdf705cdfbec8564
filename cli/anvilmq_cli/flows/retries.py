"""The `anvilmq flow retry` command."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Annotated, NamedTuple

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import print_outcome
from anvilmq_cli.input import values
from anvilmq_cli.input.options import DryRun, ResetAttempts, argument, option
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.output.printer import Format

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_operations.consent.retry_consent import Accepts

    _Response = pb.flow.RetryFlowResponse | pb.job.RetryJobResponse | pb.flow.PlanRetryResponse

_NOTHING_FAILED = (
    "nothing in the flow has failed or been cancelled, apart from any optional steps; "
    "use --from STEP to run a finished step of a graph again"
)


class _Options(NamedTuple):
    """The options of the command, which apply to each flow. `results` has JSON by step name."""

    first_step: str | None
    done_steps: list[str]
    results: dict[str, str]
    reset_attempts: bool
    dry_run: bool
    force: bool
    accepts: Accepts


async def retry(
    cli: Cli,
    flow_ids: Annotated[
        list[str], argument("ID", "IDs of the flows. In kubectl, also the names of FlowRuns.")
    ],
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
            "Result of a --done step. Give one for each, in the same order. Without it, steps that use the result fail.",
        ),
    ] = None,
    force: Annotated[
        bool,
        option(
            "--force",
            "Retry although a durable handler ran steps after its failure, or a failed child has been removed.",
        ),
    ] = False,
    dry_run: DryRun = False,
) -> int:
    """Retry the failed and cancelled jobs of one or more flows, children first.

    In a graph, this resets the failed steps and every step after them. Other steps keep their
    results. The count includes everything that was reset, such as later steps, loops and the flow's
    root. Without --force, a terminal asks first about any warning, for example that another run has
    completed the same tick.

    Each flow is retried separately. If one is refused, the others are still retried, and the exit
    code is that of the first error.

    \b
    anvilmq flow retry ID --done pay.0 --result 5 --done pay.1 --result 6
    """
    from anvilmq_cli.calls import consent
    from anvilmq_operations.consent import retry_consent

    if len(set(from_step or ())) > 1:
        raise exits.UsageError(
            "--from", "was given with different values; retry from one step at a time"
        )
    first_step = from_step[0] if from_step else None
    done_steps = list(dict.fromkeys(done or ()))
    has_empty_name = "" in done_steps
    is_combined_with_from = bool(done_steps) and first_step is not None
    if has_empty_name or is_combined_with_from:
        raise exits.UsageError("--done", "must name a step, and cannot be used with --from")
    results = _read_results(cli, done or [], result or [])
    # Only --from names a single job, and it asks to repeat that step even if it has completed.
    accepts = consent.of_user(cli.terminal, [retry_consent.COMPLETED], may_ask=not dry_run)
    options = _Options(first_step, done_steps, results, reset_attempts, dry_run, force, accepts)
    distinct_ids = list(dict.fromkeys(flow_ids))
    async with cli.admin() as admin:
        if len(distinct_ids) > 1:
            return await _retry_several(cli, admin, distinct_ids, options)
        (flow_id,) = distinct_ids
        confirmed = await _confirm_warnings(cli, admin, flow_id, options)
        _print_response(cli, await _send(admin, flow_id, options, confirmed), flow_id, options)
    return exits.SUCCESS


async def _confirm_warnings(
    cli: Cli, admin: Admin, flow_id: str, options: _Options
) -> pb.types.Confirmation | None:
    """Ask a terminal about the warnings of a flow's retry. Raises CommandExit if it declines."""
    from anvilmq_cli.calls import consent
    from anvilmq_operations.consent import retry_consent

    if options.dry_run or options.force:
        return None
    accepts = consent.of_user(cli.terminal, [retry_consent.COMPLETED], may_ask=False)
    preview = partial(_send, admin, flow_id, options._replace(dry_run=True, accepts=accepts))
    accepted = await consent.to_warnings(cli.terminal, {flow_id: preview}, "flow")
    if flow_id not in accepted:
        raise exits.CommandExit(exits.CONFLICT, "the flow was not retried")
    return accepted[flow_id]


async def _send(
    admin: Admin, flow_id: str, options: _Options, confirmed: pb.types.Confirmation | None = None
) -> _Response:
    """Retry one flow, or fetch its plan in a dry run."""
    from anvilmq.management import retry_plans
    from anvilmq_cli.input import step_lookup
    from anvilmq_operations.consent import retry_consent

    request: pb.flow.RetryFlowRequest | pb.job.RetryJobRequest
    if options.first_step is None:
        request = pb.flow.RetryFlowRequest(flow_id=flow_id)
        retry_plans.set_done(request, options.done_steps, options.results)
    else:
        # --from retries that step's job instead of the whole flow.
        root = (await step_lookup.fetch(admin, flow_id)).root
        request = pb.job.RetryJobRequest(job_id=step_lookup.to_retry(root, options.first_step))
    request.reset_attempts = options.reset_attempts
    request.force = options.force
    if confirmed is not None:
        request.confirmed.CopyFrom(confirmed)
    if options.dry_run:
        return await retry_consent.send(partial(retry_plans.fetch, admin), request, options.accepts)
    if isinstance(request, pb.job.RetryJobRequest):
        return await retry_consent.send(admin.retry_job, request, options.accepts)
    return await retry_consent.send(admin.retry_flow, request, options.accepts)


async def _retry_several(cli: Cli, admin: Admin, flow_ids: list[str], options: _Options) -> int:
    """Retry each flow, report those that are refused, and return the exit code."""
    from anvilmq import errors

    errors_of_one_flow = (
        errors.NotFound,
        errors.FailedPrecondition,
        errors.InvalidArgument,
        errors.PermissionDenied,
        errors.RevisionMismatch,
    )
    is_document = not cli.printer.format.is_table and cli.printer.format is not Format.NAME
    documents = {}
    codes = []
    try:
        for flow_id in flow_ids:
            try:
                confirmed = await _confirm_warnings(cli, admin, flow_id, options)
                response = await _send(admin, flow_id, options, confirmed)
            except errors_of_one_flow as error:
                cli.terminal.error(f"error: skipped flow {flow_id}: {describe_error(error)}")
                codes.append(exits.for_error(error))
                continue
            except exits.CommandExit as error:  # It has no such step, or the user declined.
                problem = str(error).removeprefix("error: ")
                cli.terminal.error(f"error: skipped flow {flow_id}: {problem}")
                codes.append(error.exit_code)
                continue
            if is_document:
                documents[flow_id] = cli.printer.as_json(response)
                _print_warnings(cli, response, flow_id, is_applied=not options.dry_run)
            else:
                _print_response(cli, response, flow_id, options, prefix=f"{flow_id}: ")
    finally:
        # Even if the connection is lost, say which flows have been retried.
        if is_document:
            cli.printer.value(documents)
    return codes[0] if codes else exits.SUCCESS


def _print_response(
    cli: Cli, response: _Response, flow_id: str, options: _Options, prefix: str = ""
) -> None:
    """Print the outcome or the plan of one flow's retry. Each line of it starts with `prefix`."""
    from anvilmq_cli.input import step_lookup

    if isinstance(response, pb.flow.PlanRetryResponse):
        _print_plan(cli, response, flow_id, prefix)
    elif isinstance(response, pb.flow.RetryFlowResponse):
        _print_flow_retry(cli, response, options.done_steps, flow_id, prefix)
    else:
        summary = step_lookup.describe_retry(options.first_step or "", response.state)
        print_outcome(cli, response, prefix + summary, flow_id)
        _print_warnings(cli, response, flow_id)


def _read_results(cli: Cli, steps: list[str], results: list[str]) -> dict[str, str]:
    """Pair the values of --result with those of --done in order. Raises UsageError."""
    if not results:
        return {}
    if not steps:
        raise exits.UsageError("--result", "requires --done STEP")
    if len(set(steps)) == 1:
        pairs = [(steps[0], result) for result in results]
    elif len(results) == len(steps):
        pairs = list(zip(steps, results, strict=True))
    else:
        raise exits.UsageError(
            "--result",
            f"must be given once for each --done, in the same order, got {len(results)} for "
            f"{len(steps)} steps; use --result null for a step that needs none",
        )
    given: dict[str, str] = {}
    for step, result in pairs:
        if given.setdefault(step, result) != result:
            raise exits.UsageError(
                "--result", f"was given with different values; give {step!r} only one result"
            )
    # Standard input can be read only once.
    texts = {
        result: values.json_text("--result", result, cli.terminal).decode()
        for result in dict.fromkeys(given.values())
    }
    return {step: texts[result] for step, result in given.items()}


def _print_flow_retry(
    cli: Cli, response: pb.flow.RetryFlowResponse, done_steps: list[str], flow_id: str, prefix: str
) -> None:
    """Print the steps that a retry marked as done, the number of jobs that it retried, and its
    warnings.
    """
    from anvilmq.management import retry_plans

    parts = []
    if marked := [name for name in done_steps if name not in response.already_done_steps]:
        parts.append(f"{retry_plans.list_names(marked)} marked as done")
    if response.already_done_steps:
        parts.append(f"{retry_plans.list_names(response.already_done_steps)} already done")
    parts.append(f"{response.retried_count} retried")
    print_outcome(cli, response, prefix + ", ".join(parts), flow_id)
    if response.other_failed_steps:
        names = retry_plans.list_names(response.other_failed_steps, response.other_failed_count)
        cli.terminal.note(f"{prefix}these failed steps run again: {names}")
    _print_warnings(cli, response, flow_id)
    if not response.retried_count and not done_steps:
        cli.terminal.note(prefix + _NOTHING_FAILED)


def _print_plan(cli: Cli, plan: pb.flow.PlanRetryResponse, flow_id: str, prefix: str) -> None:
    """Print what a retry would do, for --dry-run."""
    from anvilmq.management import retry_plans

    steps = retry_plans.steps_to_run(plan)
    if cli.printer.format is Format.NAME:
        for step in steps:
            cli.terminal.out(step.job_id)
    elif cli.printer.format.is_table:
        for name in plan.already_done_steps:
            cli.terminal.out(f"{prefix}{name} is already done")
        for step in plan.steps:
            if step.done:
                cli.terminal.out(f"{prefix}{retry_plans.name_of(step)} would be marked as done")
        for step in steps:
            repeats = " again, although it has completed" if retry_plans.has_completed(step) else ""
            cli.terminal.out(f"{prefix}{retry_plans.name_of(step)} would run{repeats}")
        # Only graphs have nodes that no worker runs, such as the root, loops and approvals.
        is_graph = any(step.jobless for step in plan.steps)
        if steps and is_graph:
            cli.terminal.note("a step is skipped if its when or runIf is not met")
    else:
        cli.printer.message(plan)
    if plan.truncated:
        cli.terminal.note(
            f"{prefix}only the first {len(plan.steps):,} jobs of the retry are listed"
        )
    if not plan.steps and not plan.already_done_steps:
        cli.terminal.note(prefix + _NOTHING_FAILED)
    _print_warnings(cli, plan, flow_id, is_applied=False)


def _print_warnings(
    cli: Cli,
    response: _Response,
    flow_id: str,
    *,
    is_applied: bool = True,
) -> None:
    """Print the notes and warnings in a retry's response. `is_applied` is false for a dry run.

    `pinned_templates` are the templates whose current revision the retried run switches to.
    `later_steps` ran after the failure, and the retry does not undo them.
    """
    from anvilmq.management import job_reasons

    if response.pinned_templates:
        cli.terminal.note(job_reasons.repinned(response.pinned_templates, is_applied=is_applied))
    if response.later_steps:
        cli.terminal.error(
            f"warning: flow {flow_id}: {job_reasons.later_steps(response.later_steps)}"
        )
    for warning in response.warnings:
        cli.terminal.error(f"warning: flow {flow_id}: {warning}")
