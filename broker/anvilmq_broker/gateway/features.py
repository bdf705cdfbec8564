"""The optional features of the API that this broker implements, and the fields that it does not support."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from google.protobuf.message import Message

from anvilmq_broker.gateway.errors import unsupported_field

UNSUPPORTED_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "anvilmq.v1.JobSpec": ("deduplication",),
}
"""Fields that belong to deduplication, by message name."""

SUPPORTED: Final[tuple[str, ...]] = (
    "schedulers",
    "flows",
    "flow_merge",
    "templates",
    "events",
    "backup",
    "admin",
    "groups",
    "queues",
)
"""Features that are advertised by GetServerInfo and at the start of a worker session."""


def reject_unsupported(message: Message, path: str = "") -> None:
    """Raise Rejected if the message sets an unsupported field. `path` is the field prefix, such as "filter."."""
    unsupported = UNSUPPORTED_FIELDS[message.DESCRIPTOR.full_name]
    for field, _ in message.ListFields():
        if field.name in unsupported:
            raise unsupported_field(path + field.name)
