"""Calculate the delay before a failed job is retried (rule 1.6)."""

from enum import IntEnum
from typing import Final

import msgspec

from anvilmq_common.jobs import backoff_ms


class Kind(IntEnum):
    """How the delay grows with each failure."""

    FIXED = 1
    EXPONENTIAL = 2


class Backoff(msgspec.Struct, frozen=True, array_like=True):
    """A retry delay policy. `jitter_permille` is the largest random reduction of the delay, in
    thousandths.
    """

    kind: Kind = Kind.EXPONENTIAL
    delay_ms: int = 1_000
    max_delay_ms: int = 300_000
    jitter_permille: int = 250


DEFAULT: Final = Backoff()


def next_delay_ms(policy: Backoff, failures: int, spread: float) -> int:
    """Return the delay before the next attempt. The delay is capped first and then reduced by
    jitter.

    Args:
        failures: Number of failed attempts so far, starting at 1.
        spread: A random number in [0, 1).
    """
    delay = backoff_ms(
        policy.delay_ms,
        policy.max_delay_ms,
        failures,
        is_exponential=policy.kind is Kind.EXPONENTIAL,
    )
    return delay - int(delay * policy.jitter_permille * spread) // 1_000
