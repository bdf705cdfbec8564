"""Conversion of the Kubernetes resources that own schedulers and flow templates."""

from __future__ import annotations

import re
from typing import Final

from anvilmq_broker.domain import commands
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import format_job_id, proto_enum
from anvilmq_broker.gateway.errors import (
    invalid,
    required,
)
from anvilmq_proto.v1 import system_service_pb2, types_pb2

_RESOURCE_NAME: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?")
_MAX_OWNER_TEXT: Final = 253


def parse_owner(message: types_pb2.Owner, field: str) -> commands.Owner:
    """The custom resource that a request comes from."""
    for part in ("kind", "namespace", "name", "uid"):
        if not getattr(message, part):
            raise required(f"{field}.{part}")
    for part in ("kind", "namespace", "name"):
        # They stand in a command that a refusal tells its reader to type.
        if _RESOURCE_NAME.fullmatch(getattr(message, part)) is None:
            raise invalid(f"{field}.{part}", "must be a Kubernetes name of 1 to 253 letters, digits, dots or hyphens")
    validate.number(message.generation, f"{field}.generation", 0, limits.MAX_INTEGER)
    return commands.Owner(
        kind=message.kind,
        namespace=message.namespace,
        name=message.name,
        uid=validate.plain_text(message.uid, f"{field}.uid", limits.MAX_NAME_BYTES),
        generation=message.generation,
        spec_hash=validate.plain_text(message.spec_hash, f"{field}.spec_hash", limits.MAX_NAME_BYTES),
        manager=validate.plain_text(message.manager, f"{field}.manager", _MAX_OWNER_TEXT),
        retain=message.retain,
    )


def parse_owner_filter(text: str, field: str) -> str:
    """What a list of definitions is narrowed to; "" = everything."""
    return validate.plain_text(text, field, _MAX_OWNER_TEXT)


def definition_message(record: commands.DefinitionRecord) -> system_service_pb2.Definition:
    """A definition as its owner's controller compares it."""
    return system_service_pb2.Definition(
        type=proto_enum(record.type),
        name=record.name,
        owner=owner_message(record.owner),
        last_tick_at_ms=record.last_tick_at_ms,
        next_tick_at_ms=record.next_tick_at_ms,
        last_job_id="" if record.last_is_flow else format_job_id(record.last_run),
        last_flow_id=format_job_id(record.last_run) if record.last_is_flow else "",
        problem_reason=record.problem_reason,
        problem_message=record.problem_message,
    )


def owner_message(it: commands.Owner) -> types_pb2.Owner:
    """The resource that owns a definition."""
    return types_pb2.Owner(
        kind=it.kind,
        namespace=it.namespace,
        name=it.name,
        uid=it.uid,
        generation=it.generation,
        spec_hash=it.spec_hash,
        manager=it.manager,
        retain=it.retain,
    )
