"""Workers that come and go leave nothing in the broker."""

import re

import pytest

from tests.e2e.celery.systems import APP, System
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("outages"), pytest.mark.thorough]

# Forking saves 200 imports of Celery. Each worker dies without cleaning up, once it has replied to
# a command.
WORKERS = f"""
import os, threading
import anvilmq._transport.fallback, anvilmq.contrib.celery._bootstep, celery.apps.worker, celery.worker.consumer
from celery import signals
from {APP} import app

@signals.worker_ready.connect
def ready(sender, **_):
    threading.Thread(target=lambda: os._exit(not app.control.ping([sender.hostname], timeout=60))).start()

for number in range(200):
    if not os.fork():
        app.Worker(hostname=f"pod-{{number}}@test", pool_cls="solo", task_events=True, quiet=True).start()
        os._exit(1)
    assert os.wait()[1] == 0
"""


def test_no_queue_or_metric_label_remains_after_200_workers(tmp_path):
    with System("anvilmq", tmp_path) as system:
        system.environment["PYTHONSAFEPATH"] = ""
        assert system.start("python", "-c", WORKERS, result_backend=None).wait() == 0, system.log
        wait_until(lambda: not system.worker_names())
        labels = set(re.findall(r'queue="([^"]+)"', system.broker.get("/metrics")))
        assert labels | {queue.name for queue in system.anvil.queues_sync()} <= {
            "celery",
            "mail",
            "media",
        }
