"""Reduces error messages to patterns, so that failures with one cause form one group."""

import re
from functools import lru_cache
from typing import Final

_MAX_READ: Final = 700
_MAX_LENGTH: Final = 250
_CACHED_LINES: Final = 12_000
"""More than the 10,000 errors that the dashboard's Errors page groups again at each refresh."""
_INHERITED: Final = re.compile(
    r"""(?:(?:clean-up step|step|item|child) (?:'[^']*+'|"[^"]*+")(?: \([^\n]*?\))? failed(?: \(and \d+ more\))?: )*"""
)
"""The prefixes that a flow puts before the error of the job that made it fail."""
_COLOUR_CODE: Final = re.compile(r"\x1b\[[0-9;]*m")


def group_of(error: str, job_name: str) -> str:
    """Return the error's pattern, followed by " @" and the service or key that caused it."""
    return _group_of_line(_cause(error), job_name)


@lru_cache(maxsize=_CACHED_LINES)
def _group_of_line(line: str, job_name: str) -> str:
    from anvilmq_broker.domain.jobs import error_lines

    return error_lines.with_cause(_pattern_of_line(line), line, job_name)


def pattern_of(error: str) -> str:
    """Return the first line of an error with * in place of quoted text, addresses, paths,
    identifiers and numbers.

    Exception types and the names of things in a schema are kept. So are error codes, because a 404
    and a 503 call for different actions.
    """
    return _pattern_of_line(_cause(error))


@lru_cache(maxsize=256)
def _pattern_of_line(line: str) -> str:
    from anvilmq_broker.domain.jobs import error_lines

    return error_lines.generalize(line)[:_MAX_LENGTH] or "*"


def without_inheritance(error: str) -> str:
    """Return an error without the prefixes that the flows around its job have added."""
    return _INHERITED.sub("", error, count=1)


def message_of(error: str) -> str:
    """Return the text that distinguishes the errors of one group, as a single line."""
    text = _COLOUR_CODE.sub("", without_inheritance(error))
    return " ".join(text.split())[:_MAX_LENGTH].rstrip() or "*"


def _cause(error: str) -> str:
    """Return the first line of an error, or of the one that it was inherited from."""
    line = without_inheritance(error)[:_MAX_READ].partition("\n")[0]
    return _COLOUR_CODE.sub("", line)
