"""Formats SDK errors as one-line messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from anvilmq.errors import AnvilError

_FLAGS: Final = {
    "ANVILMQ_URL": "--url (ANVILMQ_URL)",
    "ANVILMQ_TOKEN_FILE": "--token-file (ANVILMQ_TOKEN_FILE)",
    "ANVILMQ_CA_FILE": "--ca-file (ANVILMQ_CA_FILE)",
    "ANVILMQ_CLIENT_CERT_FILE": "--client-cert-file (ANVILMQ_CLIENT_CERT_FILE)",
    "ANVILMQ_CLIENT_KEY_FILE": "--client-key-file (ANVILMQ_CLIENT_KEY_FILE)",
    "http": "--http",
}
"""Maps SDK setting names to the names that CLI users know."""


def describe_error(error: AnvilError) -> str:
    """Format an error on one line, including its field paths and reason code."""
    from anvilmq.errors import CallError, SettingInvalid, Unreachable
    from anvilmq.rpc.connection import DEFAULT_URL

    text = " ".join(error.message.split())
    if isinstance(error, SettingInvalid):
        return _with_flag(error.variable, text)
    if not isinstance(error, CallError):
        return text
    if isinstance(error, Unreachable):
        remedy = "check that it is running and that --url is correct"
        if error.address == DEFAULT_URL:
            remedy = "start one with `anvilmq dev` or set --url"
        return f"cannot reach a broker at {error.address} ({error.cause}); {remedy}"
    for setting in ("ANVILMQ_TOKEN_FILE", "ANVILMQ_CA_FILE"):
        text = _with_flag(setting, text)
    fields = "; ".join(
        _describe_field(path, problem) for path, problem in error.fields.items() if path
    )
    return " ".join(
        part for part in (fields or text, f"({error.reason})" if error.reason else "") if part
    )


def _with_flag(setting: str, text: str) -> str:
    return text.replace(setting, _FLAGS.get(setting, setting), 1)


def _describe_field(path: str, problem: str) -> str:
    """Prefix a message with its field path, without repeating a field name that the message starts
    with.
    """
    head, _, rest = problem.partition(": ")
    return f"{path}: {rest if rest and path.endswith(head) else problem}"
