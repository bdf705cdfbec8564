"""Maps broker errors to condition reasons."""

from collections.abc import Mapping
from typing import Final

import msgspec

from anvilmq import errors
from anvilmq_operator.reasons import STALLED, Reason


class Diagnosis(msgspec.Struct, frozen=True):
    """The condition reason and message for a failure."""

    reason: Reason
    message: str

    @property
    def needs_user_action(self) -> bool:
        """Whether the failure persists until the user edits this resource or another one."""
        return self.reason in STALLED


_BY_REASON: Final[Mapping[str, Reason]] = {
    "SCHEDULE_INVALID": Reason.INVALID_SCHEDULE,
    "TIME_ZONE_UNKNOWN": Reason.UNKNOWN_TIME_ZONE,
    "TEMPLATE_INVALID": Reason.INVALID_TEMPLATE,
    "PAYLOAD_TOO_LARGE": Reason.PAYLOAD_TOO_LARGE,
    "FLOW_TOO_DEEP": Reason.FLOW_TOO_DEEP,
    "FLOW_TOO_LARGE": Reason.FLOW_TOO_LARGE,
    "NAME_CONFLICT": Reason.NAME_CONFLICT,
    "OWNED_BY_CRD": Reason.NAME_CONFLICT,
    "TEMPLATE_IN_USE": Reason.TEMPLATE_IN_USE,
    "TEMPLATE_NOT_FOUND": Reason.TEMPLATE_NOT_READY,
    "DEPENDENCY_CYCLE": Reason.DEPENDENCY_CYCLE,
    "REVISION_MISMATCH": Reason.TEMPLATE_NOT_READY,
}
_BY_CLASS: Final[tuple[tuple[type[errors.AnvilError], Reason], ...]] = (
    (errors.InvalidArgument, Reason.INVALID_SPEC),
    (errors.AlreadyExists, Reason.NAME_CONFLICT),
    (errors.Unimplemented, Reason.BROKER_TOO_OLD),
    (errors.Unauthenticated, Reason.BROKER_DENIED),
    (errors.PermissionDenied, Reason.BROKER_DENIED),
)


def from_error(error: errors.AnvilError) -> Diagnosis:
    """Translate a failed call. Unrecognized errors are treated as a temporary broker outage."""
    reason = _BY_REASON.get(error.reason) if isinstance(error, errors.CallError) else None
    if reason is None:
        reason = next(
            (mapped for kind, mapped in _BY_CLASS if isinstance(error, kind)),
            Reason.BROKER_NOT_READY,
        )
    return Diagnosis(reason, _message(error))


def from_problem(reason: str, message: str) -> Diagnosis | None:
    """Translate the problem that the broker reports for a stored definition, if there is one."""
    if not reason:
        return None
    return Diagnosis(_BY_REASON.get(reason, Reason.INVALID_SPEC), message or reason)


def _message(error: errors.AnvilError) -> str:
    """Return the error message, prefixed with any field paths that it does not already mention."""
    fields = error.fields if isinstance(error, errors.CallError) else {}
    missing = [path for path in fields if path not in error.message]
    return f"{', '.join(missing)}: {error.message}" if missing else error.message
