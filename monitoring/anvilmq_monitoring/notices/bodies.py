"""Builds the body of a notice in each format.

Its text has only names, reasons, IDs, numbers and dates, so a job cannot add a mention or a link.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, Final, NamedTuple

from anvilmq_monitoring.notices.ledger import Report
from anvilmq_monitoring.problems.model import Kind, SubjectType, harmless

MAX_LISTED: Final = 20
MAX_TEXT: Final = 2_000
"""Discord's limit, which is the lowest of the common receivers."""
TEST: Final = "Test"
TEST_LINE: Final = "This is a test notice."
RECOVERED: Final = "Recovered"


class Format(StrEnum):
    """The formats that a receiver can ask for."""

    JSON = "json"
    TEXT = "text"
    TEAMS = "teams"


class Item(NamedTuple):
    """One change, as a line of the text and as an entry of the JSON format's `changes`."""

    line: str
    entry: dict[str, Any]


def item_of(report: Report, broker_name: str, *, with_errors: bool) -> Item:
    """Describe the start or the end of a problem.

    Args:
        report: The change to describe.
        broker_name: The name to use if the subject is the broker.
        with_errors: Whether the entry includes the cause, which can contain text from a job.
    """
    name = broker_name if report.subject_type == SubjectType.BROKER else report.name
    subject = f"{report.subject_type} `{harmless(name)}`"
    problem = report.problem
    entry: dict[str, Any] = {
        "kind": report.subject_type,
        "name": name,
        "reason": report.kind if problem else RECOVERED,
        "isProblem": problem is not None,
        "time": timestamp(report.at_ms),
    }
    if problem is None:
        entry["endedReason"] = report.kind
        if report.kind == Kind.FAILED_JOBS:
            return Item(f"{subject} has no failed jobs from the last 24 hours.", entry)
        return Item(f"{subject} no longer has the problem {harmless(report.kind)}.", entry)
    entry["remedy"] = problem.remedy
    if problem.job_id:
        entry["jobId"] = problem.job_id
    if report.is_repeat:
        entry["isRepeat"] = True
    if with_errors:
        entry["error"] = problem.cause
    reminder = "Reminder: " if report.is_repeat else ""
    return Item(f"{reminder}{subject} {problem.summary} ({problem.kind}). {problem.remedy}", entry)


def timestamp(at_ms: int) -> str:
    """Format the time of an entry."""
    return f"{datetime.fromtimestamp(at_ms // 1_000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def more_changes(count: int, command: str) -> str:
    """Return the closing line, which counts the changes that did not fit."""
    changes = "is 1 more change" if count == 1 else f"are {count} more changes"
    return f"There {changes}. Run {command}."


def build(
    format: Format,
    heading: str,
    items: Sequence[Item],
    *,
    total: int,
    closing_line: Callable[[int], str],
    fields: Mapping[str, str],
) -> dict[str, Any]:
    """Build the JSON body of a request.

    Args:
        format: The receiver's format.
        heading: The first line of the text.
        items: The first changes, of which at most `MAX_LISTED` are used.
        total: The number of all changes.
        closing_line: Words the number of changes that the text leaves out.
        fields: The fields of the JSON format that identify the broker.
    """
    items = items[:MAX_LISTED]
    lines = [heading]
    # Reserve space for the heading, and for the closing line at its longest with its newline.
    room = MAX_TEXT - len(heading) - len(closing_line(total)) - 1
    for item in items:
        room -= len(item.line) + 1
        if room < 0:
            break
        lines.append(item.line)
    if left_out := total - (len(lines) - 1):
        lines.append(closing_line(left_out))
    if format is Format.TEAMS:
        return _teams_card(lines)
    text = "\n".join(lines)
    if format is Format.TEXT:
        return {"text": text}
    changes = [item.entry for item in items]
    return {"text": text, **fields, "changes": changes, "omitted": total - len(items)}


def _teams_card(lines: list[str]) -> dict[str, Any]:
    # Adaptive Cards have no style for code, and would show the backticks.
    blocks = [{"type": "TextBlock", "text": line.replace("`", ""), "wrap": True} for line in lines]
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": blocks,
    }
    attachment = {
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": None,
        "content": card,
    }
    return {"type": "message", "attachments": [attachment]}
