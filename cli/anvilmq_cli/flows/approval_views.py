"""Table columns and detail fields for approvals."""

from collections.abc import Iterable

from anvilmq.rpc import proto_values
from anvilmq_cli.output import job_views
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column, one_line
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import Approval, StepData


def view(now_ms: int) -> View[Approval]:
    """Return the view for `flow approvals`."""
    return View(
        columns=(
            Column("FLOW", lambda approval: approval.flow_id),
            Column("NAME", lambda approval: approval.flow_name),
            Column("STEP", _step),
            Column("WAITING", lambda approval: time_text.age(approval.started_at_ms, now_ms)),
            Column(
                "TIME LEFT",
                lambda one: (
                    time_text.short(one.expires_at_ms - now_ms) if one.expires_at_ms else ""
                ),
            ),
            Column("QUEUE", lambda approval: approval.queue, wide=True),
            Column("LABELS", lambda one: job_views.pairs_text(one.flow_labels), wide=True),
        ),
        details=lambda approval: [
            ("Step", _step(approval)),
            ("Flow", f"{approval.flow_name} {approval.flow_id}"),
            ("Labels", job_views.pairs_text(approval.flow_labels)),
            ("Waiting since", time_text.relative(approval.started_at_ms, now_ms)),
            ("Times out", time_text.relative(approval.expires_at_ms, now_ms)),
            ("Decide with", f"--if-started-at {approval.started_at_ms}"),
            ("Results", _lines(approval.inputs, as_results=True)),
            ("Next steps", _lines(approval.next_steps, as_results=False)),
            (
                "Note",
                "some steps are not shown; see `anvilmq flow steps`" if approval.truncated else "",
            ),
        ],
        name=lambda approval: approval.job_id,
    )


def _step(approval: Approval) -> str:
    return (
        f"{approval.step} ({flow_steps.item_name(approval.item_json)})"
        if approval.item_json
        else approval.step
    )


def _lines(steps: Iterable[StepData], *, as_results: bool) -> str:
    def describe(step: StepData) -> str:
        if as_results and step.state != types.JOB_STATE_COMPLETED:
            return f"no result ({proto_values.enum_label(types.JobState, step.state)})"
        if step.omitted:
            return f"not shown; see `anvilmq job get {step.job_id}`"
        return one_line(job_views.payload_text(step.data, step.content_type)) or "null"

    return "\n".join(f"{step.step}: {describe(step)}" for step in steps)
