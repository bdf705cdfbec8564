"""Progress reports from long operations."""

from collections.abc import Callable

import msgspec


class Progress(msgspec.Struct, frozen=True, tag=True):
    """The current step of an operation. `total_bytes` is 0 if the step cannot be measured.

    Attributes:
        output_file: If set, the size of this file replaces `done_bytes`. SQLite reports no progress
            while it copies.
    """

    step: str
    done_bytes: int = 0
    total_bytes: int = 0
    output_file: str = ""


OnProgress = Callable[[Progress], None]


def ignore(_progress: Progress) -> None:
    """Discard a progress report."""
