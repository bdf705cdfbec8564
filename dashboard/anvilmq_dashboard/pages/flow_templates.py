"""The list of flow templates, and the page for one template.

These pages call the broker sequentially. The broker's single-threaded engine would handle
concurrent calls in one long batch, which would delay its other work.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from starlette.responses import Response

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_dashboard.presentation import step_graph, template_steps
from anvilmq_dashboard.web.context import Context
from anvilmq_manifests import export, yaml_text
from anvilmq_operations.descriptions import flow_steps, run_parameters
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import flow_template_service_pb2 as template_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types

_PAGE_SIZE: Final = 20
_RECENT_RUNS: Final = 12
_MAX_CELLS: Final = 2_000


async def index(context: Context) -> Response:
    request = template_api.ListFlowTemplatesRequest(
        name_prefix=context.param("prefix"), page_size=_PAGE_SIZE, page_token=context.param("page")
    )
    page = await context.admin.list_flow_templates(request)
    rows = [
        (
            template,
            await _schedulers(context, template.name),
            await _recent_runs(context, template.name),
        )
        for template in page.templates
    ]
    return context.render("templates.html", page=page, rows=rows)


async def show(context: Context) -> Response:
    """Show a template's steps, a grid of their recent states, its schedulers and its manifest."""
    response = await context.admin.get_flow_template(
        template_api.GetFlowTemplateRequest(name=context.param("name"))
    )
    template = response.template
    recent = await _recent_runs(context, template.name)
    # The grid has a cell for each step of each run, so a large template shows fewer runs.
    max_runs = 1 + _MAX_CELLS // template.node_count
    runs: list[flow_api.FlowTree] = []
    for root in recent[:max_runs]:
        # The root of a graph runs no job itself, and its steps are one level below it. A tree of
        # jobs is read in full.
        is_graph = root.jobless
        request = flow_api.GetFlowRequest(
            job_id=root.job_id, depth=2 if is_graph else 30, max_children=1_000
        )
        with suppress(errors.NotFound):
            runs.append((await context.admin.get_flow(request)).root)
    # Present the template as a run that has not started, to reuse the code that draws runs.
    steps = flow_steps.in_running_order(template_steps.unstarted(template.root))
    summaries = await run_parameters.fetch(context.admin, [run.job.job_id for run in runs])
    return context.render(
        "template.html",
        definition=template,
        can_run=await can_run(context, template.name),
        drawing=step_graph.lay_out(steps),
        runs=runs,
        labels=run_parameters.labels(summaries),
        times=run_times.by_flow(summaries),
        grid=template_steps.grid(steps[:_MAX_CELLS], runs, context.info.now_at_ms),
        schedules=await _schedulers(context, template.name),
        yaml=_manifest(template),
    )


def _manifest(template: template_api.FlowTemplate) -> str:
    spec, omitted = export.template(template)
    notes = (
        f"# A manifest has no field for these options of the template: {', '.join(omitted)}\n"
        if omitted
        else ""
    )
    if template.HasField("owner"):
        notes += "# The broker does not store pods or requests. Read the resource with kubectl to see them.\n"
    header = {
        "apiVersion": "anvilmq.io/v1alpha1",
        "kind": "FlowTemplate",
        "metadata": {"name": template.name},
    }
    return notes + yaml_text.dump({**header, "spec": spec})


async def can_run(context: Context, name: str) -> bool:
    """Return whether a template exists, and the user may add jobs to all of its queues."""
    if name and context.can("produce"):
        with suppress(errors.NotFound, errors.PermissionDenied):
            response = await context.admin.get_flow_template(
                template_api.GetFlowTemplateRequest(name=name)
            )
            return all(context.can("produce", queue) for queue in response.queues)
    return False


async def _recent_runs(context: Context, name: str) -> Sequence[types.Job]:
    request = flow_api.ListFlowsRequest(template=name, page_size=_RECENT_RUNS)
    response = await context.admin.list_flows(request)
    return response.roots


async def _schedulers(context: Context, name: str) -> scheduler_api.ListSchedulersResponse:
    return await context.admin.list_schedulers(
        scheduler_api.ListSchedulersRequest(flow_template=name, page_size=5)
    )
