"""Decides which approvals have waited for so long that they were probably forgotten."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from anvilmq_proto.v1.flow_service_pb2 import Approval

MAX_WAIT_DAYS: Final = 7
"""Long enough that a weekend or a public holiday causes no warning."""
_DAY_MS: Final = 86_400_000


def select(approvals: Iterable[Approval], now_ms: int) -> list[Approval]:
    """Return the approvals that have waited for `MAX_WAIT_DAYS` or more, oldest first."""
    cutoff_ms = now_ms - MAX_WAIT_DAYS * _DAY_MS
    old = [approval for approval in approvals if approval.started_at_ms <= cutoff_ms]
    return sorted(old, key=lambda approval: approval.started_at_ms)
