"""Shows the runs of graphs that a retry by filter would repair."""

from collections.abc import Sequence
from typing import Final

from anvilmq.management import retry_plans, run_times
from anvilmq_cli.output.tables import Column, print_table
from anvilmq_cli.output.terminal import Terminal
from anvilmq_proto.v1.flow_service_pb2 import RunTime
from anvilmq_proto.v1.job_service_pb2 import PlannedRun


def _time(run: PlannedRun) -> str:
    return run_times.describe(RunTime(at_ms=run.run_time_ms, time_zone=run.time_zone))


def _steps(run: PlannedRun) -> str:
    return "none" if run.skip_reason else retry_plans.list_names(run.steps, run.step_count)


_COLUMNS: Final = (
    Column[PlannedRun]("FLOW", lambda run: run.flow_id),
    Column[PlannedRun]("NAME", lambda run: run.name),
    Column[PlannedRun]("RUN TIME", _time),
    Column[PlannedRun]("STEPS", _steps),
)


def print_runs(terminal: Terminal, runs: Sequence[PlannedRun]) -> None:
    """Print a table of the runs with their times and steps."""
    if runs:
        print_table(terminal, _COLUMNS, runs)


def warn_of_skipped(terminal: Terminal, runs: Sequence[PlannedRun]) -> None:
    """Say why each run that cannot be retried is skipped."""
    for run in runs:
        if run.skip_reason:
            terminal.error(f"warning: skipping flow {run.flow_id}: {run.skip_reason}")
