"""Facts about a schedule's history that both the broker and its clients use."""

from typing import Final

SUSPENDED: Final = "the scheduler was suspended"
"""The cause that is stored for a tick which fell in a suspension. It must never be reworded."""
