"""Rate limits, given as a `RateLimit` or as a string such as "10/s" or "500/15m"."""

import re
from datetime import timedelta

import msgspec

from anvilmq import durations
from anvilmq._codec import option_values
from anvilmq.durations import Duration
from anvilmq_common import time_text
from anvilmq_proto.v1 import types_pb2


class RateLimit(msgspec.Struct, frozen=True):
    """A limit of `max` job starts in any period of the length `window`.

    Attributes:
        strict: Has no effect, because every rate limit is strict.
    """

    max: int
    window: Duration
    strict: bool = False

    def __str__(self) -> str:
        return f"{self.max}/{time_text.exact(durations.parse_ms(self.window))}{',strict' if self.strict else ''}"


def to_message(limit: RateLimit | str | None) -> types_pb2.RateLimit:
    """Convert a rate limit to protobuf. None and "none" mean no limit.

    Raises:
        TypeError: The value is neither a string nor a RateLimit.
        ValueError: The value is malformed, or its count or window is zero.
    """
    if limit is None or limit == "none":
        return types_pb2.RateLimit()
    if not isinstance(limit, RateLimit):
        match = re.fullmatch(
            r"([0-9]+) */ *(?:(ms|[smhd])|([0-9].*?))(, *strict)?", option_values.text(limit)
        )
        if match is None:
            raise ValueError(
                f'expected a rate such as "10/s" or "500/15m", or "none", got {limit!r}'
            )
        count, unit, window, strict = match.groups()
        limit = RateLimit(int(count), window or f"1{unit}", bool(strict))
    return types_pb2.RateLimit(
        max=option_values.at_least_one(limit.max),
        window_ms=option_values.positive_ms(limit.window),
        strict=option_values.flag(limit.strict),
    )


def from_message(message: types_pb2.RateLimit) -> RateLimit | None:
    """Convert a rate limit from protobuf. Return None if there is no limit."""
    return (
        RateLimit(message.max, timedelta(milliseconds=message.window_ms), message.strict)
        if message.max
        else None
    )
