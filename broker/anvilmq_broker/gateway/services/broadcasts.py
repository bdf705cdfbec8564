"""Handlers of the RPCs that carry commands to workers, and reports from them."""

from collections.abc import Sequence
from typing import Final

from anvilmq_broker.domain.messages.broadcasts import Broadcast, BroadcastPage, ReadBroadcasts
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.errors import invalid, payload_too_large, too_many_entries
from anvilmq_common.tokens_file import SCOPES
from anvilmq_proto.v1 import event_service_pb2 as pb

_MAX_BYTES: Final = 2 << 20
_MAX_ENTRIES: Final = 1_000


async def broadcast(
    context: Context, call: Call, request: pb.BroadcastRequest
) -> pb.BroadcastResponse:
    """Send messages to a topic's readers."""
    queues, scopes = _queues(call, request.queues), tuple(sorted(set(request.scopes)))
    if bool(queues) == bool(scopes) or not set(scopes) <= set(SCOPES):
        raise invalid("scopes", f"set either queues, or scopes from {', '.join(SCOPES)}")
    call.caller.require_any(scopes or call.scopes)
    validate.batch(len(request.messages), "messages", _MAX_ENTRIES)
    if (size := sum(map(len, request.messages))) > _MAX_BYTES:
        raise payload_too_large("messages", size, _MAX_BYTES)
    topic, allowed = validate.key(request.topic, "topic"), call.caller.patterns(scopes)
    page = await context.query(
        Broadcast(topic, list(request.messages), queues, list(scopes), allowed), BroadcastPage
    )
    return pb.BroadcastResponse(
        cursor=page.cursor, queue_patterns=["*"] if allowed is None else allowed
    )


async def read_broadcasts(
    context: Context, call: Call, request: pb.ReadBroadcastsRequest
) -> pb.ReadBroadcastsResponse:
    """Return the messages after a cursor, or wait for the next ones."""
    queues, topic = _queues(call, request.queues), validate.key(request.topic, "topic")
    after = validate.number(request.cursor, "cursor", 0, limits.MAX_INTEGER)
    requested_ms = validate.number(request.wait_ms, "wait_ms", 0, limits.MAX_WAIT_MS)
    query = ReadBroadcasts(
        topic, after, call.wait_ms(requested_ms, context.clock.monotonic_ms()), queues, call.allowed
    )
    page = await context.long_poll(
        context.query(query, BroadcastPage), lambda: call.reauthorize(queues)
    )
    call.reauthorize({*queues, *(queue for item in page.broadcasts for queue in item.queues)})
    response = pb.ReadBroadcastsResponse(cursor=page.cursor)
    for item in page.broadcasts:
        response.broadcasts.add(messages=item.messages, scopes=item.scopes)
    return response


def _queues(call: Call, queues: Sequence[str]) -> list[str]:
    if len(queues) > _MAX_ENTRIES:
        raise too_many_entries("queues", len(queues), _MAX_ENTRIES)
    for index, queue in enumerate(queues):
        call.caller.require(call.scopes, validate.queue(queue, f"queues[{index}]"))
    return list(queues)
