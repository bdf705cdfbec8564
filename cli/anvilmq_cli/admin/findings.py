"""The result of a check in `anvilmq doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

import msgspec

if TYPE_CHECKING:
    from anvilmq_monitoring.problems.model import Problem

MAX_NAMES: Final = 5


class Finding(msgspec.Struct, frozen=True):
    """The result of one check. `problem` is set if it is an entry of the list of problems."""

    check: str
    status: Literal["ok", "warning", "failed", "skipped"]
    detail: str
    remedy: str = ""
    problem: Problem | None = None

    def to_json(self) -> dict[str, str]:
        return {
            "check": self.check,
            "status": self.status,
            "detail": self.detail,
            "remedy": self.remedy,
        }


def list_names(names: list[str]) -> str:
    """Join the first few names, and count the others."""
    listed = ", ".join(names[:MAX_NAMES])
    if len(names) > MAX_NAMES:
        listed += f" and {len(names) - MAX_NAMES} more"
    return listed
