"""Decides whether to force a retry that the broker has refused."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from anvilmq.tooling import retry_consent

if TYPE_CHECKING:
    from anvilmq import errors
    from anvilmq_cli.output.terminal import Terminal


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
        return terminal.confirm("Retry it anyway?")

    return accepts
