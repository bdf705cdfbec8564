"""Cancels, retries or removes many jobs, one call each, some at a time: counted first, asked, told how far it got."""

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

AT_A_TIME: Final = 16
_LEFT: Final = "left"
"""The outcome of a job whose state does not allow it."""


class Action(NamedTuple):
    """What is done to each job.

    outcomes: what may become of a job, with the words of each; the first is what is wanted. states: of the jobs that
    filters mean when they name none. act: does it to one job; the outcome, and how many jobs it counts for.
    children_first: a job of a flow has its turn after those below it.
    """

    name: str
    outcomes: Mapping[str, str]
    states: Sequence[types.JobState]
    act: Callable[[Admin, str], Awaitable[tuple[str, int]]]
    children_first: bool = False

    @property
    def done(self) -> str:
        """Its name for what was done."""
        return next(iter(self.outcomes))


def cancel(reason: str) -> Action:
    """End them."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        answer = await admin.cancel_job(CancelJobRequest(job_id=job_id, reason=reason))
        if answer.signalled:
            return "signalled", 1
        # A broker that does not know `ended_before` tells it at least of jobs that ended otherwise.
        ended = answer.ended_before or answer.state != types.JOB_STATE_CANCELLED
        return "ended" if ended else "cancelled", 1

    outcomes = {
        "cancelled": "cancelled",
        "signalled": "active, their workers are told",
        "ended": "had ended before",
    }
    live = (
        types.JOB_STATE_WAITING,
        types.JOB_STATE_DELAYED,
        types.JOB_STATE_ACTIVE,
        types.JOB_STATE_WAITING_CHILDREN,
    )
    return Action("cancel", outcomes, live, act)


def retry(*, reset_attempts: bool) -> Action:
    """Run them once more. A parent that went before its children would not wait for them again."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        await admin.retry_job(RetryJobRequest(job_id=job_id, reset_attempts=reset_attempts))
        return "retried", 1

    outcomes = {"retried": "retried", _LEFT: "left alone"}
    return Action("retry", outcomes, (types.JOB_STATE_FAILED,), act, children_first=True)


def remove(*, force: bool) -> Action:
    """Remove them, and what is below them. A child that went after its parent would be missing."""

    async def act(admin: Admin, job_id: str) -> tuple[str, int]:
        answer = await admin.delete_job(DeleteJobRequest(job_id=job_id, force=force))
        return "removed", answer.deleted_count

    return Action("remove", {"removed": "removed", _LEFT: "left alone"}, (), act, children_first=True)


class Actor:
    """Does one thing to the jobs of one command, and counts what became of them."""

    def __init__(self, cli: Cli, admin: Admin, action: Action) -> None:
        self._cli = cli
        self._admin = admin
        self._action = action
        self._counts = Counter[str]()
        self._missing = 0
        self._told: set[str] = set()

    async def by_id(self, job_ids: Iterable[str]) -> int:
        """Do it to these; the exit code. One that is missing or refused is told, and the others have their turn."""
        named = list(dict.fromkeys(job_ids))
        # Ids rise with time, and a parent is older than its children. Whether one is among these is not known.
        turns = [[job_id] for job_id in sorted(named, reverse=True)] if self._action.children_first else [named]
        for turn in turns:
            await self._do(turn, tell_all=True)
        self._print()
        return exits.NOT_FOUND if self._missing else self._code()

    async def by_filter(self, flags: FilterFlags, *, ask: bool, dry_run: bool) -> int:
        """Do it to what matches; the exit code."""
        request = ListJobsRequest(filter=job_filters.from_flags(flags, self._cli.now_ms()))
        if not request.filter.states:
            request.filter.states.extend(self._action.states)
        count, is_capped = await self._count(request)
        if dry_run or not count:
            would = f"{_number(count, is_capped)} would be {self._action.done}"
            self._cli.terminal.note(would if count else "none match")
            return exits.DONE
        if ask and not self._cli.terminal.confirm(f"{self._action.name.capitalize()} {_number(count, is_capped)}?"):
            raise exits.Stopped(exits.FAILED, f"nothing was {self._action.done}")
        await self._do_to_matches(request, None if is_capped else count)
        self._print()
        return self._code()

    async def _count(self, request: ListJobsRequest) -> tuple[int, bool]:
        first = ListJobsRequest()
        first.CopyFrom(request)
        first.page_size = 1
        page = await self._admin.list_jobs(first)
        return page.total, page.total_is_capped

    async def _do_to_matches(self, request: ListJobsRequest, total: int | None) -> None:
        # Newest first: pages then lead away from the jobs that are added meanwhile, so this comes to an end; and the
        # children of a flow stand before their parents.
        name = self._action.name
        try:
            with Progress(self._cli.terminal, self._cli.clock, name, unit="jobs", total=total) as progress:
                async for page in pages(self._admin.list_jobs, request, lambda page: page.jobs, None):
                    for turn in _turns(page.jobs) if self._action.children_first else [page.jobs]:
                        await self._do([job.job_id for job in turn], tell_all=False)
                        progress.add(len(turn))
        except (errors.AnvilError, asyncio.CancelledError):
            self._cli.terminal.error(f"stopped: {self._summary()} so far; run the same command again to go on")
            raise

    async def _do(self, job_ids: list[str], *, tell_all: bool) -> None:
        places = asyncio.Semaphore(AT_A_TIME)

        async def do(job_id: str) -> None:
            async with places:
                await self._do_one(job_id, tell_all=tell_all)

        try:
            async with asyncio.TaskGroup() as group:
                for job_id in job_ids:
                    group.create_task(do(job_id))
        except ExceptionGroup as failures:
            # The first failure ended the others: it tells all there is to tell.
            raise failures.exceptions[0] from None

    async def _do_one(self, job_id: str, *, tell_all: bool) -> None:
        try:
            outcome, count = await self._action.act(self._admin, job_id)
        except errors.JobNotFound as error:
            self._missing += 1
            if tell_all:
                self._cli.terminal.error(f"error: {describe_error(error)}")
            return
        except errors.FailedPrecondition as error:
            self._counts[_LEFT] += 1
            # Of thousands that match, one for each reason says enough.
            if tell_all or error.reason not in self._told:
                self._cli.terminal.error(f"error: job {job_id} is left alone: {describe_error(error)}")
            self._told.add(error.reason)
            return
        self._counts[outcome] += count
        if self._cli.printer.form is Format.NAME:
            self._cli.terminal.out(job_id)

    def _code(self) -> int:
        return exits.CONFLICT if self._counts[_LEFT] else exits.DONE

    def _print(self) -> None:
        form = self._cli.printer.form
        if form.is_for_people:
            self._cli.terminal.out(self._summary())
        elif form is not Format.NAME:
            self._cli.printer.value({outcome: self._counts[outcome] for outcome in self._action.outcomes})

    def _summary(self) -> str:
        texts = self._action.outcomes.items()
        return ", ".join(
            f"{self._counts[outcome]} {text}"
            for outcome, text in texts
            if self._counts[outcome] or outcome == self._action.done
        )


def _turns(jobs: Iterable[types.Job]) -> list[list[types.Job]]:
    """Jobs, the newest first, parted so that each comes in a later turn than those below it."""
    turns = defaultdict[str, int](int)
    parted: list[list[types.Job]] = []
    for job in jobs:
        turn = turns[job.job_id]
        for parent in job.parent_ids:
            turns[parent] = max(turns[parent], turn + 1)
        parted.extend([] for _ in range(turn + 1 - len(parted)))
        parted[turn].append(job)
    return [turn for turn in parted if turn]


def _number(count: int, is_capped: bool) -> str:
    return f"{'more than ' if is_capped else ''}{count} {'job' if count == 1 else 'jobs'}"
