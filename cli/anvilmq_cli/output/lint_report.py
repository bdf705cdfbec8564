"""Prints the results of the `lint` commands, and chooses their exit code."""

from collections.abc import Sequence
from typing import NamedTuple

from anvilmq_cli import exits
from anvilmq_cli.output.terminal import Terminal


class LintResult(NamedTuple):
    """The outcome for one document.

    Attributes:
        where: The document's file, position and name.
        problem: Its first error, or None if it is valid.
        has_file_warning: Whether a warning that applies to its whole file has been printed.
    """

    where: str
    problem: str | None
    warnings: Sequence[str] = ()
    has_file_warning: bool = False

    @property
    def is_ok(self) -> bool:
        return self.problem is None and not self.warnings and not self.has_file_warning


def print_results(terminal: Terminal, results: Sequence[LintResult]) -> None:
    """Print each document's error, its warnings, or "ok"."""
    for result in results:
        if result.problem is not None:
            terminal.error(f"error: {result.where}: {result.problem}")
        if result.is_ok:
            terminal.out(f"{result.where}: ok")
        for warning in result.warnings:
            terminal.out(f"{result.where}: warning: {warning}")


def exit_code(results: Sequence[LintResult], *, strict: bool) -> int:
    """Return FAILED for any error, and with `strict` also for any warning."""
    if strict:
        has_passed = all(result.is_ok for result in results)
    else:
        has_passed = all(result.problem is None for result in results)
    return exits.SUCCESS if has_passed else exits.FAILED
