"""Sends a retry or a redrive, and forces it if the user accepts the broker's objection."""

import copy
from collections.abc import Awaitable, Callable
from typing import Final, cast

from anvilmq import errors
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import RetryFlowRequest
from anvilmq_proto.v1.job_service_pb2 import RedriveJobRequest, RetryJobRequest

COMPLETED: Final = "completed"
LATER_STEPS: Final = "later_steps"

Accepts = Callable[[errors.CallError], bool]


def cause(error: errors.CallError) -> str:
    """Return why a retry needs `force`, or "" if forcing it would not help."""
    return error.metadata.get("needs_force", "")


async def send[Request: RetryJobRequest | RetryFlowRequest | RedriveJobRequest, Response](
    call: Callable[[Request], Awaitable[Response]], request: Request, accepts: Accepts
) -> Response:
    """Make the call, and repeat it with `force` if it needs that and `accepts` agrees.

    A person can take a while to agree, so the objection is checked again before it is overridden.
    """
    accepted = ""
    while True:
        try:
            return await call(request)
        except errors.JobStateConflict as error:
            if error.message == accepted:
                state_name = error.metadata["state"]
                break
            if not (cause(error) and accepts(error)):
                raise
            accepted = error.message
    forced = copy.deepcopy(request)
    forced.force = True
    if isinstance(forced, RetryJobRequest):
        state = types_pb2.JobState.Value(f"JOB_STATE_{state_name}")
        forced.if_state = cast("types_pb2.JobState", state)
    return await call(forced)
