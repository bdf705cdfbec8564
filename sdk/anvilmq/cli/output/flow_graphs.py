"""Draws a flow in running order, with one line per step and a timeline."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq.cli.output import flow_trees, job_views
from anvilmq.cli.output.tables import one_line, truncate
from anvilmq.tooling import flow_steps, proto_values, time_text
from anvilmq.tooling.flow_steps import FlowStep
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types

TIMELINE_WIDTH: Final = 16
_MAX_ARROWS: Final = 3
_MAX_FAILED_ITEMS: Final = 5
_HEADER: Final = ("STEP", "STATE", "TIME", "TIMELINE", "DETAILS")


def lines(root: flows.FlowTree, now_ms: int, *, fold: bool = True) -> list[str]:
    """Return a title and a table of the steps. With `fold`, only the first failed items of a loop are listed."""
    steps = flow_steps.in_running_order(root)
    start, length = flow_steps.time_range(root, steps, now_ms)
    finished = {step.name for step in steps if step.job.finished_at_ms}
    rows: list[Sequence[str]] = [_HEADER]
    for step in steps:
        rows.append((_label(step), *_progress(step, start, length, now_ms), _details(step, finished, now_ms)))
        items = [FlowStep(child.job.node_key, child, ()) for child in step.node.children if step.node.step.kind]
        for item in [item for item in items if item.phase == "failed"][:_MAX_FAILED_ITEMS] if fold else items:
            details = f"{_details(item, finished, now_ms)}  {item.job.job_id}".strip()
            rows.append((f"  [{one_line(item.name)}]", *_progress(item, start, length, now_ms), details))
    widths = [max(len(row[column]) for row in rows) for column in range(len(_HEADER))]
    table = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
    job, unread = root.job, root.job.child_count - len(root.children)
    state = job_views.state_text(job) if job.finished_at_ms else "running"
    title = f"{one_line(job.name)}  {state}  {time_text.short(length)}  {one_line(job.job_id)}"
    return [title, *table, *([f"… {unread} more not fetched (increase --max-children or --depth)"] if unread else [])]


def definition_lines(graph: types.Graph) -> list[str]:
    """Describe the steps of a template in the order in which they are listed."""
    return [f"{step.name}  {', '.join(_definition(step))}" for step in graph.steps]


def _definition(step: types.Step) -> Iterator[str]:
    yield "signal" if step.HasField("signal") else f"{step.job.queue}/{step.job.name}"
    if step.depends_on:
        yield f"after {' and '.join(step.depends_on)}"
    if step.for_each_json:
        yield f"for each {truncate(step.for_each_json, 60)}"
    if step.run_if > types.RUN_IF_SUCCEEDED:
        yield f"run if {proto_values.enum_label(types.RunIf, step.run_if)}"
    if step.HasField("when"):
        options = ", ".join(step.when.in_json or step.when.not_in_json)
        yield f"when {step.when.value_json} {'in' if step.when.in_json else 'not in'} [{options}]"
    if step.optional:
        yield "optional"


def _label(step: FlowStep) -> str:
    shown, others = ", ".join(step.after[:_MAX_ARROWS]), len(step.after) - _MAX_ARROWS
    before = f"{shown} and {others} more" if others > 0 else shown
    return one_line(f"{step.name} ← {before}" if before else step.name)


def _progress(step: FlowStep, start: int, length: int, now_ms: int) -> tuple[str, str, str]:
    """Return the state, the duration and the bar in the timeline."""
    if (span := step.span(now_ms)) is None:
        return step.phase, "", "·" * TIMELINE_WIDTH
    first, last = (min(TIMELINE_WIDTH - 1, (at_ms - start) * TIMELINE_WIDTH // length) for at_ms in span)
    bar = ("·" * first + "█" * (last - first + 1)).ljust(TIMELINE_WIDTH, "·")
    return step.phase, time_text.short(span[1] - span[0]), bar


def _details(step: FlowStep, finished: set[str], now_ms: int) -> str:
    job, facts = step.job, [step.items]
    if step.phase == "pending" and (waiting := [name for name in step.after if name not in finished]):
        facts.append(f"waiting for {waiting[0]}" + (f" and {len(waiting) - 1} more" if len(waiting) > 1 else ""))
    elif step.phase == "awaiting_signal":
        facts.append(f"times out in {time_text.short(job.expires_at_ms - now_ms)}" if job.expires_at_ms else "")
        facts.append(f"run `anvilmq flow approve {job.flow_id} {step.name}`")
    elif step.phase == "skipped":
        facts.append(job.finish_message.removeprefix("skipped "))
    elif step.phase in ("failed", "cancelled"):
        facts += ["optional" if step.node.step.optional else "", job.finish_message or job_views.reason_text(job)]
    if job.attempt > 1:
        facts.append(f"attempt {job.attempt}")
    return truncate(one_line(", ".join(filter(None, facts))), flow_trees.MAX_REASON_LENGTH)
