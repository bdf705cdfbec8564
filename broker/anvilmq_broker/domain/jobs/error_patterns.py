"""Reduces error messages to patterns, so that failures with one cause form one group."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

_MAX_LENGTH: Final = 200
_TYPE: Final = re.compile(r"[A-Za-z_][\w.]*(?:: |$)")
_VARYING: Final = re.compile(
    r"""
    (?<!\w)(?:'[^']*'|"[^"]*")  # Quoted text.
    | [\w@.+-]*\w  # A word, which is replaced only if it contains a digit or an @.
    """,
    re.VERBOSE,
)
_KEPT: Final = re.compile(r"[^\d@'\"]+")
_CODE_PREFIX: Final = re.compile(r"(?:http|status|code|errno|error)\W{0,3}$", re.IGNORECASE)


@lru_cache(maxsize=256)
def pattern_of(error: str) -> str:
    """Return the first line of an error with * in place of quoted text, addresses, identifiers and numbers.

    The exception type is kept. So are error codes, because a 404 and a 503 call for different actions.
    """
    line = error[:_MAX_LENGTH].partition("\n")[0]
    message_start = match.end() if (match := _TYPE.match(line)) else 0

    def generalize(word: re.Match[str]) -> str:
        text, start = word[0], word.start()
        is_code = text.isdecimal() and len(text) <= 3 and _CODE_PREFIX.search(line, max(0, start - 10), start)
        return text if start < message_start or is_code or _KEPT.fullmatch(text) else "*"

    return _VARYING.sub(generalize, line) or "*"
