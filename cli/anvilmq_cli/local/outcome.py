"""Prints how a run of `anvilmq try` has ended: a table of its steps, and its result or failure."""

from collections.abc import Iterator, Mapping
from typing import Final

from anvilmq.management import retry_plans
from anvilmq.rpc import proto_values
from anvilmq_cli import exits
from anvilmq_cli.calls import results
from anvilmq_cli.context import Cli
from anvilmq_cli.local import wrapping
from anvilmq_cli.local.reporting import StepPrinter
from anvilmq_cli.output import job_views, tables
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps
from anvilmq_operations.descriptions.flow_steps import FlowStep
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import FlowTree

_HEADER: Final = ("STEP", "STATE", "TIME", "DETAILS")
_GAP: Final = "  "
_MAX_LABEL_WITH_ARROW: Final = 32


def print_steps(
    cli: Cli, root: FlowTree, printer: StepPrinter, stubbed: Mapping[str, str], kept: set[str]
) -> None:
    """Print the errors that have not been shown yet, and then the final state of each step.

    Args:
        stubbed: The path of each job that a stub replaced, by the job's ID.
        kept: The IDs of the jobs that an earlier command completed.
    """
    for step in failed_steps(root):
        if step.job.job_id not in printer.explained_jobs:
            printer.print_message(step.path, f"error: {_reason(step.job)}")
    # A resumed run counts only this command's time.
    started_at_ms = max(root.job.created_at_ms, printer.created_at_ms)
    duration = time_text.short(root.job.finished_at_ms - started_at_ms)
    cli.terminal.note(_GAP.join([root.job.name, flow_steps.describe_flow(root), duration]))
    rows = [_HEADER]
    for step in flow_steps.outline(root):
        span = step.span(cli.now_ms())
        time = "" if span is None else time_text.short(span[1] - span[0])
        details = ", ".join(filter(None, _details(step, stubbed, kept)))
        rows.append((_label(step), step.phase, time, details))
    for line in _lay_out(rows, wrapping.columns(cli.terminal)):
        cli.terminal.note(line)


def print_result(cli: Cli, job: types_pb2.Job, root: FlowTree | None, printer: StepPrinter) -> int:
    """Print a run's result to stdout, or where it failed to stderr, and return the exit code."""
    if job.state == types_pb2.JOB_STATE_COMPLETED:
        return results.print_outcome(cli, job)
    if not cli.printer.format.is_table:
        cli.printer.one(job, job_views.view(cli.now_ms()))
    steps = [] if root is None else failed_steps(root)
    paths = [step.path for step in steps if not step.node.step.optional]
    message = f"error: {job.name} {FlowStep('', FlowTree(job=job), ()).phase}"
    if job.finish_reason == types_pb2.FINISH_REASON_CHILD_FAILED and paths:
        message += f" in {retry_plans.list_names(paths)}"
    elif job.job_id not in printer.explained_jobs:
        message += f": {_reason(job)}"
    cli.terminal.error(wrapping.fit(cli.terminal, message))
    return exits.FAILED


def failed_steps(root: FlowTree) -> list[FlowStep]:
    """Return the steps that have failed themselves, and not through a step inside them."""
    return [
        step
        for step in flow_steps.descendants(root)
        if step.phase == "failed" and step.job.finish_reason != types_pb2.FINISH_REASON_CHILD_FAILED
    ]


def _reason(job: types_pb2.Job) -> str:
    """Return why a job ended, in words."""
    label = proto_values.enum_label(types_pb2.FinishReason, job.finish_reason)
    return job.finish_message or label.replace("_", " ")


def _label(step: FlowStep) -> str:
    """Return a step's indented name, with the steps that it waits for if they fit."""
    name = "  " * len(step.parents) + tables.one_line(step.label)
    with_arrow = f"{name} ← {', '.join(step.after)}"
    if step.after and len(with_arrow) <= _MAX_LABEL_WITH_ARROW:
        return with_arrow
    return tables.truncate(name, _MAX_LABEL_WITH_ARROW) if step.is_item else name


def _details(step: FlowStep, stubbed: Mapping[str, str], kept: set[str]) -> Iterator[str]:
    """Yield the facts about a step. Its error is left out, because it has been printed."""
    job = step.job
    if job.job_id in stubbed:
        yield "stubbed"
    if step.is_loop:
        yield step.items
        yield _stubbed_items(step, stubbed)
    if job.job_id in kept:
        yield "not repeated"
    if step.node.step.cleanup:
        yield "clean-up"
    if step.node.HasField("decision"):
        yield flow_steps.describe_decision(step.node.decision)
    if step.phase == "skipped":
        yield job.finish_message.removeprefix("skipped ")
    if step.phase == "failed" and step.node.step.optional:
        yield "optional"
    if job.attempt > 1:
        yield f"attempt {job.attempt}"


def _stubbed_items(loop: FlowStep, stubbed: Mapping[str, str]) -> str:
    """Describe the stubs inside a loop, because the table leaves out most of its items."""
    prefix = f"{loop.path}."
    inner_paths = [
        path.removeprefix(prefix).split(".") for path in stubbed.values() if path.startswith(prefix)
    ]
    if not inner_paths:
        return ""
    if not loop.node.step.template:
        is_whole_loop = len(inner_paths) == loop.job.child_count
        return "all stubbed" if is_whole_loop else f"{len(inner_paths)} stubbed"
    names = {".".join(key for key in path if not key.isdecimal()) for path in inner_paths}
    return f"stubbed: {' '.join(sorted(names))}"


def _lay_out(rows: list[tuple[str, str, str, str]], columns: int) -> Iterator[str]:
    """Align the columns, and wrap the last one to the width that remains."""
    widths = [max(tables.width(row[column]) for row in rows) for column in range(3)]
    for *cells, details in rows:
        start = ""
        for cell, width in zip(cells, widths, strict=True):
            start += cell + " " * (width - tables.width(cell)) + _GAP
        indent = tables.width(start)
        first, *others = wrapping.wrap(details, columns - indent) or [""]
        yield (start + first).rstrip()
        for line in others:
            yield " " * indent + line
