"""Operator exceptions. Failed broker calls raise the exceptions in `anvilmq.errors` instead."""

from collections.abc import Sequence


class OperatorError(Exception):
    """Base class for operator errors."""


class KubeError(OperatorError):
    """A Kubernetes API request failed.

    Attributes:
        code: HTTP status, or 0 if there was no response. In that case, a write may still have
            succeeded.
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
    def is_throttled(self) -> bool:
        """Whether the API server is overloaded, and asks for the request to be repeated later."""
        return self.code == 429

    @property
    def is_too_large(self) -> bool:
        """Whether the object exceeds a size limit of its schema, the API server or etcd."""
        return any(text in self.message for text in ("too large", "larger than max", "Too many:"))

    @property
    def is_forbidden(self) -> bool:
        """Whether RBAC, a quota or an admission controller denied the request."""
        return self.code == 403

    @property
    def is_over_quota(self) -> bool:
        """Whether a ResourceQuota denied the request. The API server gives no reason or cause."""
        return self.is_forbidden and names_exceeded_quota(self.message)

    @property
    def is_denied(self) -> bool:
        """Whether the request will keep failing until someone changes a permission, quota, policy
        or webhook.
        """
        # The API server also responds with 403 while it discovers a new CRD or calculates a new
        # quota.
        is_warming_up = (
            "cannot find RESTMapping" in self.message or "status unknown for quota" in self.message
        )
        if is_warming_up or self.is_namespace_terminating:
            return False
        # Admission policies and webhooks choose their own status codes.
        by_admission = ("denied request", "denied the request", "failed calling webhook")
        return self.is_forbidden or any(text in self.message for text in by_admission)

    @property
    def is_namespace_terminating(self) -> bool:
        """Whether the request was denied because the namespace is terminating."""
        return "NamespaceTerminating" in self.causes


def names_exceeded_quota(message: str) -> bool:
    """Return whether the API server's message, in an error or an Event, is a quota's refusal."""
    return "exceeded quota" in message
