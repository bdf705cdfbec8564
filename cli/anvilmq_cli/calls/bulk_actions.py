"""Runs a bulk action on the broker, with a preview, progress reporting and a summary."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.management.action_pages import ActionPages, ActionResult, Request
from anvilmq_cli import exits
from anvilmq_cli.output.printer import Format
from anvilmq_cli.output.progress import Progress
from anvilmq_operations.consent.confirmations import Targets
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

SKIPPED: Final = "left"
"""The JSON output key for jobs that were skipped because of their state."""
REMOVAL_OUTCOMES: Final = {"removed": "removed", SKIPPED: "skipped"}
ALREADY_RETRIED: Final = "alreadyRetried"
"""The JSON output key for dead letters whose jobs do not run again. It is omitted if it is 0."""
OLD_FAILURE: Final = "OLD_FAILURE"
_TICK_REASONS: Final = frozenset({"TICK_COMPLETED", "TICK_HAS_OTHER_RUN"})
"""The reasons for which a filter leaves out a scheduled run, because another one does its work."""


class Report:
    """Counts the outcomes of an action and handles its interaction with the user.

    Args:
        verb: The action, such as "cancel".
        outcomes: Display text for each possible outcome, starting with the successful one.
    """

    def __init__(self, cli: Cli, verb: str, outcomes: Mapping[str, str]) -> None:
        self._cli = cli
        self._verb = verb
        self._outcomes = outcomes
        self.success = next(iter(outcomes))
        self.counts = Counter[str]()
        self._warnings: set[str] = set()

    def warn(self, text: str) -> None:
        """Print a warning, unless the preview has already printed it."""
        if text not in self._warnings:
            self._warnings.add(text)
            self._cli.terminal.error(f"warning: {text}")

    def confirm(self, count: int, *, ask: bool, dry_run: bool, is_capped: bool = False) -> bool:
        """Show the number of matches and return whether to proceed. Raises CommandExit if the user
        declines.
        """
        jobs = f"{'more than ' if is_capped else ''}{count_text(count)}"
        has_matches = count or is_capped
        if dry_run or not has_matches:
            self._cli.terminal.note(
                f"{jobs} would be {self.success}" if has_matches else "no jobs match"
            )
            return False
        if ask and not self._cli.terminal.confirm(f"{self._verb.capitalize()} {jobs}?"):
            raise exits.CommandExit(exits.FAILED, f"nothing was {self.success}")
        return True

    @contextmanager
    def progress(self, total: int | None) -> Iterator[Progress]:
        """Show progress, and explain how to continue after an error or Ctrl-C."""
        try:
            with Progress(
                self._cli.terminal, self._cli.clock, self._verb, unit="jobs", total=total
            ) as progress:
                yield progress
        except (errors.AnvilError, asyncio.CancelledError) as error:
            if self.counts or not isinstance(error, errors.FailedPrecondition):
                self._cli.terminal.error(
                    f"stopped: {self._summary()} so far; run the same command again to continue"
                )
            raise

    async def run(
        self, admin: Admin, request: Request, total: int, job_ids: Sequence[str] | None = None
    ) -> None:
        """Send the request until the broker has processed every matching job."""
        pages = ActionPages(request, job_ids=job_ids)
        # The cancel action has no SKIPPED outcome. The broker skips a job only if its worker was
        # already asked to stop, so count such jobs as "signalled" (asked to stop).
        skipped = SKIPPED if SKIPPED in self._outcomes else "signalled"
        earlier = self.counts
        with self.progress(total) as progress:
            while pages.more:
                await _send(admin, pages, progress)
                # `pages.result` holds the totals of all pages so far.
                self.counts = earlier.copy()
                self.counts[self.success] += pages.result.changed - pages.result.already_retried
                self.counts[ALREADY_RETRIED] += pages.result.already_retried
                self.counts["signalled"] += pages.result.signalled
                # Old failures stay indefinitely, so they must not fail a script that runs daily.
                self.counts[skipped] += pages.result.skipped - pages.result.old_failures
        for reason, message in sorted(pages.result.skip_reasons.items()):
            if reason == OLD_FAILURE:
                continue  # The preview has reported their number.
            if reason in _TICK_REASONS:
                self.warn(f"skipping a job: {message} ({reason})")
            else:
                self._cli.terminal.error(f"error: skipped a job: {message} ({reason})")
        for warning in pages.result.warnings:
            self.warn(warning)
        # Warn about each job that was not retried because its handler ran steps, such as a
        # rollback, after the failure.
        self.warn_of_compensated(pages.result.compensated)

    def warn_of_compensated(self, job_ids: Iterable[str]) -> None:
        """Name the jobs that a retry or redrive skips because they ran steps after their
        failure.
        """
        for job_id in job_ids:
            self._cli.terminal.error(
                f"warning: job {job_id} is skipped, because steps ran after its failure"
            )

    def finish(self) -> int:
        """Print the counts and return the exit code."""
        output_format = self._cli.printer.format
        if output_format.is_table:
            self._cli.terminal.out(self._summary())
        elif output_format is not Format.NAME:
            counts = {outcome: self.counts[outcome] for outcome in self._outcomes}
            if not self.counts[ALREADY_RETRIED]:
                counts.pop(ALREADY_RETRIED, None)
            self._cli.printer.value(counts)
        return exits.CONFLICT if self.counts[SKIPPED] else exits.SUCCESS

    def _summary(self) -> str:
        return ", ".join(
            f"{self.counts[outcome]} {text}"
            for outcome, text in self._outcomes.items()
            if self.counts[outcome] or outcome == self.success
        )


async def select(cli: Cli, admin: Admin, request: Request) -> Targets:
    """Fix the jobs that a question is about, so that its answer applies to no others."""
    targets = Targets(request, await admin.get_server_info(GetServerInfoRequest()))
    while targets.more:
        await targets.send(admin)
    if not targets.is_exact:
        cli.terminal.note("an older job that starts to match before you answer is included too")
    return targets


async def count_matches(
    cli: Cli, admin: Admin, request: Request, job_ids: Sequence[str] | None = None
) -> int:
    """Count the jobs that a request selects, without changing them."""
    return (await preview(cli, admin, request, job_ids)).processed


async def preview(
    cli: Cli, admin: Admin, request: Request, job_ids: Sequence[str] | None = None
) -> ActionResult:
    """Return what a request would do."""
    pages = ActionPages(request, dry_run=True, job_ids=job_ids)
    await pages.send(admin)
    if pages.more:
        with Progress(cli.terminal, cli.clock, "count", unit="jobs", total=None) as progress:
            progress.add(pages.result.processed)
            while pages.more:
                await _send(admin, pages, progress)
    return pages.result


def count_text(count: int) -> str:
    """Format a number of jobs."""
    return f"{count} {'job' if count == 1 else 'jobs'}"


async def _send(admin: Admin, pages: ActionPages, progress: Progress) -> None:
    before = pages.result.processed
    await pages.send(admin)
    progress.add(pages.result.processed - before)
