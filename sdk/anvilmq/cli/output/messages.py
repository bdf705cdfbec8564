"""Formats SDK errors as one-line messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from anvilmq.errors import AnvilError

_FLAGS: Final = {
    "ANVILMQ_URL": "--url (ANVILMQ_URL)",
    "ANVILMQ_TOKEN_FILE": "--token-file (ANVILMQ_TOKEN_FILE)",
    "ANVILMQ_CA_FILE": "--ca-file (ANVILMQ_CA_FILE)",
    "http": "--http",
}
"""How the settings of the SDK are called here."""


def describe_error(error: AnvilError) -> str:
    """An error in one line: what is wrong, with the fields it concerns and the reason to look it up by."""
    from anvilmq.errors import CallError, SettingInvalid, Unreachable

    text = " ".join(error.message.split())
    if isinstance(error, SettingInvalid):
        return _with_flag(error.variable, text)
    if not isinstance(error, CallError):
        return text
    if isinstance(error, Unreachable):
        remedy = "start one with `anvilmq dev`, or name another with --url"
        return f"no broker answers at {error.address} ({error.cause}); {remedy}"
    for setting in ("ANVILMQ_TOKEN_FILE", "ANVILMQ_CA_FILE"):
        text = _with_flag(setting, text)
    fields = "; ".join(_field_told(path, problem) for path, problem in error.fields.items() if path)
    return " ".join(part for part in (fields or text, f"({error.reason})" if error.reason else "") if part)


def _with_flag(setting: str, text: str) -> str:
    """The text, with the setting that it may name called as it is here."""
    return text.replace(setting, _FLAGS.get(setting, setting), 1)


def _field_told(path: str, problem: str) -> str:
    """A field and what is wrong with it. The broker's text may begin with the end of the path, as items are told."""
    head, _, rest = problem.partition(": ")
    return f"{path}: {rest if rest and path.endswith(head) else problem}"
