"""A kombu transport. Only Celery's worker, its remote control and event receivers can consume from
it.
"""

import functools
import logging
from collections.abc import Callable, Collection, Sequence
from contextvars import ContextVar
from typing import Any, Final

from kombu import serialization
from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.utils import json

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _backlog, _broadcasts, _connection, _control, _publishing
from anvilmq.contrib.celery._inbox import Inbox
from anvilmq.outcomes import Fail, Release
from anvilmq_proto.v1.event_service_pb2 import BroadcastRequest
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse

_log = logging.getLogger("anvilmq.celery")

IS_FIRST_CONNECTION: ContextVar[bool] = ContextVar("anvilmq_celery_first_connection", default=False)
"""Set while a worker makes the connection after which it reports that it is ready."""
_MAILBOX: Final = ".pidbox"
_replies: dict[str, tuple[str, int, list[str]]] = {}
"""Each reply queue's topic, cursor and known replies. kombu sends a command and collects replies on
two connections.
"""


class Channel(virtual.Channel):  # type: ignore[misc]
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._cancellers: dict[str, Callable[[], object]] = {}

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, **options: Any
    ) -> None:
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        running = _publishing.running_job()
        try:
            _connection.blocking(lambda: self._send(message, exchange, routing_key, running))
        except errors.Unavailable as error:
            # Applications catch this class. The SDK has already retried, so kombu must not send the
            # message again.
            raise OperationalError(str(error)) from error

    def _send(self, message: dict[str, Any], exchange: str, routing_key: str, running: Any) -> None:
        anvil, celery = self.connection.anvil, self.connection.celery
        if "task" in message["headers"]:
            is_same_broker = (
                running and celery.conf.broker_read_url == self.connection.client.hostname
            )
            for queue in self._route(exchange, routing_key):
                _publishing.publish(
                    anvil, celery, queue, message, running if is_same_broker else None
                )
        elif exchange == celery.conf.control_exchange + _MAILBOX:
            self._send_command(message, exchange)
        elif exchange == celery.conf.event_exchange or exchange.endswith(_MAILBOX):
            target = _decode(message).get("queue") if routing_key == "task.sent" else None
            queues = [target] if target else _broadcasts.SERVED or [celery.conf.task_default_queue]
            self._inplace_augment_message(message, exchange, routing_key)
            _broadcasts.reporter(anvil.client).send(
                message["headers"].get("ticket", exchange), queues, message
            )
        else:
            raise NotImplementedError(
                "AnvilMQ carries only Celery's tasks. Use task_protocol = 2, or anvilmq.Anvil."
            )

    def _route(self, exchange: str, routing_key: str) -> list[str]:
        """Return the names of the queues that a task with this exchange and routing key goes to."""
        if not exchange:
            return [routing_key]  # On the default exchange, the routing key is the queue's name.
        # The broker stores no bindings. Declare the app's queues that use this exchange, which adds
        # their bindings to kombu's in-memory table for `_lookup`.
        for queue in list(self.connection.celery.amqp.queues.values()):
            bindings = (queue, *queue.bindings)
            exchange_names = (binding.exchange.name for binding in bindings if binding.exchange)
            if exchange in exchange_names:
                queue_on_this_channel = queue(self)
                queue_on_this_channel.declare()
        if self.typeof(exchange).type == "fanout":
            raise NotImplementedError(
                f"exchange {exchange!r}: broadcasts are not supported. Use one queue per worker."
            )
        if queues := self._lookup(exchange, routing_key):
            return sorted(queues)
        raise LookupError(
            f"no queue has exchange {exchange!r} and routing key {routing_key!r}. Add it to task_queues."
        )

    def _send_command(self, message: dict[str, Any], exchange: str) -> None:
        command, celery = _decode(message), self.connection.celery
        self._inplace_augment_message(message, exchange, "")
        request = BroadcastRequest(topic=exchange, messages=[json.dumps(message).encode()])
        cursor, replies = _control.run(self.connection.anvil, celery, command, request)
        if address := command.get("reply_to"):
            encoded = []
            for reply in replies:
                content_type, encoding, body = serialization.dumps(
                    reply, celery.conf.task_serializer
                )
                message = self.prepare_message(
                    body, 0, content_type, encoding, {"ticket": command["ticket"]}
                )
                self._inplace_augment_message(message, address["exchange"], address["routing_key"])
                encoded.append(json.dumps(message))
            _replies[f"{address['routing_key']}.{address['exchange']}"] = (
                command["ticket"],
                cursor,
                encoded,
            )

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **options: Any
    ) -> None:
        def receive_task(message: Any) -> None:
            message.channel = self
            callback(message)

        events, feed = self.connection.celery.conf.event_exchange, self.connection.feed
        if queue.endswith(_MAILBOX) or any(
            binding.exchange == events for binding in self.state.queue_bindings(queue)
        ):
            self._listen(queue, callback, consumer_tag)
        elif feed is not None:
            feed.subscribe(queue, receive_task)
            self._cancellers[consumer_tag] = lambda: feed.subscribe(queue, None)
        else:
            raise NotImplementedError(
                f"only a Celery worker can consume {queue!r} from AnvilMQ. Use a result backend other than rpc://."
            )

    def _listen(self, queue: str, callback: Any, tag: str) -> None:
        """Pass the broadcasts for a kombu queue to `callback`, until consumer `tag` is cancelled.

        Depending on its name, the queue receives Celery's events, remote control commands, or the
        replies to a command that this process has sent. A cursor is a position in a topic.
        """
        client = self.connection.anvil.client
        celery = self.connection.celery
        inbox = self.connection.inbox
        is_event = not queue.endswith(_MAILBOX)
        is_command = not is_event and queue not in _replies
        # A worker receives commands only from senders with access to the task queues it serves.
        served_queues: Collection[str] = ()
        if is_command:
            served_queues = _broadcasts.SERVED or {celery.conf.task_default_queue}

        def receive(data: str | bytes, scopes: Sequence[str] = ()) -> None:
            """Decode a broadcast and pass it to `callback`, unless it must be ignored.

            `scopes` are the sender's permissions, which the broker has verified.
            """
            if tag not in self._cancellers:
                return  # The consumer has been cancelled.
            try:
                message = self.Message(json.loads(data), channel=self)
                if is_event:
                    routing_key = message.delivery_info["routing_key"]
                    if queue not in self._lookup(topic, routing_key):
                        return  # The queue is not bound to this type of event.
                if is_command and not _control.is_authorized(celery, message, scopes):
                    raise PermissionError("the sender's scopes do not allow this command")
            except Exception as error:  # noqa: BLE001 - a malformed message must not stop the worker
                _log.warning("broadcast_ignored: %r", error)
                return
            callback(message)

        if queue in _replies:
            # The sender has already built the replies of the workers that it could not reach.
            topic, cursor, built_replies = _replies.pop(queue)
            for reply in built_replies:
                inbox.post(functools.partial(receive, reply))
            if not cursor:  # The command was not broadcast, so no other replies will arrive.
                self._cancellers[tag] = lambda: None
                return
        else:
            if is_event:
                topic = celery.conf.event_exchange
            else:
                topic = celery.conf.control_exchange + _MAILBOX
            cursor = _broadcasts.current_cursor(client, topic, served_queues)
        listening = client.run(_broadcasts.listen, topic, served_queues, cursor, inbox, receive)
        self._cancellers[tag] = listening.future.cancel

    def basic_cancel(self, consumer_tag: str) -> None:
        if cancel := self._cancellers.pop(consumer_tag, None):
            cancel()
        if self.connection and not self.connection.feed and not self.connection.is_consumed():
            # Late replies would otherwise count towards the next command's limit.
            self.connection.close_inbox()

    def close(self) -> None:
        for tag in list(self._cancellers):
            self.basic_cancel(tag)
        super().close()

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._acknowledge(delivery_tag, None)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        reason = "the worker rejected the message"
        self._acknowledge(delivery_tag, Release(reason, delay="1s") if requeue else Fail(reason))

    def _acknowledge(self, tag: str, ending: Exception | None) -> None:
        if self.connection and self.connection.feed:
            self.connection.feed.acknowledge(tag, ending)

    def message_to_python(self, raw_message: Any) -> Any:
        return raw_message

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        """Return the queue's length if the declaration is passive, which is how applications
        measure a backlog.
        """
        declared = super().queue_declare(queue, passive, **options)
        if not passive:
            return declared
        count = _connection.blocking(lambda: _backlog.length(self.connection.anvil, str(queue)))
        return declared._replace(message_count=count)

    def _purge(self, queue: str) -> int:
        if queue.endswith(_MAILBOX):
            return 0
        if queue.startswith(f"{self.connection.celery.conf.event_queue_prefix}."):
            return 0
        return _connection.blocking(lambda: _backlog.purge(self.connection.anvil, queue))


class Transport(virtual.Transport):  # type: ignore[misc]
    """The kombu transport for anvilmq:// and anvilmqs:// URLs."""

    Channel = Channel
    driver_type = driver_name = "anvilmq"
    can_parse_url = True
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )
    feed: Any = None
    connection_errors = (
        *virtual.Transport.connection_errors,
        errors.Unavailable,
        errors.DeadlineExceeded,
    )

    @functools.cached_property
    def anvil(self) -> Anvil:
        return _connection.connect(self.client.hostname, self.client.transport_options)

    @property
    def celery(self) -> Any:
        return _connection.find_celery(self.client.hostname)

    @functools.cached_property
    def inbox(self) -> Inbox:
        return Inbox()

    def is_consumed(self) -> bool:
        return any(channel._cancellers for channel in self.channels)  # noqa: SLF001

    def close_inbox(self) -> None:
        if "inbox" in vars(self):
            self.inbox.close()
            del self.inbox

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        self.inbox.run_one(timeout)

    def establish_connection(self) -> Any:
        # Contact the broker, so that a health check or a starting worker notices an outage. Skip
        # this in a running worker and its tasks, which should wait for the broker instead of
        # failing. `SERVED` lists the worker's queues, so it is empty in any other process.
        if IS_FIRST_CONNECTION.get() or not _broadcasts.SERVED:
            timeout_s = self.client.connect_timeout or 5
            request = GetServerInfoRequest()
            self.anvil.client.call(GetServerInfoResponse, request, timeout_s=timeout_s).result()
        return super().establish_connection()


def _decode(message: dict[str, Any]) -> Any:
    return serialization.loads(
        message["body"], message["content-type"], message["content-encoding"]
    )
