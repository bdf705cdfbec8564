"""Tasks and signal receivers for workers that start slowly, freeze or shut down at a bad moment."""

import contextlib
import ctypes
import os
import select
import signal
import time
from pathlib import Path
from unittest import mock

from celery import shared_task, signals
from celery.beat import BeatLazyFunc

from tests.e2e.celery.tasks import app, hold, note

DIRECTORY = Path(os.environ.get("SHOP_DIRECTORY", "."))


@shared_task(name="freeze")
def freeze(journal, seconds):
    note(journal, "started")
    ctypes.PyDLL(None).sleep(seconds)  # This holds the GIL as a solver does, but uses no CPU.
    return "finished"


@shared_task(name="freeze_late", acks_late=True)
def freeze_late(journal, seconds):
    return freeze(journal, seconds)


@shared_task(name="reap")
def reap():
    """Start two processes, and return how many children there were to wait for."""
    for _ in range(2):
        os.posix_spawnp("true", ["true"], os.environ)
    children = []
    with contextlib.suppress(ChildProcessError):
        while True:
            children.append(os.wait())
    return len(children)


@shared_task(name="throttled", rate_limit="1/h")
def throttled(journal):
    note(journal, "ran")


@signals.worker_process_init.connect
def load_model(**_):
    while (DIRECTORY / "loading").exists():
        note(DIRECTORY / "loading", os.getpid())
        time.sleep(0.1)


@signals.task_received.connect
@signals.worker_ready.connect
@signals.heartbeat_sent.connect
def on_signal(signal, **_):
    if "SHOP_DIRECTORY" in os.environ:
        note(DIRECTORY / "signals", signal.name)


@signals.worker_ready.connect
def stop_at_handover(sender, **_):
    """With SHOP_GATE, wait while a `record` task enters the pool, and then begin a warm
    shutdown.
    """
    apply = sender.pool.on_apply

    def on_apply(trace, args, *others, **options):
        if args[0] == "record":
            hold(os.environ["SHOP_GATE"])
            signal.raise_signal(signal.SIGTERM)
        return apply(trace, args, *others, **options)

    if "SHOP_GATE" in os.environ:
        sender.pool.on_apply = on_apply


# A busy machine can pause the process after Celery has closed its descriptors.
if "SHOP_SLOW_RESTART" in os.environ:
    execv = os.execv
    os.execv = lambda *arguments: time.sleep(1.5) or execv(*arguments)

# Windows cannot poll a pipe.
if "SHOP_WINDOWS" in os.environ:
    select.select = mock.Mock(
        side_effect=OSError("An operation was attempted on something that is not a socket")
    )

if journal := os.environ.get("SHOP_LAZY_ENTRY"):
    app.conf.beat_schedule["lazy"] = {
        "task": "record",
        "schedule": 0.3,
        "args": [journal, BeatLazyFunc(os.getpid)],
    }
