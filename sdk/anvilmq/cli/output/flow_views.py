"""How flows and templates are shown."""

from __future__ import annotations

from anvilmq import _times, _words
from anvilmq.cli.output import job_views
from anvilmq.cli.output.printer import Shape
from anvilmq.cli.output.tables import Column
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import types_pb2 as types

_ENDED = ("completed", "failed", "cancelled")


def counts_text(counts: types.JobCounts) -> str:
    """How many nodes are in which state, those that there are: "3 completed, 1 active"."""
    return ", ".join(f"{count} {field.name}" for field, count in counts.ListFields())


def progress_text(counts: types.JobCounts) -> str:
    """How many of all nodes have ended: "3/7"."""
    told = {field.name: int(count) for field, count in counts.ListFields()}
    return f"{sum(told.get(name, 0) for name in _ENDED)}/{sum(told.values())}"


def summary(now_ms: int) -> Shape[flows.FlowSummary]:
    """A flow in short."""
    return Shape(
        columns=(
            Column("ID", lambda it: it.flow_id),
            Column("STATE", job_views.state_of),
            Column("ENDED", lambda it: progress_text(it.counts)),
            Column("AGE", lambda it: _times.age(it.created_at_ms, now_ms)),
        ),
        details=lambda it: [
            ("Id", it.flow_id),
            ("State", job_views.state_of(it)),
            ("Reason", job_views.reason_of(it)),
            ("Ended", f"{progress_text(it.counts)} nodes"),
            ("Nodes", counts_text(it.counts)),
            ("Created", _times.relative(it.created_at_ms, now_ms)),
            ("Started", _times.relative(it.started_at_ms, now_ms)),
            ("Finished", _times.relative(it.finished_at_ms, now_ms)),
        ],
        name=lambda it: it.flow_id,
    )


def roots(now_ms: int) -> Shape[types.Job]:
    """A flow by its root."""
    return Shape(
        columns=(
            Column("ID", lambda job: job.job_id),
            Column("QUEUE", lambda job: job.queue),
            Column("NAME", lambda job: job.name),
            Column("STATE", job_views.state_of),
            Column("AGE", lambda job: _times.age(job.created_at_ms, now_ms)),
            Column("PENDING", lambda job: str(job.pending_children or ""), wide=True),
            Column("REASON", lambda job: _words.shown(types.FinishReason, job.finish_reason), wide=True),
            Column("KEY", lambda job: job.idempotency_key, wide=True),
            Column("SCHEDULE", lambda job: job.scheduler, wide=True),
        ),
        details=lambda job: job_views.details(job, now_ms),
        name=lambda job: job.job_id,
    )


def template(now_ms: int) -> Shape[templates.FlowTemplate]:
    """A template; its tree stands in the formats for programs."""
    return Shape(
        columns=(
            Column("NAME", lambda it: it.name),
            Column("NODES", lambda it: str(it.node_count)),
            Column("PARAMETERS", lambda it: ",".join(parameter.name for parameter in it.parameters)),
            Column("OWNER", _owner),
            Column("AGE", lambda it: _times.age(it.created_at_ms, now_ms)),
            Column("UPDATED", lambda it: _times.age(it.updated_at_ms, now_ms), wide=True),
            Column("HASH", lambda it: it.content_hash, wide=True),
        ),
        details=lambda it: [
            ("Name", it.name),
            ("Description", it.description),
            ("Parameters", "\n".join(_parameter(parameter) for parameter in it.parameters)),
            ("Nodes", str(it.node_count or "")),
            ("Tree", "\n".join(tree_lines(it.root))),
            ("Owner", _owner(it)),
            ("Hash", it.content_hash),
            ("Created", _times.relative(it.created_at_ms, now_ms)),
            ("Updated", _times.relative(it.updated_at_ms, now_ms)),
        ],
        name=lambda it: it.name,
    )


def upserted() -> Shape[templates.UpsertFlowTemplateResponse]:
    """What `flow template apply` came to."""
    return Shape(
        columns=(
            Column("NAME", lambda it: it.template.name),
            Column("OUTCOME", lambda it: _words.shown(types.UpsertOutcome, it.outcome)),
            Column("NODES", lambda it: str(it.template.node_count)),
        ),
        details=lambda _: [],
        name=lambda it: it.template.name,
    )


def tree_lines(node: types.FlowNode, head: str = "", indent: str = "") -> list[str]:
    """A tree that is not added yet."""
    policy = _words.shown(types.ChildFailurePolicy, node.on_failure)
    told = [f"{node.key}  " if node.key else "", f"{node.job.queue}/{node.job.name}", f"  {policy}" if policy else ""]
    found = [f"{head}{''.join(told)}"]
    for place, child in enumerate(node.children):
        is_last = place == len(node.children) - 1
        found += tree_lines(child, f"{indent}{'└─ ' if is_last else '├─ '}", f"{indent}{'   ' if is_last else '│  '}")
    return found


def _parameter(it: templates.FlowParameter) -> str:
    kind = _words.shown(templates.ParameterType, it.type) or "string"
    default = f" = {it.default_json}" if it.HasField("default_json") else ", required"
    allowed = f", one of {', '.join(it.enum_json)}" if it.enum_json else ""
    return f"{it.name}: {kind}{default}{allowed}{f' ({it.description})' if it.description else ''}"


def _owner(it: templates.FlowTemplate) -> str:
    return f"{it.owner.kind} {it.owner.namespace}/{it.owner.name}" if it.HasField("owner") else ""
