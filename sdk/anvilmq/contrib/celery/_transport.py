"""A kombu transport that only publishes.

Celery's own workers must not consume from it. They acknowledge a task before it runs, so every job would complete.
"""

from __future__ import annotations

import functools
from collections import deque
from queue import Empty
from typing import Any, Final

from kombu import serialization
from kombu.exceptions import OperationalError
from kombu.transport import virtual

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _connection, _control, _publishing
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

_MAILBOX: Final = ".pidbox"
_replies: dict[str, deque[Any]] = {}
"""Replies to control commands, by queue. kombu sends a command and collects its replies on different connections."""


class Channel(virtual.Channel):  # type: ignore[misc]
    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **options: Any) -> None:
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        try:
            _connection.blocking(lambda: self._send(message, exchange, routing_key))
        except errors.Unavailable as error:
            # Applications catch this class. The SDK has already retried, so kombu must not send the message again.
            raise OperationalError(str(error)) from error

    def _send(self, message: dict[str, Any], exchange: str, routing_key: str) -> None:
        anvil, celery = self.connection.anvil, self.connection.celery
        if "task" in message["headers"]:
            for queue in self._route(exchange, routing_key):
                _publishing.publish(anvil, celery, queue, message)
        elif exchange == celery.conf.control_exchange + _MAILBOX:
            self._handle_command(
                serialization.loads(message["body"], message["content-type"], message["content-encoding"])
            )
        elif exchange != celery.conf.event_exchange and not exchange.endswith(_MAILBOX):
            raise NotImplementedError("AnvilMQ carries only Celery's tasks. Use task_protocol = 2, or anvilmq.Anvil.")

    def _route(self, exchange: str, routing_key: str) -> list[str]:
        if not exchange:
            return [routing_key]
        # The broker stores no bindings, so they come from the app's queues.
        for queue in list(self.connection.celery.amqp.queues.values()):
            if exchange in (binding.exchange.name for binding in (queue, *queue.bindings) if binding.exchange):
                queue(self).declare()
        if self.typeof(exchange).type == "fanout":
            raise NotImplementedError(f"exchange {exchange!r}: broadcasts are not supported. Use one queue per worker.")
        if queues := self._lookup(exchange, routing_key):
            return sorted(queues)
        raise LookupError(f"no queue has exchange {exchange!r} and routing key {routing_key!r}. Add it to task_queues.")

    def _handle_command(self, command: dict[str, Any]) -> None:
        replies = _control.run(self.connection.anvil, self.connection.celery, command)
        if address := command.get("reply_to"):
            messages = _replies[f"{address['routing_key']}.{address['exchange']}"] = deque()
            for reply in replies:
                content_type, encoding, body = serialization.dumps(reply, self.connection.celery.conf.task_serializer)
                messages.append(self.prepare_message(body, 0, content_type, encoding, {"ticket": command["ticket"]}))
                self._inplace_augment_message(messages[-1], address["exchange"], address["routing_key"])

    def basic_consume(self, queue: str, *args: Any, **options: Any) -> None:
        if not queue.endswith(_MAILBOX):
            raise NotImplementedError(
                f"kombu cannot consume {queue!r} from AnvilMQ. Run tasks with `anvilmq worker celery`, "
                "monitor them with `anvilmq dashboard`, and use a result backend other than rpc://."
            )
        super().basic_consume(queue, *args, **options)

    def _get(self, queue: str, timeout: float | None = None) -> Any:
        if not _replies.get(queue):
            raise Empty
        return _replies[queue].popleft()

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Return the queue's length if the declaration is passive, which is how applications measure a backlog."""
        declared = super().queue_declare(queue, passive, **options)
        if not passive:
            return declared
        queues = _connection.blocking(lambda: self.connection.anvil.queues_sync(prefix=queue))
        return declared._replace(message_count=sum(info.counts["waiting"] for info in queues if info.name == queue))

    def _purge(self, queue: str) -> int:
        if queue.endswith(_MAILBOX):
            return len(_replies.pop(queue, ()))
        try:
            return int(_connection.blocking(self.connection.anvil.queue(queue).drain_sync).changed)
        except errors.NotFound:
            return 0


class Transport(virtual.Transport):  # type: ignore[misc]
    """The kombu transport for anvilmq:// and anvilmqs:// URLs."""

    Channel = Channel
    driver_type = driver_name = "anvilmq"
    can_parse_url = True
    polling_interval = 0.05
    connection_errors = (*virtual.Transport.connection_errors, errors.Unavailable)

    @functools.cached_property
    def anvil(self) -> Anvil:
        return _connection.connect(self.client.hostname, self.client.transport_options)

    @property
    def celery(self) -> Any:
        return _connection.find_celery(self.client.hostname)

    def establish_connection(self) -> Any:
        # Health checks call `ensure_connection`. A running task instead waits out an outage when it publishes.
        if _publishing.RUNNING.get() is None:
            timeout_s = self.client.connect_timeout or 5
            self.anvil.client.call(GetServerInfoResponse, GetServerInfoRequest(), timeout_s=timeout_s).result()
        return super().establish_connection()
