"""Cancels, retries, redrives, promotes or deletes jobs by ID or by filter.

The broker normally applies a filter itself. The CLI lists the jobs and processes them one by one
only if it must print their IDs, or if the token may cancel individual jobs but lacks the admin
scope.
"""

from __future__ import annotations

import asyncio
import copy
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from anvilmq import errors
from anvilmq.management import job_reasons, retry_plans
from anvilmq.management.action_pages import ActionResult, FilterRequest
from anvilmq_cli import exits
from anvilmq_cli.calls import consent
from anvilmq_cli.calls.bulk_actions import (
    ALREADY_RETRIED,
    OLD_FAILURE,
    REMOVAL_OUTCOMES,
    SKIPPED,
    Report,
    count_matches,
    count_text,
    preview,
    select,
)
from anvilmq_cli.calls.paging import fetch_all, pages
from anvilmq_cli.jobs import filters
from anvilmq_cli.output import planned_runs
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.output.printer import Format
from anvilmq_operations.consent import confirmations, retry_consent
from anvilmq_operations.descriptions.flow_steps import RUNNING_STATES
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.job_service_pb2 import (
    CancelJobRequest,
    CancelJobsRequest,
    DeleteJobRequest,
    DeleteJobsRequest,
    GetJobRequest,
    JobFilter,
    ListJobsRequest,
    PromoteJobRequest,
    PromoteJobsRequest,
    RedriveJobRequest,
    RedriveJobsRequest,
    RetryJobRequest,
    RetryJobsRequest,
)

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli
    from anvilmq_cli.jobs.filters import FilterFlags
    from anvilmq_proto.v1.flow_service_pb2 import PlanRetryResponse
    from anvilmq_proto.v1.job_service_pb2 import RedriveJobResponse, RetryJobResponse

CONCURRENCY: Final = 16
_REFUSALS: Final = (
    errors.FailedPrecondition,
    errors.AlreadyExists,
    errors.QueueFull,
    errors.RevisionMismatch,
)
"""The errors that skip one job, and let the command continue."""


class Action(NamedTuple):
    """An operation to apply to each job.

    Attributes:
        outcomes: Display text for each possible outcome, starting with the successful one.
        states: States to match when --state is not set.
        act: Processes one job, given the warnings that the user has accepted, if any. It returns
            the outcome and the number of jobs affected.
        request: Builds the request that lets the broker process all matching jobs, if the action
            takes filters.
        children_first: Whether a job in a flow must be processed after its descendants.
        oldest_first: Whether the jobs must be processed in order. A child's dead letter is older
            than its parent's, and a parent that is redriven first does not wait for the child.
        plan: Describes what the action would do to one job, or raises the error that it would.
        preview: Returns the dry run for one job, with its warnings.
    """

    name: str
    outcomes: Mapping[str, str]
    states: Sequence[types.JobState]
    act: Callable[[Admin, str, types.Confirmation | None], Awaitable[tuple[str, int]]]
    request: Callable[..., FilterRequest] | None = None
    children_first: bool = False
    oldest_first: bool = False
    plan: Callable[[Admin, str], Awaitable[str]] | None = None
    preview: Callable[[Admin, str], Awaitable[consent.Preview]] | None = None


def cancel(reason: str, *, force: bool = False, warn: Callable[[str], None]) -> Action:
    """Return the action that cancels jobs."""

    async def act(
        admin: Admin, job_id: str, _confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        """Cancel one job, and return its outcome and the number of jobs affected."""
        response = await admin.cancel_job(
            CancelJobRequest(job_id=job_id, reason=reason, force=force)
        )
        for warning in response.warnings:
            warn(f"warning: job {job_id}: {warning}")
        if response.signalled:
            return "signalled", 1  # The job is running, and its worker has been asked to stop.
        return "ended" if response.ended_before else "cancelled", 1

    outcomes = {
        "cancelled": "cancelled",
        "signalled": "asked to stop",
        "ended": "already finished",
    }
    return Action(
        "cancel",
        outcomes,
        RUNNING_STATES,
        act,
        partial(CancelJobsRequest, reason=reason, force=force),
    )


def retry(
    *,
    reset_attempts: bool,
    restart: bool = False,
    force: bool = False,
    skip_compensated: bool = True,
    include_old: bool = False,
    include_overtaken: bool = False,
    accepts: retry_consent.Accepts,
    warn: Callable[[str], None],
) -> Action:
    """Return the action that retries jobs. Children go first so that their parents wait for them
    again.
    """

    new_request = partial(RetryJobRequest, reset_attempts=reset_attempts, restart=restart)

    async def plan(admin: Admin, job_id: str) -> str:
        request = new_request(job_id=job_id, force=force)
        response = await retry_consent.send(partial(retry_plans.fetch, admin), request, accepts)
        if response.pinned_templates:
            repinned = job_reasons.repinned(response.pinned_templates, is_applied=False)
            warn(f"job {job_id}: {repinned}")
        _pass_on_warnings(response, job_id, warn)
        return _describe_plan(response)

    async def act(
        admin: Admin, job_id: str, confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        """Retry one job and pass on its warnings, and return its outcome and the number of jobs
        affected.
        """
        request = new_request(job_id=job_id, force=force, confirmed=confirmed)
        response = await retry_consent.send(admin.retry_job, request, accepts)
        if response.pinned_templates:
            warn(f"job {job_id}: {job_reasons.repinned(response.pinned_templates)}")
        _pass_on_warnings(response, job_id, warn)
        return "retried", 1

    async def dry_run(admin: Admin, job_id: str) -> consent.Preview:
        return await retry_plans.fetch(admin, new_request(job_id=job_id))

    outcomes = {"retried": "retried", SKIPPED: "skipped"}
    request = partial(
        RetryJobsRequest,
        reset_attempts=reset_attempts,
        include_compensated=not skip_compensated,
        include_old=include_old,
        include_overtaken=include_overtaken,
    )
    states = (types.JOB_STATE_FAILED,)
    return Action(
        "retry", outcomes, states, act, request, children_first=True, plan=plan, preview=dry_run
    )


def redrive(
    failed_in: str,
    *,
    force: bool,
    skip_compensated: bool,
    include_old: bool,
    include_overtaken: bool,
    accepts: retry_consent.Accepts,
    warn: Callable[[str], None],
) -> Action:
    """Return the action that runs failed jobs again from a dead-letter queue.

    It applies to dead letters, which are the jobs that the broker adds to that queue when other
    jobs fail. If `failed_in` is set, a filter matches only the letters of jobs that failed in that
    queue.
    """

    async def act(
        admin: Admin, job_id: str, confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        """Redrive one dead letter and pass on its warnings, and return its outcome and the number
        of jobs affected.
        """
        request = RedriveJobRequest(job_id=job_id, force=force, confirmed=confirmed)
        response = await retry_consent.send(admin.redrive_job, request, accepts)
        _pass_on_warnings(response, response.job_id, warn)
        return ALREADY_RETRIED if response.already_retried else "redriven", 1

    async def plan(admin: Admin, job_id: str) -> str:
        request = RedriveJobRequest(job_id=job_id, dry_run=True, force=force)
        response = await retry_consent.send(admin.redrive_job, request, accepts)
        _pass_on_warnings(response, job_id, warn)
        if response.already_retried:
            return "its job has already been retried, so the dead letter would only be deleted"
        return f"its job would be sent back to {response.queue}"

    async def dry_run(admin: Admin, job_id: str) -> consent.Preview:
        return await admin.redrive_job(RedriveJobRequest(job_id=job_id, dry_run=True))

    outcomes = {"redriven": "sent back", ALREADY_RETRIED: "already retried", SKIPPED: "skipped"}
    letter_states = (types.JOB_STATE_WAITING, types.JOB_STATE_DELAYED, types.JOB_STATE_FAILED)
    request = partial(
        RedriveJobsRequest,
        failed_in=failed_in,
        include_compensated=not skip_compensated,
        include_old=include_old,
        include_overtaken=include_overtaken,
    )
    return Action(
        "redrive",
        outcomes,
        letter_states,
        act,
        request,
        oldest_first=True,
        plan=plan,
        preview=dry_run,
    )


def _pass_on_warnings(
    response: PlanRetryResponse | RetryJobResponse | RedriveJobResponse,
    job_id: str,
    warn: Callable[[str], None],
) -> None:
    """Print the warnings of a retry or a redrive, or of its dry run."""
    if response.later_steps:
        warn(f"warning: job {job_id}: {job_reasons.later_steps(response.later_steps)}")
    for warning in response.warnings:
        warn(f"warning: job {job_id}: {warning}")


def _describe_plan(plan: PlanRetryResponse) -> str:
    steps = retry_plans.steps_to_run(plan)
    names = [retry_plans.name_of(step) for step in steps]
    description = f"{retry_plans.list_names(names) or 'no step'} would run"
    completed = [retry_plans.name_of(step) for step in steps if retry_plans.has_completed(step)]
    if completed:
        description += f", although {retry_plans.list_names(completed)} already completed"
    return description


def promote(*, include_sleeping: bool) -> Action:
    """Return the action that makes delayed jobs due now."""

    async def act(
        admin: Admin, job_id: str, _confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        """Make one delayed job due now, and return its outcome and the number of jobs affected."""
        if not include_sleeping:
            wait = (await admin.get_job(GetJobRequest(job_id=job_id))).job.wait
            kinds = {checkpoint.kind for checkpoint in wait.checkpoints}
            # A durable handler's job is also delayed while the handler sleeps or waits. Without
            # --include-sleeping, promote it only if it is just waiting to retry a failed step.
            other_waits = kinds - {types.CHECKPOINT_KIND_STEP_FAILURE}
            if other_waits:
                raise errors.JobStateConflict(
                    "its handler is waiting; add --include-sleeping to end a sleep"
                )
        await admin.promote_job(PromoteJobRequest(job_id=job_id))
        return "promoted", 1

    outcomes = {"promoted": "promoted", SKIPPED: "skipped"}
    return Action(
        "promote",
        outcomes,
        (types.JOB_STATE_DELAYED,),
        act,
        partial(PromoteJobsRequest, include_sleeping=include_sleeping),
    )


def continue_held() -> Action:
    """Return the action that lets held jobs run without reaching their saved work."""

    async def act(
        admin: Admin, job_id: str, _confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        await admin.promote_job(PromoteJobRequest(job_id=job_id, continue_held=True))
        return "continued", 1

    outcomes = {"continued": "continued", SKIPPED: "skipped"}
    return Action("continue", outcomes, (types.JOB_STATE_DELAYED,), act)


def remove(*, force: bool) -> Action:
    """Return the action that deletes jobs. Children go first because deleting a parent also deletes
    them.
    """

    async def act(
        admin: Admin, job_id: str, _confirmed: types.Confirmation | None
    ) -> tuple[str, int]:
        response = await admin.delete_job(DeleteJobRequest(job_id=job_id, force=force))
        return "removed", response.deleted_count

    return Action(
        "remove",
        REMOVAL_OUTCOMES,
        (),
        act,
        partial(DeleteJobsRequest, force=force),
        children_first=True,
    )


class ActionRunner:
    """Applies an action to a set of jobs and counts the outcomes."""

    def __init__(self, cli: Cli, admin: Admin, action: Action) -> None:
        self._cli = cli
        self._admin = admin
        self._action = action
        self._report = Report(cli, action.name, action.outcomes)
        self._missing = 0
        self._reported_reasons: set[str] = set()
        self._preview = ActionResult()
        self._job_ids: list[str] | None = None
        self._confirmed: types.Confirmation | None = None

    async def by_id(self, job_ids: Iterable[str], *, ask: bool, dry_run: bool) -> int:
        """Process the given jobs and return the exit code. Missing and skipped jobs do not stop the
        others.
        """
        unique_ids = list(dict.fromkeys(job_ids))
        if dry_run:
            count = await self._print_plans(unique_ids)
            self._cli.terminal.note(f"up to {count_text(count)} would be {self._report.success}")
            return exits.SUCCESS
        if ask:
            unique_ids = await self._confirm_warnings(unique_ids)
        # IDs increase over time and parents are created first, so descending order puts children
        # before parents.
        if self._action.children_first:
            batches = [[job_id] for job_id in sorted(unique_ids, reverse=True)]
        elif self._action.oldest_first:
            batches = [[job_id] for job_id in sorted(unique_ids)]
        else:
            batches = [unique_ids]
        for batch in batches:
            await self._process(batch, report_all=True)
        code = self._report.finish()
        return exits.NOT_FOUND if self._missing else code

    async def _confirm_warnings(self, job_ids: list[str]) -> list[str]:
        """Ask a terminal about each job that has warnings, and return the jobs to process."""
        if self._action.preview is None:
            return job_ids
        previews = {one: partial(self._action.preview, self._admin, one) for one in job_ids}
        accepted = await consent.to_warnings(self._cli.terminal, previews, "job")
        self._report.counts[SKIPPED] += len(job_ids) - len(accepted)
        if len(accepted) == 1:
            # With several jobs, the retry of one can add a warning to the next.
            (self._confirmed,) = accepted.values()
        return list(accepted)

    async def _print_plans(self, job_ids: list[str]) -> int:
        """Print what the action would do to each job, if it can tell, and return the number that it
        may change.
        """
        count = len(job_ids)
        if self._action.plan is None:
            return count
        for job_id in job_ids:
            try:
                description = await self._action.plan(self._admin, job_id)
            except errors.PermissionDenied:
                break  # The token is not allowed a plan.
            except (errors.NotFound, *_REFUSALS) as error:
                self._cli.terminal.error(f"warning: skipping job {job_id}: {describe_error(error)}")
                count -= 1
            else:
                if self._cli.printer.format.is_table:
                    self._cli.terminal.out(f"{job_id}: {description}")
        return count

    async def by_filter(self, flags: FilterFlags, *, ask: bool, dry_run: bool) -> int:
        """Process the jobs that match the filters and return the exit code."""
        job_filter = filters.from_flags(flags, self._cli.now_ms())
        if not job_filter.states:
            job_filter.states.extend(self._action.states)
        assert self._action.request is not None
        request = self._action.request(filter=job_filter, all_queues=not job_filter.queue)
        if ask and not dry_run and self._cli.terminal.stdin.isatty():
            targets = await select(self._cli, self._admin, request)
            assert isinstance(targets.request, FilterRequest)
            request = targets.request
            self._job_ids = targets.job_ids
        while True:
            count = await self._preview_skips(request, dry_run=dry_run)
            count = count or await self._count_on_broker(request)
            if dry_run or ask:
                self._print_warnings()
            total, is_capped = (count, False) if count is not None else await self._count(request)
            skipped = self._preview.skipped
            if not self._confirm(total, skipped, ask=ask, dry_run=dry_run, is_capped=is_capped):
                return exits.SUCCESS
            if not (ask and await self._does_more(request)):
                break
            self._cli.terminal.note(consent.CHANGED)
        if count is None:
            return await self._one_by_one(request, None if is_capped else total)
        await self._report.run(self._admin, request, count, self._job_ids)
        return self._report.finish()

    async def _does_more(self, request: FilterRequest) -> bool:
        """Return whether a retry or redrive would now go beyond its preview."""
        if not self._preview.processed:
            return False
        current = await preview(self._cli, self._admin, request, self._job_ids)
        return confirmations.does_more(current, self._preview)

    def _confirm(
        self, matches: int, skipped: int, *, ask: bool, dry_run: bool, is_capped: bool = False
    ) -> bool:
        count = max(matches - skipped, 0)
        if skipped and not (count or is_capped or dry_run):
            return True  # The action changes nothing, and reports the jobs that it skips.
        return self._report.confirm(count, ask=ask, dry_run=dry_run, is_capped=is_capped)

    async def _preview_skips(self, request: FilterRequest, *, dry_run: bool) -> int | None:
        """Ask the broker which jobs a retry or redrive will skip, remember them, and warn the user.

        The broker skips old failures, overtaken jobs and two other kinds. A "compensated" job ran
        steps after its failure, such as a rollback. A "handled" job belongs to a workflow that has
        continued without it.

        Returns:
            The number of matching jobs. It is None if there was no preview, or if the output lists
            job IDs, because the CLI must then process the jobs one by one.
        """
        if not isinstance(request, RetryJobsRequest | RedriveJobsRequest):
            return None
        try:
            result = await preview(self._cli, self._admin, request, self._job_ids)
        except errors.PermissionDenied:
            return None
        if result.compensated:
            self._cli.terminal.error(
                f"warning: skipping {count_text(len(result.compensated))} in which steps ran after the failure, and may "
                "have undone earlier steps; add --include-compensated to resume them, or use `anvilmq job retry ID "
                "--restart` on the job that ran those steps, not on a job that it called"
            )
        if result.old_failures:
            self._cli.terminal.error(
                f"warning: skipping {count_text(result.old_failures)} that failed more than seven "
                "days ago; add --include-old to include old failures"
            )
        if result.overtaken:
            self._cli.terminal.error(
                f"warning: skipping {count_text(result.overtaken)} in whose group a later job may "
                "have run; add --include-overtaken to run such jobs out of order"
            )
        if result.handled and dry_run:
            self._cli.terminal.error(
                f"warning: skipping {count_text(len(result.handled))} whose failure was handled"
            )
        self._report.warn_of_compensated(result.compensated if dry_run else ())
        self._preview = result
        self._print_preview(dry_run=dry_run)
        return None if self._cli.printer.format is Format.NAME else result.processed

    def _print_preview(self, *, dry_run: bool) -> None:
        """Say which runs the broker will skip. In a dry run, also print its plans."""
        terminal = self._cli.terminal
        printer = self._cli.printer
        runs = self._preview.runs
        if dry_run and printer.format.is_table:
            planned_runs.print_runs(terminal, runs)
        elif dry_run and runs and printer.format is not Format.NAME:
            printer.value([printer.as_json(run) for run in runs])
        planned_runs.warn_of_skipped(terminal, runs)

    def _print_warnings(self) -> None:
        """Print the preview's refusals and warnings, while the user can still decline."""
        for reason, message in sorted(self._preview.skip_reasons.items()):
            # The warnings about runs have already explained those.
            is_explained = any(run.skip_reason == message for run in self._preview.runs)
            if not is_explained and reason != OLD_FAILURE:
                self._report.warn(f"skipping a job: {message} ({reason})")
        for warning in self._preview.warnings:
            self._report.warn(warning)
        if self._preview.already_retried:
            jobs = count_text(self._preview.already_retried)
            self._cli.terminal.note(f"{jobs} had already been retried, and would not run again")

    async def _count_on_broker(self, request: FilterRequest) -> int | None:
        """Return the number of matches, or None if the jobs must be processed one by one."""
        if isinstance(request, RedriveJobsRequest) and request.failed_in:
            # Only the broker can apply `failed_in`, because ListJobs has no such filter. Never fall
            # back to processing these jobs one by one.
            return await count_matches(self._cli, self._admin, request, self._job_ids)
        if self._cli.printer.format is Format.NAME:
            return None  # This format prints each job's ID.
        is_unforced_delete = isinstance(request, DeleteJobsRequest) and not request.force
        if is_unforced_delete and types.JOB_STATE_ACTIVE in request.filter.states:
            # Deleting active jobs needs --force, so the broker would reject the whole request.
            # Process the jobs one by one, so that each active job is reported as skipped.
            return None
        try:
            return await count_matches(self._cli, self._admin, request, self._job_ids)
        except errors.PermissionDenied:
            return None

    async def _count(self, request: FilterRequest) -> tuple[int, bool]:
        """Count the jobs to process one by one, and return whether there are more than that."""
        if self._preview.runs or self._preview.skipped:
            return self._preview.processed, False
        if self._job_ids is not None:
            return len(self._job_ids), False
        page = await self._admin.list_jobs(ListJobsRequest(filter=request.filter, page_size=1))
        return page.total, page.total_is_capped

    async def _one_by_one(self, by_filter: FilterRequest, total: int | None) -> int:
        """Apply the action to each matching job, and return the exit code."""
        job_filter = by_filter.filter
        skipped = self._preview.skipped
        is_ordered = self._action.oldest_first or (
            isinstance(by_filter, RetryJobsRequest) and by_filter.include_overtaken
        )
        if skipped or (is_ordered and self._preview.processed):
            # Requests by ID would run the work that the filter leaves out, and go newest first.
            await self._process_on_broker(by_filter)
            return self._report.finish()
        # A retry by ID may do more to a graph than the filter selects, so the broker applies the
        # filter to each of those flows.
        graph_flows = {run.flow_id for run in self._preview.runs}
        for flow_id in sorted(graph_flows):
            of_flow = copy.deepcopy(by_filter)
            of_flow.filter.flow_id = flow_id
            await self._process_on_broker(of_flow)
        # Paging from newest to oldest terminates even while jobs are being added. It also lists
        # children before their parents.
        request = ListJobsRequest(filter=job_filter)
        shown = None if self._job_ids is None else set(self._job_ids)
        with self._report.progress(total) as progress:
            async for page in pages(self._admin.list_jobs, request, lambda page: page.jobs, None):
                jobs = [job for job in page.jobs if job.flow_id not in graph_flows]
                jobs = [job for job in jobs if shown is None or job.job_id in shown]
                batches: Iterable[Sequence[types.Job]] = [jobs]
                if self._action.children_first:
                    batches = _children_first_batches(jobs)
                for batch in batches:
                    await self._process([job.job_id for job in batch], report_all=False)
                    progress.add(len(batch))
        return self._report.finish()

    async def _process_on_broker(self, request: FilterRequest) -> None:
        """Let the broker apply a filter, and print the IDs of the matching jobs that it changed."""
        before = await self._finish_times(request.filter)
        await self._report.run(self._admin, request, len(before), self._job_ids)
        after = await self._finish_times(request.filter)
        for job_id, finished_at_ms in before.items():
            if after.get(job_id) != finished_at_ms:
                self._cli.terminal.out(job_id)

    async def _finish_times(self, job_filter: JobFilter) -> dict[str, int]:
        request = ListJobsRequest(filter=job_filter)
        jobs = await fetch_all(self._admin.list_jobs, request, lambda page: page.jobs)
        return {job.job_id: job.finished_at_ms for job in jobs}

    async def _process(self, job_ids: list[str], *, report_all: bool) -> None:
        semaphore = asyncio.Semaphore(CONCURRENCY)

        async def process(job_id: str) -> None:
            async with semaphore:
                await self._process_one(job_id, report_all=report_all)

        try:
            async with asyncio.TaskGroup() as group:
                for job_id in job_ids:
                    group.create_task(process(job_id))
        except ExceptionGroup as failures:
            # The first failure cancelled the other tasks, so report only that one.
            raise failures.exceptions[0] from None

    async def _process_one(self, job_id: str, *, report_all: bool) -> None:
        """Apply the action to one job and count the outcome.

        With `report_all`, every missing or refused job gets its own error message.
        """
        try:
            outcome, count = await self._action.act(self._admin, job_id, self._confirmed)
        except errors.JobNotFound as error:
            self._missing += 1
            if report_all:
                self._cli.terminal.error(f"error: {describe_error(error)}")
            return
        except _REFUSALS as error:
            self._report.counts[SKIPPED] += 1
            # A filter can match thousands of jobs, so report each reason only once.
            if report_all or error.reason not in self._reported_reasons:
                self._cli.terminal.error(f"error: skipped job {job_id}: {describe_error(error)}")
            self._reported_reasons.add(error.reason)
            return
        self._report.counts[outcome] += count
        if self._cli.printer.format is Format.NAME:
            self._cli.terminal.out(job_id)


def _children_first_batches(jobs: Iterable[types.Job]) -> list[list[types.Job]]:
    """Split jobs, given newest first, into batches so that each parent comes after its
    descendants.
    """
    heights = defaultdict[str, int](int)
    batches: list[list[types.Job]] = []
    for job in jobs:
        level = heights[job.job_id]
        for parent in job.parent_ids:
            heights[parent] = max(heights[parent], level + 1)
        batches.extend([] for _ in range(level + 1 - len(batches)))
        batches[level].append(job)
    return [level for level in batches if level]
