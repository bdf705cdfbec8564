"""Rules about results and retries that both the broker and its workers apply."""

from typing import Final

MAX_RESULT_BYTES: Final = 256 << 10
"""Maximum size of a result that other steps can read."""
BINARY: Final = "application/octet-stream"
"""The content type of bytes. Empty data with this type is a value, and not the lack of one."""
UNAVAILABLE: Final = "text/vnd.anvilmq.unavailable"
"""The content type of a result that was lost or truncated, or that a loop could not build. The
result is the reason.
"""
UNSET_MARK: Final = b'"\t:'
"""In JSON, ends the key of a pydantic field that was not set. The tab is only whitespace."""
SLOT_HEADER_PREFIX: Final = "anvilmq-slot-"
SLOT_DIGEST_LENGTH: Final = 32
"""A step's header names the slot of its run with this prefix and this many hexadecimal digits (rule
9.14).
"""
_MAX_DOUBLINGS: Final = 40


def without_unset_marks(data: bytes) -> bytes:
    """Return JSON as a sender that does not mark unset fields would have written it."""
    return data.replace(UNSET_MARK, b'":')


def backoff_ms(delay_ms: int, max_delay_ms: int, failures: int, *, is_exponential: bool) -> int:
    """Return the delay after a number of failed attempts, which starts at 1, before jitter reduces
    it (rule 1.6).
    """
    # After 40 doublings, even a 1 ms delay exceeds the largest cap. Stopping there keeps the
    # integer small.
    return min(
        delay_ms << min(failures - 1, _MAX_DOUBLINGS) if is_exponential else delay_ms, max_delay_ms
    )


RECENT_FAILURE_MS: Final = 86_400_000
"""A failed job counts among a broker's problems for this long."""
