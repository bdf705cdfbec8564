"""Events that report changes to jobs, queues, groups and schedulers."""

import asyncio
import json
import logging
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import suppress
from datetime import datetime
from typing import Any, Final, Self, cast

import msgspec

from anvilmq import _codec, errors
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App
from anvilmq._transport import threads
from anvilmq._transport.routines import blocking
from anvilmq.admin import CALL_S, Admin
from anvilmq.handles import MATCHED_BY, MatchedBy, State, state_of
from anvilmq.rpc import proto_values, watching
from anvilmq_proto.v1 import event_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_log: Final = logging.getLogger("anvilmq.events")


class Event(msgspec.Struct, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A committed change. Attributes that do not apply to its kind are empty, 0 or None.

    Attributes:
        kind: What happened, such as "added", "completed" or "queue_paused". The kind "gap" means
            that events were missed because the broker no longer stores them.
        cursor: Pass this to `Anvil.events` to resume after this event.
        at: When the change was committed.
        state: The job's state after the change.
        tick_at: The scheduled time of the run, if a scheduler created the job.
        due_at: When a delayed or retrying job can start.
        matched_by: How a "duplicate" add matched the existing job.
        progress: The value of a "progress" event, if `include_payload` is set.
        result: The return value of a "completed" job, if `include_payload` is set and the job is
            still stored. A result that the app cannot decode is returned as bytes.
        result_unavailable: Whether `result` is None only because it is no longer stored.
    """

    kind: str
    cursor: str
    at: datetime | None = None
    queue: str = ""
    name: str = ""
    job_id: str = ""
    custom_id: str = ""
    state: State | None = None
    previous_state: State | None = None
    attempt: int = 0
    worker_id: str = ""
    group_id: str = ""
    flow_id: str = ""
    scheduler: str = ""
    tick_at: datetime | None = None
    due_at: datetime | None = None
    finish_reason: str = ""
    error_type: str = ""
    error_message: str = ""
    matched_by: MatchedBy | None = None
    progress: Any = None
    result: Any = None
    result_unavailable: bool = False


class EventStream:
    """An iterator of events that resumes after lost connections and broker restarts.

    Create one with `Anvil.events`.

    Use `async with` and `async for` in an event loop, or `with` and `for` elsewhere. Entering the
    block waits until the watch has started. A stream supports one reader at a time, and cancelling
    a read loses no events.

    Attributes:
        cursor: The position after the last event that the iterator returned or filtered out.
    """

    def __init__(self, app: App, request: pb.WatchEventsRequest) -> None:
        self.cursor: str = request.cursor
        self._client = app.client
        self._codec = app.codec
        self._request = request
        self._unread: deque[pb.Event | Event] = deque()
        self._responses: AsyncGenerator[pb.WatchEventsResponse] | None = None
        self._reading: asyncio.Future[pb.WatchEventsResponse] | None = None
        self._started = self._closed = False

    async def close(self) -> None:
        """Stop watching. A loop over the stream ends normally, even in another task or thread."""
        self._closed = True
        with suppress(errors.Closed):
            await self._client.io.run(self._disconnect)

    close_sync = blocking(close)

    async def __aenter__(self) -> Self:
        if not self._started:
            self._accept(await self._client.run(self._receive))
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        while not self._closed:
            if self._unread:
                return self._pop()
            self._accept(await self._client.run(self._receive))
        raise StopAsyncIteration

    def __enter__(self) -> Self:
        if not self._started:
            self._receive_sync()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close_sync()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        while not self._closed:
            if self._unread:
                return self._pop()
            self._receive_sync()
        raise StopIteration

    def _receive_sync(self) -> None:
        if threads.running_loop() is not None:
            raise RuntimeError(
                "this would block the running event loop. Use `async with` and `async for`."
            )
        self._accept(self._client.run(self._receive).result())

    async def _receive(self, client: Client) -> pb.WatchEventsResponse | None:
        """Wait on the I/O loop for the next response. Return None if the stream is closed."""
        if self._closed:
            return None
        if self._responses is None:
            self._responses = watching.follow(
                Admin(client.transport()),
                self._request,
                client.clock,
                start_timeout_s=CALL_S,
                on_disconnect=lambda error: _log.warning(
                    "lost the event stream, reconnecting: %s", error
                ),
            )
        # Keep the pending read until `_accept` consumes its response, so that cancelling a caller
        # loses no events.
        reading = self._reading = self._reading or asyncio.ensure_future(anext(self._responses))
        await asyncio.wait([reading])
        return None if reading.cancelled() and self._closed else reading.result()

    async def _disconnect(self) -> None:
        if (reading := self._reading) is not None:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)
        responses, self._responses = self._responses, None
        if responses is not None:
            await responses.aclose()

    def _accept(self, response: pb.WatchEventsResponse | None) -> None:
        if response is None:
            return
        self._reading, self._started = None, True
        if response.gap:
            self._unread.append(Event(kind="gap", cursor=response.cursor))
        self._unread += response.events
        if not self._unread:
            self.cursor = response.cursor

    def _pop(self) -> Event:
        event = self._unread.popleft()
        self.cursor = event.cursor
        return event if isinstance(event, Event) else _read_event(event, self._codec)


def _read_event(event: pb.Event, codec: _codec.Codec | None) -> Event:
    return Event(
        kind=proto_values.enum_name(pb.EventKind, event.kind),
        cursor=event.cursor,
        at=proto_values.to_datetime(event.at_ms),
        queue=event.queue,
        name=event.name,
        job_id=event.job_id,
        state=state_of(event.state) if event.state else None,
        previous_state=state_of(event.previous_state) if event.previous_state else None,
        attempt=event.attempt,
        worker_id=event.worker_id,
        group_id=event.group_id,
        custom_id=event.custom_id,
        flow_id=event.flow_id,
        scheduler=event.scheduler,
        tick_at=proto_values.to_datetime(event.tick_at_ms),
        due_at=proto_values.to_datetime(event.due_at_ms),
        finish_reason=proto_values.enum_label(types_pb2.FinishReason, event.finish_reason),
        error_type=event.error.type,
        error_message=event.error.message,
        matched_by=MATCHED_BY.get(event.matched_by),
        progress=json.loads(event.progress_json) if event.progress_json else None,
        result=_read_result(event, codec) if event.result else None,
        result_unavailable=event.result_unavailable,
    )


def _read_result(event: pb.Event, codec: _codec.Codec | None) -> Any:
    try:
        return _codec.decode(event.result, event.result_content_type, cast("type[Any]", Any), codec)
    except errors.PayloadInvalid:
        # The job may belong to another app with a different encoding, so a decoding error must not
        # end the stream.
        return event.result
