"""Checks an app's settings before a worker starts."""

from collections.abc import Iterator
from typing import Any, Final

from anvilmq._codec.option_values import is_queue_name
from anvilmq.contrib.celery import _connection, _internals, _schedules

_IGNORED: Final = {
    "worker_direct": "Give each worker its own queue with --queues.",
    "broker_use_ssl": "Use an anvilmqs:// URL and ANVILMQ_CA_FILE.",
}


class Refused(SystemExit):
    """Stops a worker from a signal's receiver, where Celery would ignore any other exception."""


def errors(celery: Any, pool: str) -> Iterator[str]:
    """Yield the problems with which tasks or their results would be lost."""
    yield from _internals.changed_names()
    if not _connection.is_anvilmq(celery.conf.broker_read_url):
        yield 'broker_url: must be one AnvilMQ URL, such as "anvilmq://localhost:50051".'
    if celery.conf.task_protocol != 2:
        yield "task_protocol: only version 2 is supported. Remove the setting."
    if str(celery.conf.result_backend).startswith("rpc"):
        yield "result_backend: rpc:// is not supported. Use a database, such as db+postgresql:// or django-db."
    if "eventlet" in pool:
        yield "worker_pool: eventlet is not supported. Use --pool gevent or --pool threads."
    if not celery.amqp.queues.consume_from:
        yield "--exclude-queues: no queues are left."
    for name, queue in celery.amqp.queues.consume_from.items():
        if not is_queue_name(name):
            yield f"task_queues: {name!r} is not a valid queue name. Use 1 to 128 characters from A-Z a-z 0-9 _ . : -"
        if queue.exchange and queue.exchange.type not in ("direct", "topic"):
            yield f"task_queues: {name!r} has a {queue.exchange.type} exchange. Use one queue per worker instead."


def warnings(celery: Any, has_time_limits: bool) -> Iterator[str]:
    """Yield the settings that have no effect or a different one."""
    for name, remedy in _IGNORED.items():
        if celery.conf.get(name):
            yield f"{name} has no effect. {remedy}"
    if unknown := sorted(celery.conf.broker_transport_options.keys() - set(_connection.OPTIONS)):
        yield f"broker_transport_options: {', '.join(unknown)} has no effect. Use {', '.join(_connection.OPTIONS)}."
    for name, queue in celery.amqp.queues.items():
        declared = queue.queue_arguments or {}
        if arguments := sorted(declared.keys() - {"x-max-priority", "x-queue-type"}):
            yield f"task_queues: {', '.join(arguments)} of {name!r} has no effect. Use `anvilmq queue set`."
    for name, task in celery.tasks.items():
        if not has_time_limits and (task.time_limit or task.soft_time_limit):
            yield f"the time limits of {name} have no effect in threads. Use --pool prefork."
    if celery.conf.beat_schedule and (reason := _schedules.reason_to_keep_beat(celery)):
        yield f"beat_schedule needs `celery beat` to keep running, because {reason}."
