"""The `anvilmq flow logs` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from anvilmq_cli import pb
from anvilmq_cli.calls import paging
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import FlowId
from anvilmq_cli.input.options import option

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.calls.waiting import LogReader


async def logs(
    cli: Cli,
    flow_id: FlowId,
    *,
    follow: Annotated[
        bool, option("-f --follow", "Keep printing new lines until the flow finishes.")
    ] = False,
    failed: Annotated[
        bool,
        option(
            "--failed",
            "Only print the steps that failed or that a time limit interrupted, each with its error.",
        ),
    ] = False,
) -> None:
    """Print the logs of a flow's steps, including those inside loops and templates.

    Each line starts with the path of its step, such as load.3.parse for the step parse of item 3 in
    the loop load.
    """
    from anvilmq_cli.calls.results import create_waiter

    async with cli.admin() as admin:
        request = pb.flow.GetFlowRequest(job_id=flow_id, from_root=True, depth=1)
        response = await admin.get_flow(request)
        root = response.root.job
        printer = LogPrinter(cli, admin, root.job_id, only_failed=failed)
        await printer.print_new_lines()
        if follow:
            await create_waiter(cli, admin).wait(root.job_id, printer.print_new_lines)
    if printer.is_empty:
        cli.terminal.note(f"flow {root.job_id} has no {'failed steps' if failed else 'log lines'}")


class LogPrinter:
    """Prints each line of a flow's logs once. A finished job is not read again unless it is
    retried.
    """

    def __init__(self, cli: Cli, admin: Admin, flow_id: str, *, only_failed: bool = False) -> None:
        self._cli = cli
        self._admin = admin
        self._flow_id = flow_id
        self._only_failed = only_failed
        self._readers: dict[str, LogReader] = {}
        # The ID and the finish time of each job whose log has been printed to its end.
        self._finished: set[tuple[str, int]] = set()
        self.is_empty = True

    async def print_new_lines(self) -> None:
        """Print the log lines that are new since the last call, job by job in starting order."""
        from anvilmq_operations.descriptions import failed_steps

        # Use ListJobs, because GetFlow leaves out some items of a large loop.
        request = pb.job.ListJobsRequest(
            filter=pb.job.JobFilter(flow_id=self._flow_id), oldest_first=True, skip_total=True
        )
        jobs = await paging.fetch_all(self._admin.list_jobs, request, lambda page: page.jobs)
        paths = failed_steps.paths(jobs)
        if self._only_failed:
            failures = [job for job in jobs if job.state == pb.types.JOB_STATE_FAILED]
            parents = {parent for job in failures for parent in job.parent_ids}
            # Leave out a parent that never ran itself, and failed only because a child did.
            own_failures = [
                job
                for job in failures
                if job.attempt
                or job.job_id not in parents
                or job.finish_reason == pb.types.FINISH_REASON_DEADLINE_EXCEEDED
            ]
            jobs = own_failures + failed_steps.interrupted(jobs)
        else:
            # A job has no log until it starts. The root is kept even if it never starts, because
            # its log holds the messages about the run as a whole.
            jobs = [job for job in jobs if job.starts or job.job_id == self._flow_id]
        for job in sorted(jobs, key=lambda job: job.started_at_ms):
            # A retry changes the finish time, so a retried job is read again.
            if (job.job_id, job.finished_at_ms) not in self._finished:
                await self.print_job(job, paths.get(job.job_id, job.name))

    def print_line(self, job: pb.types.Job, path: str, line: pb.types.JobLogLine) -> None:
        """Print one line of a step's log."""
        from anvilmq_cli.calls.results import log_text

        cli = self._cli
        if cli.printer.format.is_table:
            cli.terminal.out(f"{path} {log_text(line)}")
        else:
            cli.printer.value({"step": path, "jobId": job.job_id, **cli.printer.as_json(line)})

    async def print_job(self, job: pb.types.Job, path: str) -> None:
        """Print the new lines of one job's log. With `only_failed`, also print its error."""
        from anvilmq import errors
        from anvilmq_cli.calls.waiting import LogReader
        from anvilmq_cli.output import job_views

        cli = self._cli
        reader = self._readers.setdefault(job.job_id, LogReader(self._admin, job.job_id))
        try:
            lines = await reader.read()
        except errors.JobNotFound:
            return  # Retention or a retry has just deleted it.
        for line in lines:
            self.print_line(job, path, line)
        cli.terminal.flush()
        if self._only_failed:
            outcome = "failed" if job.state == pb.types.JOB_STATE_FAILED else "was interrupted"
            error = job.finish_message or job_views.last_error(job)
            cli.terminal.note(f"{path} {outcome} (job {job.job_id}): {error}")
        if job.finished_at_ms:
            self._finished.add((job.job_id, job.finished_at_ms))
        if lines or self._only_failed:
            self.is_empty = False
