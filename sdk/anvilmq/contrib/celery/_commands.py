"""Adds the bootstep to `celery worker`, and stops `celery beat` where it would repeat the
schedulers' work.
"""

import functools
import logging
import sys
from typing import Any

from celery import signals
from celery.utils.nodenames import worker_direct
from celery.worker import WorkController

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _beat_classes, _broadcasts, _connection, _schedules

_log = logging.getLogger("anvilmq.celery")

# Celery logs and ignores a receiver's exceptions, except for SystemExit.


def _prepare_worker(sender: Any, **_: object) -> None:
    """On Celery's `worker_init` signal, check the settings and add AnvilMQ's bootstep.

    Does nothing for a worker of another broker. An unusable setting stops the worker.
    """
    if not isinstance(sender, WorkController):
        return
    if not _connection.is_anvilmq(sender.app.conf.broker_read_url):
        return
    from anvilmq.contrib.celery import _bootstep, _checks

    celery = sender.app
    if celery.conf.worker_direct:
        # This setting is not supported, so drop the queue that Celery has added for it.
        celery.amqp.queues.deselect([worker_direct(sender.hostname).name])
    # `pool_cls` is either the pool's class or its name.
    pool_name = getattr(sender.pool_cls, "__module__", sender.pool_cls)
    if problems := list(_checks.errors(celery, pool_name)):
        raise _checks.Refused("\n".join(f"error: {problem}" for problem in problems))
    try:
        conf = celery.conf
        anvil = _connection.connect(conf.broker_read_url, conf.broker_transport_options)
        _connection.prepare_to_fork(anvil)
    except errors.SettingInvalid as error:
        raise _checks.Refused(f"error: {error}") from error
    _broadcasts.SERVED.update(queue.name for queue in celery.amqp.queues.consume_from.values())
    celery.steps["consumer"].add(_bootstep.Feed)


def replace_beat(sender: Any, **_: object) -> None:
    celery, url = sender.app, sender.app.conf.broker_write_url
    if not _connection.is_anvilmq(url):
        return
    is_replaced = not _schedules.reason_to_keep_beat(celery)
    is_custom = not type(sender.scheduler).__module__.startswith("celery.")
    if is_replaced and is_custom and type(sender.scheduler) is not _beat_classes.configured(celery):
        raise SystemExit(
            "error: workers would run beat_schedule too. Set beat_scheduler instead of using --scheduler."
        )
    try:
        anvil = _connection.connect(url, celery.conf.broker_transport_options)
        # A beat that is embedded in a worker may be out of date, like any worker during a
        # deployment.
        stored, kept = _schedules.hand_over(anvil, celery, may_delete=not _broadcasts.SERVED)
    except errors.AnvilError as error:
        if is_replaced:
            raise SystemExit(f"error: the schedulers could not be stored: {error}") from error
        _log.warning("schedulers_not_pruned: %s", error)
    if not is_replaced:
        return
    output = sys.__stdout__ or sys.stdout
    if kept:
        sender.scheduler.apply_entry = functools.partial(
            _apply_if_kept, anvil, celery, kept, sender.scheduler.apply_entry
        )
        output.write(
            f"`celery beat` must keep running for {kept}, whose arguments, options or names cannot be stored.\n"
        )
    else:
        output.write(f"AnvilMQ runs the {len(stored)} schedules, so `celery beat` can exit.\n")
        sender.stop()
    output.flush()


def _apply_if_kept(
    anvil: Anvil, celery: Any, kept: list[str], apply: Any, entry: Any, producer: Any = None
) -> None:
    """Send an entry's task from beat, unless a worker that has the entry has since stored its
    scheduler.
    """
    try:
        if entry.name in kept and not _schedules.runs_in_workers(anvil, celery, entry.name):
            apply(entry, producer=producer)
    except errors.AnvilError as error:
        _log.error("scheduled_task_not_sent: %s: %s", entry.name, error)


signals.worker_init.connect(_prepare_worker)
# The import hook may have connected it already.
signals.beat_init.connect(replace_beat, dispatch_uid="anvilmq")
