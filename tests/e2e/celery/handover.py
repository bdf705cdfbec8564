"""Sends SIGTERM to the worker while it passes its first task to the pool. SHOP_MOMENT is `queued`
or `written`.
"""

import os
import signal

from celery import signals

from tests.e2e.celery.tasks import app

__all__ = ["app"]


@signals.worker_ready.connect
def stop_at_first_task(sender, **_):
    apply = sender.pool.on_apply

    def on_apply(*args, **options):
        if os.environ["SHOP_MOMENT"] == "queued":
            signal.raise_signal(signal.SIGTERM)
        # The next iteration of the loop writes the task to a pipe, and the one after that would
        # read the reply.
        else:
            sender.hub.call_soon(signal.raise_signal, signal.SIGTERM)
        return apply(*args, **options)

    sender.pool.on_apply = on_apply
