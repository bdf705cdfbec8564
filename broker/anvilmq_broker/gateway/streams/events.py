"""The WatchEvents stream (rule 1.13).

The next page is read only after the previous one has been written. A slow client therefore holds
one page in memory, and falls behind in the stored log.
"""

import math

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from anvilmq_broker.domain.messages.events import EventFilter, EventPage, ReadEvents, SeekEvents
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.events import events_message, parse_cursor, parse_event_filter
from anvilmq_broker.gateway.errors import draining, malformed
from anvilmq_broker.gateway.overload import expansion
from anvilmq_broker.gateway.streams.wire import Wire
from anvilmq_broker.gateway.telemetry import Telemetry
from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest


class EventStream:
    """Sends matching events to one client until the call is cancelled or the broker shuts down."""

    def __init__(self, context: Context, call: Call, wire: Wire, telemetry: Telemetry) -> None:
        self._context = context
        self._call = call
        self._wire = wire
        self._telemetry = telemetry
        self._stopping = False
        self._heartbeat_ms = 0.0

    async def run(self) -> None:
        context = self._context
        seek, wanted, include_payload = await self._read_request()
        caller, wanted = self._call.caller, self._authorize(wanted)
        page = await context.query(seek, EventPage)
        await self._send(page, include_payload)
        position = page.position
        while not self._stopping:
            wait_ms = max(0, math.ceil(self._heartbeat_ms - context.clock.monotonic_ms()))
            query = ReadEvents(position, wanted, include_payload, wait_ms)
            page = await context.long_poll(context.query(query, EventPage))
            if self._call.caller is not caller:
                # The tokens file was reloaded, so read the page again with the new permissions.
                caller, wanted = self._call.caller, self._authorize(wanted)
                continue
            position = page.position
            if page.events or page.gap or context.clock.monotonic_ms() >= self._heartbeat_ms:
                await self._send(page, include_payload)
        raise draining()

    def shut_down(self) -> None:
        """End the stream after the current page."""
        self._stopping = True

    async def _read_request(self) -> tuple[SeekEvents, EventFilter, bool]:
        data = await self._wire.read() or b""
        expansion.check_frame(WatchEventsRequest, data)
        try:
            request = WatchEventsRequest.FromString(data)
        except DecodeError:
            raise malformed("EventService/WatchEvents") from None
        return parse_cursor(request.cursor), parse_event_filter(request), request.include_payload

    def _authorize(self, wanted: EventFilter) -> EventFilter:
        caller, scopes = self._call.caller, self._call.scopes
        caller.require_any(scopes)
        for queue in sorted(wanted.queues):
            caller.require(scopes, queue)
        return replace(wanted, allowed=caller.patterns(scopes))

    async def _send(self, page: EventPage, include_payload: bool) -> None:
        await self._wire.write(
            events_message(page, include_payload=include_payload).SerializeToString()
        )
        self._telemetry.events_sent(len(page.events), gap=page.gap)
        self._heartbeat_ms = self._context.clock.monotonic_ms() + self._context.ping_every_ms
