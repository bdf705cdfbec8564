"""Draws a flow in running order, with one line per step and a timeline."""

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_cli.flows import tree_views
from anvilmq_cli.output import job_views
from anvilmq_cli.output.tables import one_line, truncate, width
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps
from anvilmq_operations.descriptions.flow_steps import FlowStep
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import types_pb2 as types

TIMELINE_WIDTH: Final = 16
_MAX_ARROWS: Final = 3
_HEADER: Final = ("STEP", "STATE", "TIME", "TIMELINE", "DETAILS")


def lines(root: flows.FlowTree, now_ms: int, *, fold: bool = True) -> list[str]:
    """Return a title and a table of the steps. With `fold`, only the first failed or held items of
    a loop are listed.
    """
    steps = list(flow_steps.outline(root, fold=fold))
    start, length = flow_steps.time_range(root, steps, now_ms)
    finished = {(*step.parents, step.name) for step in steps if step.job.finished_at_ms}
    rows: list[Sequence[str]] = [_HEADER]
    for step in steps:
        job_id = step.job.job_id if step.is_item or step.job.blocked.reason else ""
        details = f"{_details(step, finished, now_ms)}  {job_id}".strip()
        rows.append(
            (
                "  " * len(step.parents) + _label(step),
                *_progress(step, start, length, now_ms),
                details,
            )
        )
    widths = [max(width(row[column]) for row in rows) for column in range(len(_HEADER))]
    padded = (
        [cell + " " * (size - width(cell)) for cell, size in zip(row, widths, strict=True)]
        for row in rows
    )
    table = ["  ".join(cells).rstrip() for cells in padded]
    job, unread = root.job, root.job.child_count - len(root.children)
    facts = (
        job.name,
        flow_steps.describe_flow(root),
        time_text.short(length),
        job.job_id,
        _deadline(root, now_ms),
    )
    title = "  ".join(map(one_line, filter(None, facts)))
    return [
        title,
        *table,
        *([f"… {unread} more not fetched (increase --max-children or --depth)"] if unread else []),
    ]


def definition_lines(graph: types.Graph) -> list[str]:
    """Describe the steps of a template in the order in which they are listed."""
    steps = [f"{step.name}  {', '.join(_definition(step))}" for step in graph.steps]
    steps += [
        f"{step.name}  {', '.join(_definition(step))}, clean-up" for step in graph.finally_steps
    ]
    steps += [f"(the result is {truncate(graph.result_json, 100)})"] if graph.result_json else []
    limits = {
        "the steps time out": graph.timeout_ms,
        "clean-up times out": graph.finally_timeout_ms,
    }
    return [
        *steps,
        *(f"({subject} after {time_text.exact(ms)})" for subject, ms in limits.items() if ms),
    ]


def _definition(step: types.Step) -> Iterator[str]:
    if step.HasField("template"):
        yield f"template {step.template.name}"
    else:
        yield "signal" if step.HasField("signal") else f"{step.job.queue}/{step.job.name}"
    if step.depends_on:
        yield f"after {' and '.join(step.depends_on)}"
    if step.for_each_json:
        yield f"for each {truncate(step.for_each_json, 60)}"
    if step.HasField("max_failures"):
        yield f"up to {step.max_failures} can fail"
    if step.run_if > types.RUN_IF_SUCCEEDED:
        yield f"run if {proto_values.enum_label(types.RunIf, step.run_if)}"
    if step.HasField("when"):
        parts = (
            " and ".join(_comparisons(when))
            for when in step.when.all or step.when.any or [step.when]
        )
        yield f"when {(' or ' if step.when.any else ' and ').join(parts)}"
    if step.optional:
        yield "optional"


def _comparisons(when: types.StepCondition) -> Iterator[str]:
    if options := ", ".join(when.in_json or when.not_in_json):
        yield f"{when.value_json} {'in' if when.in_json else 'not in'} [{options}]"
    bounds = {">": when.greater_than_json, "<": when.less_than_json}
    yield from (f"{when.value_json} {sign} {bound}" for sign, bound in bounds.items() if bound)


def _label(step: FlowStep) -> str:
    shown, others = ", ".join(step.after[:_MAX_ARROWS]), len(step.after) - _MAX_ARROWS
    before = f"{shown} and {others} more" if others > 0 else shown
    return one_line(f"{step.name} ← {before}" if before else step.label)


def _deadline(node: flows.FlowTree, now_ms: int) -> str:
    if not node.job.expires_at_ms or node.job.finished_at_ms or not node.job.jobless:
        return ""
    if flow_steps.awaits_slot(node.job):
        return job_reasons.describe_slot_wait(node.job.wait)
    subject = "clean-up " if flow_steps.is_cleaning_up(node) else ""
    return f"{subject}times out in {time_text.short(max(0, node.job.expires_at_ms - now_ms))}"


def _progress(step: FlowStep, start: int, length: int, now_ms: int) -> tuple[str, str, str]:
    """Return the state, the duration and the bar in the timeline."""
    if (span := step.span(now_ms)) is None:
        return step.phase, "", "·" * TIMELINE_WIDTH
    first, last = (
        min(TIMELINE_WIDTH - 1, (at_ms - start) * TIMELINE_WIDTH // length) for at_ms in span
    )
    bar = ("·" * first + "█" * (last - first + 1)).ljust(TIMELINE_WIDTH, "·")
    return step.status, time_text.short(span[1] - span[0]), bar


def _details(step: FlowStep, finished: set[tuple[str, ...]], now_ms: int) -> str:
    """Return the text of a step's DETAILS column. `finished` has the paths of finished steps."""
    info = step.node.step
    facts = []  # Empty strings are dropped at the end.
    if info.cleanup:
        facts.append("clean-up")
    if info.template and not step.is_item:
        facts.append(f"template {info.template}")
    facts += [step.items, _deadline(step.node, now_ms)]
    if step.node.HasField("decision"):
        decision = step.node.decision
        description = flow_steps.describe_decision(decision)
        facts.append(f"{description} at {_iso_seconds(decision.decided_at_ms)}")
    facts += _explain_phase(step, finished)
    if step.job.attempt > 1:
        facts.append(f"attempt {step.job.attempt}")
    text = ", ".join(fact for fact in facts if fact)
    return truncate(one_line(text), tree_views.MAX_REASON_LENGTH)


def _explain_phase(step: FlowStep, finished: set[tuple[str, ...]]) -> list[str]:
    """Return phrases, possibly empty, that say what a step is waiting for or why it ended.

    `finished` has the path of each finished step, as its parents' names followed by its own.
    """
    job = step.job
    if step.phase == "pending":
        unfinished = [name for name in step.after if (*step.parents, name) not in finished]
        if len(unfinished) == 1:
            return [f"waiting for {unfinished[0]}"]
        if unfinished:
            return [f"waiting for {unfinished[0]} and {len(unfinished) - 1} more"]
    if step.phase == "awaiting_signal":
        return [f"run `anvilmq flow approve {job.flow_id} {step.path}`"]
    if job.blocked.reason:
        return [job_reasons.describe_blocked(job.blocked)]
    if step.phase == "skipped":
        return [job.finish_message.removeprefix("skipped ")]
    if step.phase == "completed" and job.finish_message:
        return [f"{_iso_seconds(job.finished_at_ms)} {job.finish_message}"]
    if step.phase in ("failed", "cancelled"):
        phrases = ["optional"] if step.node.step.optional else []
        message = job.finish_message or job_views.reason_text(job)
        # The caller already shows the decision on a rejected approval.
        repeats_decision = message == "rejected" and step.node.decision.decided_at_ms
        if not repeats_decision:
            phrases.append(message)
        return phrases
    return []


def _iso_seconds(at_ms: int) -> str:
    """Format a time as ISO 8601, rounded down to a whole second."""
    return time_text.iso(at_ms // 1_000 * 1_000)
