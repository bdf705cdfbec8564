"""Starts the run of `anvilmq try` from its resource and its parameters."""

import json
from typing import NamedTuple

from anvilmq.admin import Admin
from anvilmq_cli import exits
from anvilmq_cli.calls import template_parameters
from anvilmq_cli.context import Cli
from anvilmq_cli.flows import template_values
from anvilmq_cli.input.times import Moment
from anvilmq_local import applying, steps
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_manifests import definitions
from anvilmq_manifests.resources import FLOW_RUN, FLOW_TEMPLATE, JOB_SCHEDULER
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest

StartRequest = RunFlowTemplateRequest | TriggerSchedulerRequest


class Request(NamedTuple):
    """The arguments of `anvilmq try` that `anvilmq dev` does not share."""

    paths: list[str]
    name: str | None
    param: list[str] | None
    params: str | None
    at: Moment | None
    app: str | None
    approved: list[str]
    rejected: list[str]
    resume: bool
    keep: bool
    from_steps: list[str]
    workspace: str | None
    export: str | None
    shell: bool


def apply_parameters(cli: Cli, bundle: Bundle, entry: Resource, request: Request) -> str:
    """Return the run's parameters as a JSON object.

    For a FlowRun or a scheduler, --param and --params are merged into its spec in place.
    """
    template = steps.template_of(bundle, entry)
    has_options = request.param is not None or request.params is not None
    if template is None:
        if has_options:
            raise exits.UsageError(
                "--param", f"JobScheduler {entry.name} runs no template; remove the option"
            )
        return "{}"
    declared = definitions.template(template.name, template.spec).parameters
    from_options = template_parameters.as_text(cli, declared, request.param, request.params)
    if entry.kind == FLOW_TEMPLATE:
        return from_options
    # A scheduler has its parameters in spec.flow.params, and a FlowRun in spec.params.
    holder = entry.spec.get("flow", entry.spec)
    if has_options:
        holder["params"] = holder.get("params", {}) | json.loads(from_options)
    return definitions.compact_json(holder.get("params", {})).decode()


def run_time_ms(entry: Resource, request: Request) -> int | None:
    """Return --at in Unix milliseconds. It is read in the resource's time zone."""
    if request.at is None:
        return None
    return request.at.to_ms(entry.spec.get("timeZone") or "")


async def prepare(
    cli: Cli, admin: Admin, entry: Resource, request: Request, parameters_json: str
) -> StartRequest:
    """Return the request that starts the run, without starting it.

    A scheduler is stored as suspended, so that it runs only when triggered. A flow is checked with
    a dry run.
    """
    at_ms = run_time_ms(entry, request)
    if entry.kind == JOB_SCHEDULER:
        if at_ms is not None and at_ms > cli.now_ms():
            raise exits.UsageError(
                "--at", "a scheduler can only run a past time; choose an earlier one"
            )
        for warning in await applying.apply_scheduler(admin, entry, is_suspended=True):
            cli.terminal.error(f"warning: {warning}")
        if after := [dependency["scheduler"] for dependency in entry.spec.get("after") or ()]:
            cli.terminal.note(f"{entry.name} runs alone, without waiting for {', '.join(after)}")
        return TriggerSchedulerRequest(name=entry.name, tick_at_ms=at_ms)
    # `attribute_errors` rewrites a rejection to name its source, which is the FlowRun's file or a
    # command-line option.
    if entry.kind == FLOW_RUN:
        run_request = applying.run_request(entry)
        attribute_errors = applying.blamed_on(entry)
    else:
        run_request = RunFlowTemplateRequest(template=entry.name, parameters_json=parameters_json)
        attribute_errors = template_values.errors_named_by_flag(request.param, request.params)
    run_request.run_time_ms = at_ms or 0  # 0 means now.
    run_request.dry_run = True
    with attribute_errors:
        await admin.run_flow_template(run_request)
    run_request.dry_run = False
    return run_request


async def start(admin: Admin, start_request: StartRequest) -> str:
    """Start the run, and return the ID of its job or flow."""
    if isinstance(start_request, RunFlowTemplateRequest):
        return (await admin.run_flow_template(start_request)).flow_id
    response = await admin.trigger_scheduler(start_request)
    return response.job_id or response.flow_id
