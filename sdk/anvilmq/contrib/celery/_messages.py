"""Converts between Celery's task messages and the payloads of jobs."""

import base64
import contextlib
import math
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Final

import kombu
import msgspec
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json
from kombu.utils.encoding import str_to_bytes

Payload = dict[str, Any]
"""A stored message. `started` is true from just before a task without `acks_late` runs until it
fails or retries.
"""

GROUP_HEADER: Final = "anvilmq-group"
REVOKED_SIGNAL: Final = "revoked"
LEASE: Final = "anvilmq"
"""The message property through which a task's process knows its job."""
POLICY: Final[dict[str, Any]] = {"max_attempts": 1_000, "max_starts": 10_000, "max_stalled": 100}
"""The broker's highest limits, because Celery decides whether a task runs again."""
CONCURRENT_CALLS: Final = 50
"""The most calls that a command has in flight when it needs one for each task."""
POSTPONE_S: Final = 10
"""The longest that a rate limit postpones a task, unless the backlog is too large to return within
that time.
"""
RETURNS_PER_S: Final = 20
"""The rate at which one worker's postponed tasks return, unless their own limit is higher."""
_MAX_DELAY_S: Final = 7 * 86_400
_BODY: Final = ("args", "kwargs", "canvas")


def to_payload(message: Mapping[str, Any]) -> Payload:
    """Keep the arguments readable if JSON can hold them exactly, and encode them otherwise."""
    body: Payload = {"body": base64.b64encode(str_to_bytes(message["body"])).decode()}
    if message["content-type"] == "application/json" and not message["headers"].get("compression"):
        # Decoding fails for NaN or a lone surrogate, for example.
        with contextlib.suppress(msgspec.DecodeError, ValueError, RecursionError):
            body = dict(zip(_BODY, msgspec.json.decode(message["body"]), strict=True))
    envelope = json.dumps({key: value for key, value in message.items() if key != "body"})
    try:
        return {
            **body,
            "id": message["headers"]["id"],
            "started": False,
            "message": msgspec.json.decode(envelope),
        }
    except msgspec.DecodeError, ValueError:
        return {**body, "id": message["headers"]["id"], "started": False, "message": envelope}


def is_message(payload: object) -> bool:
    return isinstance(payload, dict) and payload.keys() >= {"id", "started", "message"}


def to_message(payload: Payload, accept: object = None, *, redelivered: bool = False) -> Any:
    """Return a `kombu.Message`, whose `payload` attribute decodes the arguments if their content
    type is accepted.
    """
    stored = payload["message"]
    envelope = json.loads(stored if isinstance(stored, str) else msgspec.json.encode(stored))
    is_encoded = "body" in payload
    return kombu.Message(
        base64.b64decode(payload["body"])
        if is_encoded
        else msgspec.json.encode([payload[key] for key in _BODY]),
        content_type=envelope["content-type"],
        content_encoding=envelope["content-encoding"],
        headers=envelope["headers"],
        properties=envelope["properties"],
        delivery_info={**envelope["properties"]["delivery_info"], "redelivered": redelivered},
        accept=accept,
    )


def eta(celery: Any, headers: Mapping[str, Any]) -> datetime | None:
    return (
        maybe_make_aware(maybe_iso8601(headers["eta"]), celery.timezone)
        if headers.get("eta")
        else None
    )


def delay(seconds: float) -> timedelta:
    """Round up to milliseconds. A job that returns early because of the broker's limit is postponed
    again.
    """
    return timedelta(milliseconds=math.ceil(min(max(seconds, 0), _MAX_DELAY_S) * 1_000))


def priority(celery: Any, queue: str, value: int | None) -> int:
    """Convert a priority. Lower numbers run first, as on Redis, unless the queue has RabbitMQ's
    `x-max-priority`.
    """
    arguments = getattr(celery.amqp.queues.get(queue), "queue_arguments", None) or {}
    highest = arguments.get("x-max-priority") or celery.amqp.queues.max_priority
    number = max(0, int(value or 0))
    is_reversed = celery.conf.broker_transport_options.get("highest_priority_first", bool(highest))
    return max(0, int(highest or 255) - number) if is_reversed else number
