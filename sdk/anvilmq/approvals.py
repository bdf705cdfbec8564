"""Approvals, which are the steps of a graph that wait for a decision."""

import contextlib
from datetime import UTC, datetime
from typing import Any

import msgspec

from anvilmq import _codec, errors
from anvilmq._codec import checked
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App
from anvilmq._transport.iothread import Reply
from anvilmq._transport.routines import blocking
from anvilmq.admin import BULK_S, CALL_S
from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1.types_pb2 import JOB_STATE_COMPLETED


class Decision(msgspec.Struct, frozen=True):
    """The record of an approval or a rejection.

    Attributes:
        approved: Whether the step was approved.
        token_name: The name of the token that decided, or an empty string if authentication is
            disabled.
        decided_at: When the decision was made.
    """

    approved: bool
    token_name: str
    decided_at: datetime


class Approval:
    """A step that is waiting for a decision, as returned by `Anvil.approvals`.

    `inputs` and `next_steps` each cover up to 20 steps. They omit data that is larger than 64 KiB,
    cannot be decoded, or is in a queue that the token cannot read.

    Attributes:
        id: The step's job ID.
        step: The step's name. Inside a template step, it is a path such as "deploy.approve".
        flow_id: The flow ID.
        flow_name: The name of the graph.
        flow_labels: The labels of the graph.
        started_at: When the step began to wait.
        expires_at: When the step times out, or None if it has no timeout.
        inputs: The results of the completed steps that it depends on, by name.
        next_steps: The payloads of the steps that wait for it, by name. Their references are not
            resolved yet.
    """

    def __init__(self, app: App, message: pb.Approval) -> None:
        self._app, self._message = app, message
        self.id, self.step = message.job_id, message.step
        self.flow_id, self.flow_name, self.flow_labels = (
            message.flow_id,
            message.flow_name,
            dict(message.flow_labels),
        )
        self.started_at = proto_values.to_datetime(message.started_at_ms)
        self.expires_at = proto_values.to_datetime(message.expires_at_ms)
        self.inputs = _decode(
            app, [step for step in message.inputs if step.state == JOB_STATE_COMPLETED]
        )
        self.next_steps = _decode(app, list(message.next_steps))

    def __repr__(self) -> str:
        return f"<approval {self.flow_name}/{self.step} {self.id}>"

    async def approve(self, value: object = True) -> Decision:
        """Complete the step, with `value` as its result. The broker refuses the value False.

        Raises:
            JobStateConflict: The step was rejected, has ended, or has been retried since it was
                listed.
            SignalExists: The step was approved with another value.
        """
        return await self._decide(approving(value))

    approve_sync = blocking(approve)

    async def reject(self, reason: str = "") -> Decision:
        """Cancel the step.

        Unless it is optional, the steps that need it are skipped and the flow fails.

        Raises:
            JobStateConflict: The step was approved, has ended, or has been retried since it was
                listed.
        """
        return await self._decide(pb.DecideApprovalRequest(reject_reason=reason))

    reject_sync = blocking(reject)

    def _decide(self, request: pb.DecideApprovalRequest) -> Reply[Decision]:
        request.if_started_at_ms = self._message.started_at_ms
        return self._app.client.run(decide, self.id, "", request)


def approving(value: object) -> pb.DecideApprovalRequest:
    """Build the request for an approval.

    Later steps refer to its value, so it is always plain JSON.
    """
    data, content_type = checked.encode_untyped(value)
    if content_type != _codec.JSON:
        raise errors.PayloadInvalid(
            "$", "the value of an approval must be JSON; encode the bytes as a string"
        )
    return pb.DecideApprovalRequest(approve_json=data.decode())


async def decide(
    client: Client, job_id: str, step: str, request: pb.DecideApprovalRequest
) -> Decision:
    """Send a decision, retrying on connection errors."""
    request.job_id, request.step = job_id, step
    return read_decision((await client.send(pb.DecideApprovalResponse, request, CALL_S)).decision)


async def fetch(client: Client, app: App, queue: str, flow_id: str, limit: int) -> list[Approval]:
    """Return up to `limit` waiting approvals."""
    if limit < 1:
        raise ValueError(f"limit: must be at least 1, got {limit}")
    request, approvals = (
        pb.ListApprovalsRequest(queue=queue, job_id=flow_id, include_data=True),
        list[Approval](),
    )
    while True:
        request.page_size = min(limit - len(approvals), 100)
        page = await client.send(pb.ListApprovalsResponse, request, BULK_S)
        approvals += (Approval(app, message) for message in page.approvals)
        if len(approvals) == limit or not page.next_page_token:
            return approvals
        request.page_token = page.next_page_token


def read_decision(message: pb.Decision) -> Decision:
    """Convert a Decision message."""
    return Decision(
        message.approved,
        message.token_name,
        datetime.fromtimestamp(message.decided_at_ms / 1_000, UTC),
    )


def _decode(app: App, steps: list[pb.StepData]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for step in steps:
        with contextlib.suppress(errors.PayloadInvalid):
            if not step.omitted:
                values[step.step] = _codec.decode(step.data, step.content_type, object, app.codec)
    return values
