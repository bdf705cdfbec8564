"""Lets the tasks of a pool process that was spawned, instead of forked, wait for the broker.

Such a process inherits nothing from the worker, which therefore adds this module to the setting
`include`. Each task's request then says where the worker's state is.
"""

import contextlib
import functools
from typing import Any

from celery import signals

from anvilmq.contrib.celery import _messages
from anvilmq.contrib.celery._outages import Outages

_attach = functools.cache(Outages)


def _enter_task(task: Any, **_: object) -> None:
    job = (getattr(task.request, "properties", None) or {}).get(_messages.LEASE) or {}
    if location := job.get("outages"):
        # A task must run even if something has cleaned the temporary directory.
        with contextlib.suppress(OSError):
            _attach(*location).enter_task(task)


signals.task_prerun.connect(_enter_task)
signals.task_postrun.connect(Outages.leave_task)
