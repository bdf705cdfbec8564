"""Operator exceptions. Failed broker calls raise the exceptions in `anvilmq.errors` instead."""

from __future__ import annotations

from collections.abc import Sequence


class OperatorError(Exception):
    """Base class for operator errors."""


class KubeError(OperatorError):
    """A Kubernetes API request failed.

    Attributes:
        code: HTTP status, or 0 if there was no response. In that case, a write may still have succeeded.
        reason: Reason from the Status object, such as "AlreadyExists".
        message: Error message from the API server.
        causes: Reasons from the Status object's details.
    """

    def __init__(self, code: int, reason: str, message: str, causes: Sequence[str] = ()) -> None:
        super().__init__(f"{code} {reason}: {message}" if code else f"no response: {message}")
        self.code = code
        self.reason = reason
        self.message = message
        self.causes = causes

    @property
    def is_not_found(self) -> bool:
        """Whether the object does not exist."""
        return self.code in (404, 410)

    @property
    def is_conflict(self) -> bool:
        """Whether the object already exists, or was modified or replaced concurrently."""
        return self.code == 409

    @property
    def is_invalid(self) -> bool:
        """Whether the request is invalid, so that retrying it cannot succeed."""
        return self.code in (400, 422)

    @property
    def is_forbidden(self) -> bool:
        """Whether RBAC, a quota or an admission controller denied the request."""
        return self.code == 403

    @property
    def is_namespace_terminating(self) -> bool:
        """Whether the request was denied because the namespace is terminating."""
        return "NamespaceTerminating" in self.causes
