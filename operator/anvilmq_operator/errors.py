"""What can go wrong outside, as the rest of the operator sees it.

    OperatorError
    ├─ KubeError         the API server refused, or could not be reached
    └─ SettingsInvalid   the operator cannot start with these settings

Failures of a broker are those of `anvilmq.errors`.
"""

from __future__ import annotations

from collections.abc import Sequence


class OperatorError(Exception):
    """Something outside went wrong."""


class KubeError(OperatorError):
    """The API server refused a request, or none answered.

    code: the HTTP status; 0 = no answer came, and a write may have gone through. reason: of the Status, such as
    "AlreadyExists". message: what the API server said. causes: reasons of the Status's details.
    """

    def __init__(self, code: int, reason: str, message: str, causes: Sequence[str] = ()) -> None:
        super().__init__(f"{code} {reason}: {message}" if code else f"no response: {message}")
        self.code = code
        self.reason = reason
        self.message = message
        self.causes = causes

    @property
    def is_absent(self) -> bool:
        """There is no such object, or no more."""
        return self.code in (404, 410)

    @property
    def is_conflict(self) -> bool:
        """Somebody else was faster: it exists already, is another object, or was changed."""
        return self.code == 409

    @property
    def is_invalid(self) -> bool:
        """The object itself is at fault; sending it again is of no use."""
        return self.code in (400, 422)

    @property
    def is_forbidden(self) -> bool:
        """Our account, a quota or an admission rule does not allow it."""
        return self.code == 403

    @property
    def is_ending(self) -> bool:
        """The namespace is being removed and takes nothing new: not a missing right, though the code is the same."""
        return "NamespaceTerminating" in self.causes


class SettingsInvalid(OperatorError):
    """One line for each fault, naming the setting and what it may be."""

    def __init__(self, faults: Sequence[str]) -> None:
        super().__init__("; ".join(faults))
        self.faults = list(faults)
