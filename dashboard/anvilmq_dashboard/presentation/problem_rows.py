"""Presents the broker's list of problems, with a link and a colour for each entry."""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from anvilmq_dashboard.presentation import remedies
from anvilmq_dashboard.presentation.formats import strip_colours, url
from anvilmq_monitoring.problems.model import Kind, Problem, SubjectType

_DANGEROUS_KINDS: Final = frozenset(list(Kind)[: list(Kind).index(Kind.FAILED_JOBS)])
"""The kinds that stop work. Failed jobs are only a warning, because other jobs keep running."""


class Row(NamedTuple):
    """A problem as the dashboard shows it.

    Attributes:
        remedy_parts: The remedy's text and its commands, which alternate.
    """

    problem: Problem
    heading: str
    tone: Literal["danger", "warning"]
    href: str
    cause: str
    remedy_parts: list[str]


def of(problems: Iterable[Problem]) -> list[Row]:
    return [_row(problem) for problem in problems]


def _row(problem: Problem) -> Row:
    heading = problem.title
    if problem.subject_type is SubjectType.QUEUE:
        heading = f"{problem.name} {problem.summary}"
    is_dangerous = problem.kind in _DANGEROUS_KINDS and not problem.is_expected
    return Row(
        problem,
        heading,
        "danger" if is_dangerous else "warning",
        _href(problem),
        strip_colours(problem.cause),
        remedies.with_buttons(problem.remedy).split("`"),
    )


def _href(problem: Problem) -> str:
    """Return the page on which to act on a problem."""
    name = problem.name
    if problem.job_id:
        return f"/jobs/{problem.job_id}"
    match problem.kind:
        case Kind.ATTEMPTS_FAILING | Kind.RETRYING:
            return url("/errors", queue=name)
        case Kind.FAILED_JOBS | Kind.FAILURES_DELETED:
            return url("/jobs", queue=name, state="failed")
        case Kind.DEAD_LETTERS:
            return url("/jobs", queue=name, state="waiting")
        case Kind.GROUP_HALTED:
            return url("/groups", queue=name, status="halted")
        case Kind.GROUP_WAITING:
            return url("/groups", queue=name)
        case Kind.TICKS_UNDONE:
            return url("/scheduler", name=name, ticks="not_done")
        case Kind.OLD_APPROVAL:
            return f"/flows/{name}"
    if problem.subject_type is SubjectType.SCHEDULER:
        return url("/scheduler", name=name)
    if problem.subject_type is SubjectType.QUEUE:
        return url("/queue", name=name)
    return "/queues"
