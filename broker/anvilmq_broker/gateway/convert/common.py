"""Conversions shared by all subjects: job IDs, enums and the default content type."""

from __future__ import annotations

from functools import cache
from typing import Any, Final

from anvilmq_broker.domain import commands, ids

JSON: Final = "application/json"


def enum_or_default(enum: Any, value: int) -> int:
    """The value of an enum; an unknown one reads as the default, 0 [api 8]."""
    return value if value in _values(enum) else 0


@cache
def _values(enum: Any) -> frozenset[int]:
    return frozenset(enum.values())


def proto_enum(number: Any) -> Any:
    """Numbers of the domain are those of the wire, but the generated types ask for classes that do not exist."""
    return number


def format_job_id(ref: commands.JobRef | None) -> str:
    """The public id; "" for None."""
    return "" if ref is None else ids.encode(ref.created_ms, ref.number)
