"""Helpers for declaring options and arguments."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

if TYPE_CHECKING:
    pass

Files = Annotated[list[str], typer.Argument(metavar="FILE|-", help="YAML or JSON; - is stdin.", show_default=False)]
"""What commands that read definitions take."""
