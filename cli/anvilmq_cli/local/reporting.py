"""Prints what the steps of a local run do."""

import asyncio
import contextlib
import traceback
from collections import deque
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.context import Job
from anvilmq.outcomes import Outcome
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.logs import LogPrinter
from anvilmq_cli.local import wrapping
from anvilmq_cli.local.plan import Plan
from anvilmq_common import time_text
from anvilmq_local.attempts import Listener
from anvilmq_local.patterns import ANY_INDEX
from anvilmq_local.step_names import Names
from anvilmq_local.stubs import Stub
from anvilmq_manifests import yaml_text
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest

_BACKOFF_POLL_S: Final = 0.2
_QUOTABLE_LINES: Final = 80
_QUOTABLE_CHARACTERS: Final = 4_096
"""An error can quote this many of a step's last lines, and this much of each."""
_STOP_CAUSES: Final = {
    "cancel_requested": "it was cancelled",
    "shutdown": "the command is ending",
    "lease_lost": "its lease expired",
    "attempt_timeout": "it ran out of time",
    "child_failed": "one of its children failed",
    "removed": "its job was removed",
}


class StartedJob(NamedTuple):
    """A job that this command has started, and the stub that replaced it, if any."""

    names: Names
    queue: str
    stub: Stub | None


class StepPrinter(Listener):
    """Prints the start, the log and the errors of each step to stderr, as `STEP | LINE`.

    Attributes:
        jobs: The jobs that have started, by ID.
        explained_jobs: The IDs of the jobs whose latest attempt has had its error printed.
    """

    def __init__(self, cli: Cli, plan: Plan) -> None:
        self.jobs: dict[str, StartedJob] = {}
        self.explained_jobs: set[str] = set()
        self.created_at_ms = cli.now_ms()
        self._cli = cli
        self._terminal = cli.terminal
        self._shows_pods = plan.flags["show_pods"]
        self._recent_lines: dict[str, deque[str]] = {}
        self._pod_names: dict[str, str] = {}
        self._jobs_that_may_retry: set[str] = set()
        # The column of paths fits every step that runs a job, with one digit for each index.
        self._width = max(
            (len(step.names.path.replace(ANY_INDEX, "0")) for step in plan.steps if step.target),
            default=0,
        )

    def started(self, names: Names, job: Job, stub: Stub | None) -> None:
        """Record and print the start of an attempt."""
        self.jobs[job.id] = StartedJob(names, job.queue, stub)
        self.explained_jobs.discard(job.id)
        self._jobs_that_may_retry.discard(job.id)
        self._recent_lines[names.path] = deque(maxlen=_QUOTABLE_LINES)
        text = "starting"
        if job.attempt > 1:
            text += f" attempt {job.attempt} of {job.max_attempts}"
        if stub is not None:
            text += " (stubbed)"
        self._terminal.note(self._prefix(names.path) + text)

    def logged(self, step: str, line: str, level: str) -> None:
        """Print a line of a step's log. With --quiet, print only warnings and errors."""
        if level in ("warning", "error"):
            self.print_message(step, f"{level}: {line}")
        elif not self._terminal.quiet:
            self._terminal.error(self._prefix(step) + line)
            if step in self._recent_lines:
                self._recent_lines[step].append(line[:_QUOTABLE_CHARACTERS])

    def rendered(self, step: str, pod: Mapping[str, Any]) -> None:
        """Print a pod that is about to run as a YAML document, if --show-pods is set."""
        self._pod_names[step] = pod["metadata"]["name"]
        if self._shows_pods:
            self._terminal.error(f"--- # {step}\n{yaml_text.dump(pod).rstrip()}")

    def failed(self, step: str, job: Job, error: Exception) -> None:
        """Print the error of an attempt, with the traceback if a Python handler raised it."""
        summary = f"error: attempt {job.attempt} of {job.max_attempts} failed"
        if isinstance(error, Outcome):
            self.print_message(step, f"{summary}: {self._shorten(step, str(error.reason))}")
        else:
            self.print_message(step, summary)
            for line in _handler_traceback(error).splitlines():
                self._terminal.error(self._prefix(step) + line)
        self.explained_jobs.add(job.id)
        self._jobs_that_may_retry.add(job.id)

    def stopped(self, step: str, job: Job) -> None:
        """Print why an attempt was interrupted."""
        cause = _STOP_CAUSES.get(job.cause or "shutdown", job.cause)
        self.print_message(step, f"warning: attempt {job.attempt} was stopped, because {cause}")
        self.explained_jobs.add(job.id)
        self._jobs_that_may_retry.add(job.id)

    def print_message(self, step: str, text: str) -> None:
        """Print a warning or an error about a step, even with --quiet."""
        for line in text.splitlines():
            self._terminal.error(wrapping.fit(self._terminal, line, self._prefix(step)))

    @contextlib.asynccontextmanager
    async def showing_backoffs(self, admin: Admin) -> AsyncIterator[None]:
        """During the block, print how long each failed step waits for its next attempt."""
        task = asyncio.create_task(self._watch_backoffs(admin))
        try:
            yield
        finally:
            task.cancel()

    async def _watch_backoffs(self, admin: Admin) -> None:
        """Ask the broker about each failed job, because only it knows the delay's jitter."""
        while True:
            await asyncio.sleep(_BACKOFF_POLL_S)
            for job_id in list(self._jobs_that_may_retry):
                try:
                    job = (await admin.get_job(GetJobRequest(job_id=job_id))).job
                except errors.CallError:
                    self._jobs_that_may_retry.discard(job_id)
                    continue
                if job.state == types_pb2.JOB_STATE_ACTIVE:
                    continue  # The failure has not reached the broker yet.
                self._jobs_that_may_retry.discard(job_id)
                if job.state == types_pb2.JOB_STATE_DELAYED:
                    seconds = max(1, round((job.due_at_ms - self._cli.now_ms()) / 1_000))
                    delay = time_text.short(seconds * 1_000)
                    prefix = self._prefix(self.jobs[job_id].names.path)
                    self._terminal.note(f"{prefix}retrying in {delay} (--no-retry skips this)")

    def _prefix(self, step: str) -> str:
        self._width = max(self._width, len(step))
        return f"{step:{self._width}} | "

    def _shorten(self, step: str, reason: str) -> str:
        """Remove a pod's generated name from an error, and any quotation of the lines above it."""
        if step in self._pod_names:
            reason = reason.replace(f" of pod {self._pod_names[step]}", "")
        printed = " ".join(" ".join(self._recent_lines.pop(step, ())).split())
        parts = reason.split(": ")
        for count in range(1, len(parts)):
            if ": ".join(parts[count:]) in printed:
                return ": ".join(parts[:count])
        return reason


class OtherLogs(LogPrinter):
    """Prints the log lines that only the broker has, such as those of the run itself."""

    def __init__(self, cli: Cli, admin: Admin, flow_id: str, printer: StepPrinter) -> None:
        super().__init__(cli, admin, flow_id)
        self._printer = printer

    async def print_job(self, job: types_pb2.Job, path: str) -> None:
        """Print the new lines of a job's log, unless the step printer has shown them."""
        if job.jobless:
            await super().print_job(job, path)

    def print_line(self, job: types_pb2.Job, path: str, line: types_pb2.JobLogLine) -> None:
        if line.at_ms >= self._printer.created_at_ms:  # A resumed run also has older lines.
            self._printer.logged(path, line.line, line.level)


def _handler_traceback(error: Exception) -> str:
    """Format an exception without the worker's frames that lead to the handler."""
    frames = error.__traceback__
    while frames is not None:
        module = frames.tb_frame.f_globals.get("__name__", "")
        if module.partition(".")[0] not in ("anvilmq", "anvilmq_local", "contextlib"):
            break
        frames = frames.tb_next
    return "".join(traceback.format_exception(type(error), error, frames))
