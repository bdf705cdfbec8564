"""Conversion of a request's confirmation."""

from typing import Literal, Protocol

from anvilmq_broker.domain.messages.common import Confirmation
from anvilmq_broker.gateway import validate
from anvilmq_proto.v1 import types_pb2


class _Request(Protocol):
    @property
    def confirmed(self) -> types_pb2.Confirmation: ...
    def HasField(self, field_name: Literal["confirmed"], /) -> bool: ...  # noqa: N802


def parse_confirmation(request: _Request) -> Confirmation | None:
    """Return the request's confirmation, if it has one. Its text is only compared, never stored."""
    if not request.HasField("confirmed"):
        return None
    message = request.confirmed
    return Confirmation(
        tuple(message.warnings),
        tuple(message.later_steps),
        message.date,
        validate.instant(message.shown_at_ms, "confirmed.shown_at_ms"),
    )
