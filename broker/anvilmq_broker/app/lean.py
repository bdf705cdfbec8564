"""Keeps unneeded libraries from slowing down the broker's startup."""

import sys
from typing import Any, cast


def block_rich_import() -> None:
    """Make `import rich` fail in this process. Call this before importing structlog.

    structlog imports rich if it is installed, which takes a quarter of the startup time. The broker
    never uses it.
    """
    cast("dict[str, Any]", sys.modules)["rich"] = None
