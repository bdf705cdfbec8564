"""Reads the secrets of `anvilmq monitor`, which other users could see on a command line."""

import os
from pathlib import Path

from anvilmq_cli import exits


def read_secret(flag: str, path: Path | None, variable: str) -> str:
    """Return the text of a file, or else of a variable, or "". Raises UsageError."""
    if path is None:
        return os.environ.get(variable, "").strip()
    # The messages omit the path, in case it is the secret itself.
    try:
        return path.read_text("utf-8-sig").strip()
    except OSError as error:
        raise exits.UsageError(flag, f"cannot read the file: {error.strerror}") from None
    except UnicodeError:
        raise exits.UsageError(flag, "the file must contain UTF-8 text") from None
