"""Cancels, retries or deletes many jobs concurrently, with confirmation and progress reporting."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from anvilmq import errors
from anvilmq.cli import exits
from anvilmq.cli.input import job_filters
from anvilmq.cli.operations.paging import pages
from anvilmq.cli.output.messages import describe_error
from anvilmq.cli.output.printer import Format
from anvilmq.cli.output.progress import Progress
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest, DeleteJobRequest, ListJobsRequest, RetryJobRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq.cli.context import Cli
    from anvilmq.cli.input.job_filters import FilterFlags

CONCURRENCY: Final = 16
_SKIPPED: Final = "left"
"""The JSON output key for jobs that were skipped because of their state."""


class Action(NamedTuple):
    """An operation to apply to each job.

    Attributes:
        outcomes: Display text for each possible outcome, starting with the successful one.
        states: States to match when --state is not set.
        act: Processes one job and returns the outcome and the number of jobs affected.
        children_first: Whether a job in a flow must be processed after its descendants.
    """

    name: str
    outcomes: Mapping[str, str]
    states: Sequence[types.JobState]
    act: Callable[[Admin, str], Awaitable[tuple[str, int]]]
    children_first: bool = False

    @property
    def done(self) -> str:
        """The successful outcome, such as "cancelled"."""
        return next(iter(self.outcomes))


def cancel(reason: str) -> Action:
    """Return the action that cancels jobs."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        response = await admin.cancel_job(CancelJobRequest(job_id=job_id, reason=reason))
        if response.signalled:
            return "signalled", 1
        # Older brokers do not set `ended_before`, so also check the state.
        ended = response.ended_before or response.state != types.JOB_STATE_CANCELLED
        return "ended" if ended else "cancelled", 1

    outcomes = {
        "cancelled": "cancelled",
        "signalled": "asked to stop",
        "ended": "already finished",
    }
    live = (
        types.JOB_STATE_WAITING,
        types.JOB_STATE_DELAYED,
        types.JOB_STATE_ACTIVE,
        types.JOB_STATE_WAITING_CHILDREN,
    )
    return Action("cancel", outcomes, live, act)


def retry(*, reset_attempts: bool) -> Action:
    """Return the action that retries jobs. Children go first so that their parents wait for them again."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        await admin.retry_job(RetryJobRequest(job_id=job_id, reset_attempts=reset_attempts))
        return "retried", 1

    outcomes = {"retried": "retried", _SKIPPED: "skipped"}
    return Action("retry", outcomes, (types.JOB_STATE_FAILED,), act, children_first=True)


def remove(*, force: bool) -> Action:
    """Return the action that deletes jobs. Children go first because deleting a parent also deletes them."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        response = await admin.delete_job(DeleteJobRequest(job_id=job_id, force=force))
        return "removed", response.deleted_count

    return Action("remove", {"removed": "removed", _SKIPPED: "skipped"}, (), act, children_first=True)


class ActionRunner:
    """Applies an action to a set of jobs and counts the outcomes."""

    def __init__(self, cli: Cli, admin: Admin, action: Action) -> None:
        self._cli = cli
        self._admin = admin
        self._action = action
        self._counts = Counter[str]()
        self._missing = 0
        self._reported_reasons: set[str] = set()

    async def by_id(self, job_ids: Iterable[str], *, dry_run: bool) -> int:
        """Process the given jobs and return the exit code. Missing and skipped jobs do not stop the others."""
        unique_ids = list(dict.fromkeys(job_ids))
        if dry_run:
            self._cli.terminal.note(
                f"up to {_count_text(len(unique_ids), is_capped=False)} would be {self._action.done}"
            )
            return exits.SUCCESS
        # IDs increase over time and parents are created first, so descending order puts children before parents.
        batches = (
            [[job_id] for job_id in sorted(unique_ids, reverse=True)] if self._action.children_first else [unique_ids]
        )
        for batch in batches:
            await self._process(batch, report_all=True)
        self._print()
        return exits.NOT_FOUND if self._missing else self._code()

    async def by_filter(self, flags: FilterFlags, *, ask: bool, dry_run: bool) -> int:
        """Process the jobs that match the filters and return the exit code."""
        request = ListJobsRequest(filter=job_filters.from_flags(flags, self._cli.now_ms()))
        if not request.filter.states:
            request.filter.states.extend(self._action.states)
        count, is_capped = await self._count(request)
        if dry_run or not count:
            preview = f"{_count_text(count, is_capped)} would be {self._action.done}"
            self._cli.terminal.note(preview if count else "no jobs match")
            return exits.SUCCESS
        if ask and not self._cli.terminal.confirm(f"{self._action.name.capitalize()} {_count_text(count, is_capped)}?"):
            raise exits.CommandExit(exits.FAILED, f"nothing was {self._action.done}")
        await self._process_matches(request, None if is_capped else count)
        self._print()
        return self._code()

    async def _count(self, request: ListJobsRequest) -> tuple[int, bool]:
        first = ListJobsRequest()
        first.CopyFrom(request)
        first.page_size = 1
        page = await self._admin.list_jobs(first)
        return page.total, page.total_is_capped

    async def _process_matches(self, request: ListJobsRequest, total: int | None) -> None:
        # Paging from newest to oldest terminates even while jobs are being added. It also lists children before their
        # parents.
        name = self._action.name
        try:
            with Progress(self._cli.terminal, self._cli.clock, name, unit="jobs", total=total) as progress:
                async for page in pages(self._admin.list_jobs, request, lambda page: page.jobs, None):
                    for batch in _children_first_batches(page.jobs) if self._action.children_first else [page.jobs]:
                        await self._process([job.job_id for job in batch], report_all=False)
                        progress.add(len(batch))
        except (errors.AnvilError, asyncio.CancelledError):
            self._cli.terminal.error(f"stopped: {self._summary()} so far; run the same command again to continue")
            raise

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
        try:
            outcome, count = await self._action.act(self._admin, job_id)
        except errors.JobNotFound as error:
            self._missing += 1
            if report_all:
                self._cli.terminal.error(f"error: {describe_error(error)}")
            return
        except errors.FailedPrecondition as error:
            self._counts[_SKIPPED] += 1
            # A filter can match thousands of jobs, so report each reason only once.
            if report_all or error.reason not in self._reported_reasons:
                self._cli.terminal.error(f"error: skipped job {job_id}: {describe_error(error)}")
            self._reported_reasons.add(error.reason)
            return
        self._counts[outcome] += count
        if self._cli.printer.format is Format.NAME:
            self._cli.terminal.out(job_id)

    def _code(self) -> int:
        return exits.CONFLICT if self._counts[_SKIPPED] else exits.SUCCESS

    def _print(self) -> None:
        output_format = self._cli.printer.format
        if output_format.is_table:
            self._cli.terminal.out(self._summary())
        elif output_format is not Format.NAME:
            self._cli.printer.value({outcome: self._counts[outcome] for outcome in self._action.outcomes})

    def _summary(self) -> str:
        texts = self._action.outcomes.items()
        return ", ".join(
            f"{self._counts[outcome]} {text}"
            for outcome, text in texts
            if self._counts[outcome] or outcome == self._action.done
        )


def _children_first_batches(jobs: Iterable[types.Job]) -> list[list[types.Job]]:
    """Split jobs, given newest first, into batches so that each parent comes after its descendants."""
    heights = defaultdict[str, int](int)
    batches: list[list[types.Job]] = []
    for job in jobs:
        level = heights[job.job_id]
        for parent in job.parent_ids:
            heights[parent] = max(heights[parent], level + 1)
        batches.extend([] for _ in range(level + 1 - len(batches)))
        batches[level].append(job)
    return [level for level in batches if level]


def _count_text(count: int, is_capped: bool) -> str:
    return f"{'more than ' if is_capped else ''}{count} {'job' if count == 1 else 'jobs'}"
