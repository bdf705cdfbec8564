"""A rate limit of a queue, a group or a worker. `sliding_window` applies it (rule 4.2)."""

from typing import Final

import msgspec

MAX_STARTS: Final = 100_000_000
MAX_WINDOW_MS: Final = 86_400_000


class RateLimit(msgspec.Struct, frozen=True, array_like=True):
    """Allows `max` starts in any period of `window_ms`. A `max` of 0 means no limit.

    Attributes:
        strict: Has no effect. It is only stored and returned with a queue's settings.
    """

    max: int = 0
    window_ms: int = 0
    strict: bool = False
