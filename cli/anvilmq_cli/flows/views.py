"""Table columns and detail fields for flows and templates."""

from collections.abc import Mapping

from anvilmq.management import job_reasons, run_times
from anvilmq.rpc import proto_values
from anvilmq_cli.flows import graph_views
from anvilmq_cli.output import job_views
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_template_service_pb2 import UPDATE_POLICY_NEW_RUNS

_FINISHED = ("completed", "failed", "cancelled")


def counts_text(counts: types.JobCounts) -> str:
    """Format the nonzero state counts, such as "3 completed, 1 active"."""
    return ", ".join(f"{count} {field.name}" for field, count in counts.ListFields())


def progress_text(counts: types.JobCounts) -> str:
    """Format the number of finished jobs and the total, such as "3/7"."""
    by_state = {field.name: int(count) for field, count in counts.ListFields()}
    return f"{sum(by_state.get(name, 0) for name in _FINISHED)}/{sum(by_state.values())}"


def _parameters_text(flow: flows.FlowSummary) -> str:
    values = {
        **flow.parameters,
        **{name: f"{value} (default)" for name, value in flow.defaults.items()},
    }
    return "\n".join(f"{name}={value}" for name, value in sorted(values.items()))


def summary(now_ms: int, root: types.Job) -> View[flows.FlowSummary]:
    """Return the view for `flow get`."""
    return View(
        columns=(),
        details=lambda flow: [
            ("Id", flow.flow_id),
            ("Template", flow.template),
            ("Version", flow.template_version),
            ("For", run_times.describe(flow.run_time)),
            ("Parameters", _parameters_text(flow)),
            ("State", _state_text(flow)),
            ("Reason", job_views.reason_text(flow)),
            (
                "Waiting",
                job_reasons.explain_wait(root, now_ms) if flow_steps.awaits_slot(root) else "",
            ),
            ("Progress", f"{progress_text(flow.counts)} nodes"),
            ("Nodes", counts_text(flow.counts)),
            ("Created", time_text.relative(flow.created_at_ms, now_ms)),
            ("Started", time_text.relative(flow.started_at_ms, now_ms)),
            ("Finished", time_text.relative(flow.finished_at_ms, now_ms)),
        ],
        name=lambda flow: flow.flow_id,
    )


def roots(
    now_ms: int,
    parameters: Mapping[str, str],
    times: Mapping[str, str],
    failed_steps: Mapping[str, str],
) -> View[types.Job]:
    """Return the view for `flow list`, which shows each flow's root job.

    The mappings give the text of each flow's parameters, run time and failed step, by its ID.
    """
    return View(
        columns=(
            Column("ID", lambda job: job.job_id),
            Column("QUEUE", lambda job: job.queue),
            Column("NAME", lambda job: job.name),
            Column("STATE", _root_state_text),
            Column("AGE", lambda job: time_text.age(job.created_at_ms, now_ms)),
            Column("FOR", lambda job: times.get(job.job_id, "")),
            Column("FAILED STEP", lambda job: failed_steps.get(job.job_id, "")),
            Column("PARAMETERS", lambda job: parameters.get(job.job_id, "")),
            Column("PENDING", lambda job: str(job.pending_children or ""), wide=True),
            Column(
                "REASON",
                lambda job: proto_values.enum_label(types.FinishReason, job.finish_reason),
                wide=True,
            ),
            Column("KEY", lambda job: job.idempotency_key, wide=True),
            Column("SCHEDULE", lambda job: job.scheduler, wide=True),
        ),
        name=lambda job: job.job_id,
    )


def template(now_ms: int) -> View[templates.FlowTemplate]:
    """Return the view for `flow template get` and `flow template list`."""
    return View(
        columns=(
            Column("NAME", lambda template: template.name),
            Column("NODES", lambda template: str(template.node_count)),
            Column(
                "PARAMETERS",
                lambda template: ",".join(parameter.name for parameter in template.parameters),
            ),
            Column("OWNER", proto_values.owner_text),
            Column("AGE", lambda template: time_text.age(template.created_at_ms, now_ms)),
            Column("LAST RUN", lambda template: _last_run(template.last_run, now_ms)),
            Column(
                "UPDATED", lambda template: time_text.age(template.updated_at_ms, now_ms), wide=True
            ),
            Column("HASH", lambda template: template.content_hash, wide=True),
        ),
        details=lambda template: [
            ("Name", template.name),
            ("Description", template.description),
            ("Parameters", "\n".join(_parameter(parameter) for parameter in template.parameters)),
            ("Nodes", str(template.node_count or "")),
            (
                "Steps" if template.root.HasField("graph") else "Tree",
                "\n".join(tree_lines(template.root)),
            ),
            ("Version", template.version),
            (
                "Updates",
                "new runs only" if template.update_policy == UPDATE_POLICY_NEW_RUNS else "all runs",
            ),
            ("Concurrency", flow_steps.describe_concurrency(template)),
            ("Waiting runs", str(template.runs.waiting or "")),
            ("Uncounted runs", str(template.runs.uncounted or "")),
            ("Old runs", str(template.runs.outdated or "")),
            ("Warnings", "\n".join(template.warnings)),
            ("Owner", proto_values.owner_text(template)),
            ("Last run", _last_run(template.last_run, now_ms)),
            ("Hash", template.content_hash),
            ("Created", time_text.relative(template.created_at_ms, now_ms)),
            ("Updated", time_text.relative(template.updated_at_ms, now_ms)),
        ],
        name=lambda template: template.name,
    )


def upserted() -> View[templates.UpsertFlowTemplateResponse]:
    """Return the view for `flow template apply`."""
    return View(
        columns=(
            Column("NAME", lambda response: response.template.name),
            Column(
                "OUTCOME",
                lambda response: proto_values.enum_label(types.UpsertOutcome, response.outcome),
            ),
            Column("NODES", lambda response: str(response.template.node_count)),
        ),
        name=lambda response: response.template.name,
    )


def tree_lines(node: types.FlowNode, head: str = "", indent: str = "") -> list[str]:
    """Draw a template's nodes as a tree, or list its steps."""
    if node.HasField("graph"):
        return graph_views.definition_lines(node.graph)
    policy = proto_values.enum_label(types.ChildFailurePolicy, node.on_failure)
    parts = [
        f"{node.key}  " if node.key else "",
        f"{node.job.queue}/{node.job.name}",
        f"  {policy}" if policy else "",
    ]
    lines = [f"{head}{''.join(parts)}"]
    for index, child in enumerate(node.children):
        is_last = index == len(node.children) - 1
        lines += tree_lines(
            child,
            f"{indent}{'└─ ' if is_last else '├─ '}",
            f"{indent}{'   ' if is_last else '│  '}",
        )
    return lines


def _root_state_text(root: types.Job) -> str:
    return "awaiting_slot" if flow_steps.awaits_slot(root) else _state_text(root)


def _state_text(flow: types.Job | flows.FlowSummary) -> str:
    return "awaiting_approval" if flow.waiting_approvals else job_views.state_text(flow)


def _parameter(parameter: templates.FlowParameter) -> str:
    kind = proto_values.enum_label(templates.ParameterType, parameter.type) or "string"
    default = f" = {parameter.default_json}" if parameter.HasField("default_json") else ", required"
    allowed = f", one of {', '.join(parameter.enum_json)}" if parameter.enum_json else ""
    return f"{parameter.name}: {kind}{default}{allowed}{f' ({parameter.description})' if parameter.description else ''}"


def _last_run(run: types.LastRun, now_ms: int) -> str:
    state = proto_values.enum_label(types.JobState, run.state)
    return state and f"{state} {time_text.age(run.finished_at_ms, now_ms)} ago"
