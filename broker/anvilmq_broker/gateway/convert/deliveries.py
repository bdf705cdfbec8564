"""Conversion of the deliveries and interrupts that are sent to workers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from anvilmq_broker.domain import commands, ids
from anvilmq_broker.gateway import limits
from anvilmq_broker.gateway.convert.common import JSON, format_job_id

DELIVERY_OVERHEAD_BYTES: Final = 1_024


def append_deliveries(target: Any, deliveries: Sequence[commands.Delivery]) -> None:
    """Append the deliveries to a repeated Delivery field."""
    add, encode = target.add, ids.encode
    for one in deliveries:
        message = add(
            job_id=encode(one.created_ms, one.number),
            lease_token=one.token,
            queue=one.queue,
            name=one.name,
            data=one.data,
            content_type=one.content_type or JSON,
            attempt=one.attempt,
            max_attempts=one.max_attempts,
            lease_ms=one.lease_ms,
            created_at_ms=one.created_ms,
            pool=one.pool,
            starts=one.starts,
        )
        if one.attempt_timeout_ms:
            message.attempt_timeout_ms = one.attempt_timeout_ms
        if one.headers:
            message.headers.update(one.headers)
        if one.labels:
            message.labels.update(one.labels)
        if one.priority:
            message.priority = one.priority
        if one.key:
            message.idempotency_key = one.key
        if one.stalled:
            message.stalled_count = one.stalled
        if one.progress_json:
            message.progress_json = one.progress_json
        if one.group_id:
            message.group_id = one.group_id
            message.order_key = one.order_key
        if one.node is not None:
            message.flow_id = format_job_id(one.node.flow)
            message.node_key = one.node.key
            message.child_count = one.node.child_count
            message.failed_children = one.node.failed_children
        if one.scheduler:
            message.scheduler = one.scheduler
            message.tick_at_ms = one.tick_at_ms


def append_interrupts(target: Any, interrupts: Iterable[commands.Interrupt]) -> None:
    """Append the interrupts to a repeated Interrupt field."""
    for one in interrupts:
        target.add(
            job_id=ids.encode(one.created_ms, one.number), lease_token=one.token, cause=one.cause, reason=one.reason
        )


def max_encoded_size(one: commands.Delivery) -> int:
    """Bytes that a delivery takes in a frame, at most."""
    size = len(one.data) + DELIVERY_OVERHEAD_BYTES
    if one.progress_json:
        size += 4 * len(one.progress_json)
    if one.headers:
        size += limits.MAX_HEADER_BYTES + 8 * len(one.headers)
    if one.labels:
        size += 256 * len(one.labels)
    return size


def count_fitting(deliveries: Sequence[commands.Delivery], max_bytes: int, max_count: int) -> int:
    """How many of the first deliveries fit together; at least one, whatever its size."""
    room = max_bytes
    for index, one in enumerate(deliveries):
        room -= max_encoded_size(one)
        if index and (room < 0 or index >= max_count):
            return index
    return len(deliveries)


def lease_of(one: commands.Delivery) -> commands.LeaseRef:
    """The lease that a delivery brings."""
    return commands.LeaseRef(one.number, one.created_ms, one.token)
