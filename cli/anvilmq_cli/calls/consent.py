"""Gets the user's consent to a retry that the broker has refused or warns about."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

from anvilmq import errors
from anvilmq.tooling import retry_consent

if TYPE_CHECKING:
    from anvilmq_cli.output.terminal import Terminal

_QUESTION: Final = "Retry it anyway?"


def of_user(
    terminal: Terminal, accepted: Collection[str] = (), *, may_ask: bool
) -> retry_consent.Accepts:
    """Accept the causes that the options cover, and ask about the others on a terminal."""

    def accepts(error: errors.CallError) -> bool:
        if retry_consent.cause(error) in accepted:
            return True
        if not (may_ask and terminal.stdin.isatty()):
            return False
        terminal.error(error.message)
        return terminal.confirm(_QUESTION)

    return accepts


async def to_warnings(
    terminal: Terminal, subject: str, fetch_warnings: Callable[[], Awaitable[Sequence[str]]]
) -> bool:
    """Show a terminal the warnings of a retry's dry run, and return whether to go on."""
    if not terminal.stdin.isatty():
        return True
    try:
        warnings = await fetch_warnings()
    except errors.PermissionDenied:
        return True  # A token can be allowed a retry, but not its plan.
    except errors.NotFound, errors.FailedPrecondition, errors.AlreadyExists, errors.QueueFull:
        return True  # The retry gets the same refusal, and reports it or asks about it.
    for warning in warnings:
        terminal.error(f"warning: {subject}: {warning}")
    return not warnings or terminal.confirm(_QUESTION)
