"""Prints what the steps of a local run do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from anvilmq.admin import Admin
from anvilmq.context import Job
from anvilmq.local.runner import Listener
from anvilmq.outcomes import HandlerFailed
from anvilmq.tooling import yaml_text
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.logs import LogPrinter
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.output.terminal import Terminal
from anvilmq_proto.v1 import types_pb2


class StepPrinter(Listener):
    """Prints each log line as `STEP | LINE`, as the local runner produces it. `Terminal.error` writes to stderr.

    Attributes:
        echoed_jobs: The IDs of the jobs whose logs the runner passes to `logged`.
    """

    def __init__(self, terminal: Terminal, plan: Plan) -> None:
        self._terminal = terminal
        self._shows_pods = plan.flags["show_pods"]
        self.echoed_jobs: set[str] = set()
        # The column of paths fits every step that runs a job.
        self._width = max((len(step.path) for step in plan.steps if step.target), default=0)

    def started(self, job: Job) -> None:
        """Note that the runner has started a job, and will pass its log lines to `logged`.

        The broker stores the same lines, so `OtherLogs`, which prints the broker's logs, must skip this job.
        """
        self.echoed_jobs.add(job.id)

    def logged(self, step: str, line: str, level: str) -> None:
        """Print a line after its step's padded path. With --quiet, print only warnings and errors."""
        self._width = max(self._width, len(step))
        if level in ("warning", "error"):
            self._terminal.error(f"{step:{self._width}} | {level}: {line}")
        elif not self._terminal.quiet:
            self._terminal.error(f"{step:{self._width}} | {line}")

    def rendered(self, step: str, pod: Mapping[str, Any]) -> None:
        """Print the manifest of a pod that is about to run as a YAML document, if --show-pods is set."""
        if self._shows_pods:
            self._terminal.error(f"--- # {step}\n{yaml_text.dump(pod).rstrip()}")

    def failed(self, step: str, job: Job, error: HandlerFailed) -> None:
        self.logged(
            step, f"attempt {job.attempt} of {job.max_attempts} failed: {error.reason}", "error"
        )


class OtherLogs(LogPrinter):
    """Prints the logs that only the broker has: those of the run itself, and of the app's handlers."""

    def __init__(self, cli: Cli, admin: Admin, flow_id: str, printer: StepPrinter) -> None:
        super().__init__(cli, admin, flow_id)
        self._printer = printer

    async def print_job(self, job: types_pb2.Job, path: str) -> None:
        """Print the new lines of a job's log, unless the step printer already shows them as they are written."""
        if job.job_id not in self._printer.echoed_jobs:
            await super().print_job(job, path)

    def print_line(self, job: types_pb2.Job, path: str, line: types_pb2.JobLogLine) -> None:
        self._printer.logged(path, line.line, line.level)
