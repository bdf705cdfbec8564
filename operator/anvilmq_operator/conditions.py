"""Helpers for reading and building status conditions."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from anvilmq_operator.reasons import Condition, Reason, Status

MAX_MESSAGE: Final = 1_024
"""Condition messages are truncated to this many characters."""
MAX_STEP_MESSAGE: Final = 256
"""The limit for the message of each of a FlowRun's steps."""


class DesiredCondition(msgspec.Struct, frozen=True):
    """A condition to write, before its generation and transition time are added."""

    type: Condition
    status: Status
    reason: Reason
    message: str = ""


def merge(
    previous: Sequence[Mapping[str, Any]],
    desired: Sequence[DesiredCondition],
    generation: int,
    now_ms: int,
) -> list[dict[str, Any]]:
    """Merge the desired conditions into the previous ones, keeping conditions of other types.

    A condition's lastTransitionTime is updated only when its status changes.
    """
    before = {item.get("type"): item for item in previous}
    kept = {item.type for item in desired}
    written = [_written(item, before.get(item.type), generation, now_ms) for item in desired]
    return written + [dict(item) for item in previous if item.get("type") not in kept]


def find(status: Mapping[str, Any], type: Condition) -> Mapping[str, Any]:
    """Return the condition with the given type, or an empty mapping."""
    for item in status.get("conditions") or ():
        if item.get("type") == type:
            condition: Mapping[str, Any] = item
            return condition
    return {}


def is_true(status: Mapping[str, Any], type: Condition) -> bool:
    """Return whether the condition's status is True."""
    return find(status, type).get("status") == Status.TRUE


def reason_of(status: Mapping[str, Any], type: Condition) -> str:
    """Return the condition's reason, or an empty string if the condition is missing."""
    return str(find(status, type).get("reason", ""))


def reconciling(*, active: bool, reason: Reason, message: str = "") -> DesiredCondition:
    """Build the Reconciling condition."""
    return DesiredCondition(
        Condition.RECONCILING, Status.TRUE if active else Status.FALSE, reason, message
    )


def not_stalled() -> DesiredCondition:
    """Build a Stalled=False condition."""
    return DesiredCondition(Condition.STALLED, Status.FALSE, Reason.OK)


def suspended(reason: Reason) -> DesiredCondition:
    """Build the Suspended condition, which is True for any reason other than ACTIVE."""
    status = Status.FALSE if reason is Reason.ACTIVE else Status.TRUE
    return DesiredCondition(Condition.SUSPENDED, status, reason)


def settled(main: DesiredCondition) -> tuple[DesiredCondition, ...]:
    """Build the conditions of a reconciled resource. `main` is its Ready or Succeeded condition."""
    return (main, reconciling(active=False, reason=Reason.DONE), not_stalled())


def waiting(
    main: DesiredCondition, reason: Reason = Reason.RETRYING
) -> tuple[DesiredCondition, ...]:
    """Build the conditions for a resource that the operator will retry."""
    return (main, reconciling(active=True, reason=reason, message=main.message), not_stalled())


def stalled(type: Condition, reason: Reason, message: str) -> tuple[DesiredCondition, ...]:
    """Build the conditions for a resource that cannot progress until the user edits it."""
    return (
        DesiredCondition(type, Status.FALSE, reason, message),
        reconciling(active=False, reason=Reason.DONE),
        DesiredCondition(Condition.STALLED, Status.TRUE, reason, message),
    )


def rfc3339(at_ms: int) -> str:
    """Format Unix milliseconds as a Kubernetes timestamp."""
    return datetime.fromtimestamp(at_ms // 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_ms(text: str | None) -> int | None:
    """Convert a Kubernetes timestamp to Unix milliseconds. Return None if missing or invalid."""
    if not text:
        return None
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    return round((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() * 1_000)


def _written(
    desired: DesiredCondition, before: Mapping[str, Any] | None, generation: int, now_ms: int
) -> dict[str, Any]:
    same = (
        before is not None
        and before.get("status") == desired.status
        and before.get("lastTransitionTime")
    )
    message = desired.message
    return {
        "type": str(desired.type),
        "status": str(desired.status),
        "reason": str(desired.reason),
        "message": message if len(message) <= MAX_MESSAGE else message[: MAX_MESSAGE - 1] + "…",
        "observedGeneration": generation,
        "lastTransitionTime": same or rfc3339(now_ms),
    }
