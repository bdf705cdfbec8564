"""Adapts the engine's errors to the caller, whose token the engine does not know."""

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.gateway.auth.tokens import Caller
from anvilmq_broker.gateway.errors import scope_missing
from anvilmq_common.tokens_file import SCOPES


def for_caller(rejection: Rejection, caller: Caller, scopes: tuple[str, ...]) -> Rejection:
    """Name the token in an authorization error, and hide the details of a job in an unauthorized
    queue.
    """
    metadata = dict(rejection.metadata or {})
    if (queue := metadata.pop("queue", None)) is None:
        return rejection
    if rejection.reason == "SCOPE_MISSING" and not metadata:
        return scope_missing(caller.name, scopes, queue).rejection
    if rejection.reason != "LEASE_LOST":
        return rejection
    if not caller.allows(SCOPES, queue):
        metadata |= {"state": "", "worker_id": ""}
    return replace(rejection, metadata=metadata)
