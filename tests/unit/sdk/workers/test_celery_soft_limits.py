"""A Celery task's soft time limit, while one of its calls waits for a planned restart."""

import math
import signal
import time
from datetime import timedelta
from types import SimpleNamespace

import pytest
from billiard.pool import SIG_SOFT_TIMEOUT, soft_timeout_sighandler
from celery.app.task import Context
from celery.exceptions import SoftTimeLimitExceeded

from anvilmq import errors
from anvilmq._transport.restarts import CALLER
from anvilmq.contrib.celery import _messages
from anvilmq.contrib.celery._outages import Outages
from tests.support.rules import rule


@pytest.fixture
def task():
    request = Context(properties={_messages.LEASE: "lease"})
    return SimpleNamespace(request=request, time_limit=None, soft_time_limit=None)


@pytest.fixture
def outages(task):
    """Enter the task as a process of the prefork pool does."""
    previous_handler = signal.signal(SIG_SOFT_TIMEOUT, soft_timeout_sighandler)
    outages = Outages("broker:50051")
    outages.enter_task(task)
    yield outages
    outages.leave_task(task)
    signal.signal(SIG_SOFT_TIMEOUT, previous_handler)


@rule("1.24")
def test_limit_is_postponed_until_a_waiting_call_ends(outages):
    outages.set_restart_grace(math.inf)
    events = []

    def run_task():
        with CALLER.get().calling():
            signal.raise_signal(SIG_SOFT_TIMEOUT)
            events.append("call returned")
        time.sleep(60)

    with pytest.raises(SoftTimeLimitExceeded):
        run_task()
    assert events == ["call returned"]


def test_limit_interrupts_a_call_without_a_restart(outages):
    with CALLER.get().calling(), pytest.raises(SoftTimeLimitExceeded):
        signal.raise_signal(SIG_SOFT_TIMEOUT)


def test_limit_interrupts_a_task_without_a_waiting_call(outages):
    outages.set_restart_grace(math.inf)
    with pytest.raises(SoftTimeLimitExceeded):
        signal.raise_signal(SIG_SOFT_TIMEOUT)


def test_task_leaves_the_signal_handler_of_the_pool_in_place(outages, task):
    outages.leave_task(task)
    assert signal.getsignal(SIG_SOFT_TIMEOUT) is soft_timeout_sighandler


@pytest.mark.parametrize(
    ("task_limits", "message_limits"),
    [
        ((600, None), None),
        ((None, 600), None),
        ((900, 600), (None, None)),
        ((60, None), (600, None)),
    ],
)
def test_task_with_a_time_limit_waits_only_for_a_planned_restart(task, task_limits, message_limits):
    task.time_limit, task.soft_time_limit = task_limits
    task.request.timelimit = message_limits
    outages = Outages("broker:50051")
    outages.times.gives_up_at = math.inf
    outages.set_outage(math.inf)
    before = time.monotonic()
    outages.enter_task(task)
    after = time.monotonic()
    caller, error = CALLER.get(), errors.Unavailable()
    try:
        assert not caller.waits_after(error, before, after)
        outages.set_restart_grace(math.inf)
        assert caller.waits_after(error, before, after + 596)
    finally:
        outages.leave_task(task)


@pytest.mark.parametrize(
    ("worker_limits", "task_limits"),
    [
        ((600, None), (None, None)),
        ((900, 600), (None, None)),
        ((None, 600), (900, None)),
        ((60, None), (600, None)),
        (("5m", 600), (None, None)),
    ],
)
def test_workers_time_limit_also_prevents_a_wait_after_a_crash(task, worker_limits, task_limits):
    task.time_limit, task.soft_time_limit = task_limits
    outages = Outages("broker:50051")
    outages.times.gives_up_at = math.inf
    outages.set_time_limits(*worker_limits)
    outages.set_outage(math.inf)
    before = time.monotonic()
    outages.enter_task(task)
    after = time.monotonic()
    caller, error = CALLER.get(), errors.Unavailable()
    try:
        assert not caller.waits_after(error, before, after)
    finally:
        outages.leave_task(task)


def test_calls_wait_for_a_restart_if_the_limit_is_not_a_number(task):
    """The thread and solo pools ignore time limits, so Celery accepts any value."""
    task.time_limit = timedelta(minutes=5)
    outages = Outages("broker:50051")
    outages.set_restart_grace(math.inf)
    outages.enter_task(task)
    waits = CALLER.get().waits_after(errors.Unavailable(), 0, 0)
    outages.leave_task(task)
    assert waits
