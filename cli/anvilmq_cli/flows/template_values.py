"""Handles the options of a template's run, and prints rendered templates."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from anvilmq.errors import CallError
from anvilmq.management import run_times
from anvilmq.rpc import proto_values
from anvilmq_cli.exits import UsageError
from anvilmq_cli.flows import views
from anvilmq_cli.input import times, values

if TYPE_CHECKING:
    from collections.abc import Iterator

    from anvilmq_cli.context import Cli
    from anvilmq_proto.v1.types_pb2 import FlowNode


@contextmanager
def errors_named_by_flag(pairs: list[str] | None, params_json: str | None) -> Iterator[None]:
    """Report the broker's errors about parameters under the flag that supplied them, instead of the
    request field.
    """
    try:
        yield
    except CallError as error:
        if (problem := error.fields.get("parameters_json")) is not None:
            in_pairs = error.metadata.get("parameter") in values.pairs("--param", pairs)
            # Blame --params only if it was given and the faulty parameter did not come from
            # --param.
            flag = "--param" if in_pairs or params_json is None else "--params"
            error.fields = {flag: problem.removeprefix("parameters_json: ")}
        for field, flag in (("run_time_ms", "--at"), ("time_zone", "--time-zone")):
            if field in error.fields:
                error.fields = {flag: error.fields[field].removeprefix(f"{field}: ")}
        raise


def run_time_ms(at: str | None, time_zone: str | None, now_ms: int) -> int:
    """Return --at in Unix milliseconds, or 0 if it is unset, which means now. Raises UsageError."""
    moment = None if at is None else times.parse("--at", at, now_ms).in_zone(time_zone or "")
    try:
        return run_times.to_request_ms(moment, time_zone or "")
    except run_times.InvalidOption as error:
        flag = "--at" if error.option == "at" else "--time-zone"
        raise UsageError(flag, error.problem) from None


def print_tree(cli: Cli, root: FlowNode) -> None:
    """Print a rendered template, including each job's payload."""
    if not cli.printer.format.is_table:
        cli.printer.value({"root": cli.printer.as_json(root)})
        return
    for line in views.tree_lines(root):
        cli.terminal.out(line)
    steps = [
        (step.name, step.job)
        for step in (*root.graph.steps, *root.graph.finally_steps)
        if step.HasField("job")
    ]
    for name, job in steps or [(node.key or "root", node.job) for node in proto_values.walk(root)]:
        cli.terminal.out(f"{name}: {job.data.decode(errors='replace') or 'no data'}")
