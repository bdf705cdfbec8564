"""Receivers for Celery's worker and beat signals, and other extensions. Each notes its call in the
file SHOP_SIGNALS.
"""

import logging
import os

from celery import bootsteps, signals
from celery.worker.control import inspect_command

from tests.e2e.celery.tasks import app, note

NAMES = {
    name
    for name in signals.__all__
    if name.startswith(("worker_", "celeryd_", "beat_", "heartbeat_", "after_setup"))
}
NAMES |= {"import_modules", "task_received"}
USES = {
    "celeryd_init": lambda sender, conf, **_: [sender, conf.task_default_queue],
    "celeryd_after_setup": lambda instance, **_: instance.app.amqp.queues.select_add("added").name,
    "worker_ready": lambda sender, **_: sender.app.send_task("add", (1, 2), queue="added").id,
    "heartbeat_sent": lambda sender, **_: sender.eventer.hostname,
    "worker_shutting_down": lambda sig, how, **_: [sig, how],
    "after_setup_logger": lambda logger, **_: logger is logging.getLogger(),
}


def receive(signal, **details):
    note(
        os.environ["SHOP_SIGNALS"],
        [signal.name, USES.get(signal.name, lambda **_: None)(**details)],
    )


class Probe(bootsteps.StartStopStep):
    def start(self, worker):
        note(os.environ["SHOP_SIGNALS"], ["bootstep", worker.hostname])


class ConsumerProbe(bootsteps.StartStopStep):
    def stop(self, _consumer):
        note(os.environ["SHOP_SIGNALS"], ["consumer_stopped", True])


if "SHOP_SIGNALS" in os.environ:
    app.steps["worker"].add(Probe)
    app.steps["consumer"].add(ConsumerProbe)
    inspect_command(name="stock")(lambda _state, item: {item: 3})
    for name in NAMES:
        getattr(signals, name).connect(receive)
