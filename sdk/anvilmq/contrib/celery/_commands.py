"""Stops `celery worker` and `celery beat` where they would idle or repeat the schedulers' work."""

from __future__ import annotations

import sys
from typing import Any

from celery import signals
from celery.worker import WorkController

from anvilmq import errors
from anvilmq.contrib.celery import _connection, _schedules

# Celery logs and ignores a receiver's exceptions, except for SystemExit.


def _refuse_worker(sender: Any, **_: object) -> None:
    if isinstance(sender, WorkController) and _connection.is_anvilmq(sender.app.conf.broker_read_url):
        arguments = [argument for argument in sys.argv[1:] if argument != "worker"]
        app = next((arguments[i + 1] for i, flag in enumerate(arguments[:-1]) if flag in ("-A", "--app")), "APP")
        raise SystemExit(f"error: `celery worker` cannot read from AnvilMQ. Run: anvilmq worker celery -A {app}")


def _replace_beat(sender: Any, **_: object) -> None:
    celery, url = sender.app, sender.app.conf.broker_write_url
    if not _connection.is_anvilmq(url):
        return
    is_replaced = not _schedules.reason_to_keep_beat(celery)
    if is_replaced and not type(sender.scheduler).__module__.startswith("celery."):
        raise SystemExit("error: workers would run beat_schedule too. Set beat_scheduler instead of using --scheduler.")
    try:
        names = _schedules.declare(_connection.connect(url, celery.conf.broker_transport_options), celery)
    except errors.AnvilError as error:
        if is_replaced:
            raise SystemExit(f"error: the schedulers could not be stored: {error}") from error
    if is_replaced:
        (sys.__stdout__ or sys.stdout).write(f"AnvilMQ runs the {len(names)} schedules, so `celery beat` can exit.\n")
        raise SystemExit(0)


signals.worker_init.connect(_refuse_worker)
signals.beat_init.connect(_replace_beat)
