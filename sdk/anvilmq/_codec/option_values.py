"""Validators for option values. They raise TypeError or ValueError, and `naming` adds the option's
name.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from anvilmq import durations
from anvilmq.rpc import proto_values

_QUEUE: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def is_queue_name(text: str) -> bool:
    """Return whether a string is a valid name for a queue, scheduler or template."""
    return _QUEUE.fullmatch(text) is not None


def is_job_name(text: str) -> bool:
    return 1 <= len(text.encode()) <= 128 and _CONTROL.search(text) is None


def text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"must be a string, got {value!r}")
    return value


def integer(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"must be an integer, got {value!r}")
    return value


def at_least_one(value: object) -> int:
    if integer(value) < 1:
        raise ValueError(f"must be at least 1, got {value!r}. Omit it to use the default.")
    return integer(value)


def flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"must be True or False, got {value!r}")
    return value


def instant_ms(value: object) -> int:
    """Convert a timezone-aware datetime to Unix milliseconds."""
    if not isinstance(value, datetime):
        raise TypeError(f"must be a datetime, got {value!r}")
    if value.tzinfo is None:
        raise ValueError("must have a time zone, such as datetime.now(UTC)")
    return (value - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(milliseconds=1)


def positive_ms(value: Any) -> int:
    """Convert a duration to milliseconds. Reject 0, which the broker would treat as unset."""
    if not (ms := durations.parse_ms(value)):
        raise ValueError("must be greater than 0. Omit it for no limit.")
    return ms


def one_of(enum: Any) -> Callable[[object], int]:
    known = proto_values.enum_values(enum)

    def number(word: object) -> int:
        if not isinstance(word, str) or word not in known:
            raise ValueError(f"must be one of {', '.join(known)}, got {word!r}")
        return known[word]

    return number


def string_map(value: object) -> dict[str, object]:
    if not isinstance(value, Mapping) or not all(
        isinstance(text, str) for pair in value.items() for text in pair
    ):
        raise TypeError(f"must be a mapping of strings to strings, got {value!r}")
    return dict(value)


def option_error(option: str, error: TypeError | ValueError) -> TypeError | ValueError:
    """Prefix an error message with the option's name.

    The result uses the base class, because subclasses such as UnicodeEncodeError cannot be built
    from a message.
    """
    kind = TypeError if isinstance(error, TypeError) else ValueError
    return kind(f"{option}: {error}")


@contextmanager
def naming(option: str) -> Iterator[None]:
    """Report a TypeError or a ValueError in the block as an error of this option."""
    try:
        yield
    except (TypeError, ValueError) as error:
        raise option_error(option, error) from error


def storable_text(value: str, max_bytes: int) -> str:
    """Truncate text, and replace NUL characters and lone surrogates, which the broker cannot
    store.
    """
    return (
        str.replace(value, "\0", "\ufffd")
        .encode(errors="replace")[:max_bytes]
        .decode(errors="ignore")
    )
