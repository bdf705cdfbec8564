"""Formats tables and detail lists. Tables are truncated to fit only when stdout is a terminal."""

from __future__ import annotations

import re
import shutil
import unicodedata
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from anvilmq_cli.output.terminal import escape_controls

if TYPE_CHECKING:
    from anvilmq_cli.output.terminal import Terminal

_GAP: Final = "   "
_MIN_COLUMN_WIDTH: Final = 8
_COLOUR_CODE: Final = re.compile(r"\x1b\[[0-9;]*m")


class Column[M](msgspec.Struct, frozen=True):
    """A table column. If `wide` is set, it appears only with `-o wide`."""

    title: str
    cell: Callable[[M], str]
    wide: bool = False


class Table[M]:
    """Prints a header, and then rows in one or more parts. A column widens if a later part needs
    more space.
    """

    def __init__(self, terminal: Terminal, columns: Sequence[Column[M]]) -> None:
        self._terminal = terminal
        self._columns = columns
        self._ruler: list[str] = []
        """The widest cell of each column so far."""

    def print(self, items: Sequence[M]) -> None:
        """Print one row per item."""
        if not items:
            return
        rows = [[one_line(column.cell(item)) for column in self._columns] for item in items]
        lines = [self._ruler or [column.title for column in self._columns], *rows]
        if self._terminal.out_is_tty:
            lines = _fitted(lines, shutil.get_terminal_size().columns)
        for line in aligned(lines)[1 if self._ruler else 0 :]:
            self._terminal.out(line)
        self._ruler = [max(cells, key=width) for cells in zip(*lines, strict=True)]


def print_table[M](terminal: Terminal, columns: Sequence[Column[M]], items: Sequence[M]) -> None:
    """Print a header and one row per item. If there are no items, print only a note to stderr."""
    if not items:
        terminal.note("no results")
    Table(terminal, columns).print(items)


def print_details(terminal: Terminal, fields: Sequence[tuple[str, str]]) -> None:
    """Print the non-empty fields as aligned labels and values."""
    shown = [(name, value) for name, value in fields if value]
    indent = max((width(name) for name, _ in shown), default=0) + 1 + len(_GAP)
    for name, value in shown:
        first, *rest = escape_controls(value).splitlines() or [""]
        terminal.out(f"{name}:".ljust(indent) + first)
        for line in rest:
            terminal.out(" " * indent + line)


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Pad cells so that the columns line up. Empty cells become dashes."""
    filled = [[cell or "-" for cell in row] for row in rows]
    widths = [max(map(width, column)) for column in zip(*filled, strict=True)]
    lines = []
    for row in filled:
        padded = [cell + " " * (size - width(cell)) for cell, size in zip(row, widths, strict=True)]
        lines.append(_GAP.join(padded).rstrip())
    return lines


def one_line(text: str) -> str:
    """Fit text in a cell. Line breaks and colour codes go, and other controls are escaped."""
    if text.isprintable():
        return text
    return escape_controls(" ".join(_COLOUR_CODE.sub("", text).split()))


def width(text: str) -> int:
    """Return the number of terminal columns that the text occupies."""
    if text.isascii():
        return len(text)
    return sum(
        2 if unicodedata.east_asian_width(c) in "WF" else 0 if unicodedata.combining(c) else 1
        for c in text
    )


def _fitted(rows: Sequence[Sequence[str]], max_width: int) -> list[list[str]]:
    """Truncate the widest columns until the rows fit. The first column identifies the item, so it
    is kept whole.
    """
    widths = [max(map(width, column)) for column in zip(*rows, strict=True)]
    excess = sum(widths) + len(_GAP) * (len(widths) - 1) - max_width
    while excess > 0 and len(widths) > 1 and max(widths[1:]) > _MIN_COLUMN_WIDTH:
        widest = max(range(1, len(widths)), key=widths.__getitem__)
        widths[widest] -= 1
        excess -= 1
    return [[truncate(cell, size) for cell, size in zip(row, widths, strict=True)] for row in rows]


def truncate(cell: str, size: int) -> str:
    """Truncate text to `size` terminal columns, ending with an ellipsis if anything was removed."""
    if width(cell) <= size:
        return cell
    kept = cell[: size - 1]
    while width(kept) > size - 1:
        kept = kept[:-1]
    return f"{kept}…"
