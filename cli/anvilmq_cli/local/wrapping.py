"""Fits the messages of a local run to the terminal's width."""

import os
import shutil
import textwrap
from typing import Final

from anvilmq_cli.output.terminal import Terminal

_MIN_TEXT_WIDTH: Final = 20


def columns(terminal: Terminal) -> int:
    """Return the width of the terminal on stderr, which matters even if stdout is redirected."""
    if terminal.err_is_tty:
        return os.get_terminal_size(terminal.stderr.fileno()).columns or 80
    return shutil.get_terminal_size().columns


def wrap(text: str, width: int) -> list[str]:
    """Break text at spaces only, so that names and options can be copied."""
    width = max(width, _MIN_TEXT_WIDTH)
    return textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False)


def fit(terminal: Terminal, text: str, prefix: str = "") -> str:
    """Return a message with a prefix on each line. It is wrapped only on a terminal."""
    if not terminal.err_is_tty:
        return prefix + text
    indent = "  "
    first, *others = wrap(text, columns(terminal) - len(prefix) - len(indent)) or [""]
    return "\n".join([prefix + first, *(prefix + indent + line for line in others)])


def note(terminal: Terminal, text: str) -> None:
    """Print a message unless --quiet is set."""
    terminal.note(fit(terminal, text))


def warn(terminal: Terminal, text: str) -> None:
    """Print a warning, even with --quiet."""
    terminal.error(fit(terminal, f"warning: {text}"))
