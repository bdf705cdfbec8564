"""Carries control commands, their replies and events as broadcasts, which the broker does not
store.
"""

import asyncio
import contextlib
import functools
import logging
from collections import deque
from collections.abc import Callable, Collection
from typing import Any, Final

from kombu.utils import json

from anvilmq import errors
from anvilmq._producer.client import Client
from anvilmq.contrib.celery._inbox import Inbox, resolve
from anvilmq_proto.v1 import event_service_pb2 as wire

_log = logging.getLogger("anvilmq.celery")

SERVED: Final[set[str]] = set()
"""The queues that this process's worker has served. Only a token for all of them can command or
observe it.
"""
_WAIT_S: Final = 10
_BATCH_BYTES: Final = 100_000


class Reporter:
    """Sends events and replies in order, without blocking Celery. They are dropped while the broker
    is down.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._pending: deque[wire.BroadcastRequest] = deque(maxlen=100)
        self._task: asyncio.Task[None] | None = None
        self._last_problem = ""

    def send(self, topic: str, queues: Collection[str], message: object) -> None:
        self._client.io.call_soon(
            functools.partial(self._add, topic, sorted(queues), json.dumps(message).encode())
        )

    async def flush(self) -> None:
        if self._task is not None:
            await asyncio.wait([self._task], timeout=2)

    def _add(self, topic: str, queues: list[str], data: bytes) -> None:
        last = self._pending[-1] if self._pending else None
        if (
            last is None
            or (last.topic, list(last.queues)) != (topic, queues)
            or last.ByteSize() > _BATCH_BYTES
        ):
            self._pending.append(last := wire.BroadcastRequest(topic=topic, queues=queues))
        last.messages.append(data)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._send_pending())

    async def _send_pending(self) -> None:
        while self._pending:
            try:
                await self._client.send(wire.BroadcastResponse, self._pending.popleft(), _WAIT_S)
                self._last_problem = ""
            except errors.AnvilError as error:
                self._last_problem = _warn("events_not_sent", error, self._last_problem)


reporter: Final = functools.cache(Reporter)


def current_cursor(client: Client, topic: str, queues: Collection[str]) -> int:
    """Return the end of the broker's log, so that a new listener misses nothing while its first
    call is on the way.
    """
    with contextlib.suppress(errors.AnvilError):  # The listener reports the error.
        request = wire.ReadBroadcastsRequest(topic=topic, queues=queues)
        return client.call(wire.ReadBroadcastsResponse, request, timeout_s=2).result().cursor
    return 0


def check_access(client: Client, queue: str) -> None:
    """Raise PermissionDenied if the broker says that the token cannot work on a queue."""
    request = wire.ReadBroadcastsRequest(topic="access", queues=[queue])
    try:
        client.call(wire.ReadBroadcastsResponse, request, timeout_s=2).result()
    except errors.AnvilError as error:
        if isinstance(error, errors.PermissionDenied):
            raise


async def listen(
    client: Client,
    topic: str,
    queues: Collection[str],
    cursor: int,
    inbox: Inbox,
    receive: Callable[..., Any],
) -> None:
    """Call `receive` with each message and its sender's scopes on kombu's thread, until this task
    is cancelled.
    """
    last_problem = ""
    while True:
        request = wire.ReadBroadcastsRequest(
            topic=topic, queues=list(queues), cursor=cursor, wait_ms=_WAIT_S * 1_000
        )
        try:
            page = await client.send(wire.ReadBroadcastsResponse, request, _WAIT_S * 2)
        except errors.Closed:
            return
        except errors.AnvilError as error:
            last_problem = _warn("broadcasts_not_received", error, last_problem)
            await asyncio.sleep(2)
            continue
        cursor, last_problem = page.cursor, ""
        calls = [
            functools.partial(receive, data, item.scopes)
            for item in page.broadcasts
            for data in item.messages
        ]
        for call in calls[:-1]:
            inbox.post(call)
        if calls:  # Waiting for the last one keeps the inbox bounded.
            inbox.post(
                functools.partial(
                    _call_and_resolve, calls[-1], done := client.io.loop.create_future()
                )
            )
            await done


def _call_and_resolve(call: Callable[[], object], done: asyncio.Future[None]) -> None:
    try:
        call()
    finally:
        resolve(done, None)


def _warn(event: str, error: errors.AnvilError, last_problem: str) -> str:
    if (problem := type(error).__name__) != last_problem and not isinstance(error, errors.Closed):
        _log.warning("%s: %s", event, error)
    return problem
