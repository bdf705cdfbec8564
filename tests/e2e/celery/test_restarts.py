"""Fifty restarts by SIGHUP beside a busy core."""

import signal

import pytest

from tests.e2e.celery import troubles
from tests.e2e.celery.systems import System, get
from tests.e2e.celery.tasks import add, notes
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.timeout(1_800), pytest.mark.thorough]


def test_every_restart_by_sighup_succeeds(tmp_path):
    with System("anvilmq", tmp_path) as system:
        system.module, system.environment = troubles.__name__, {"SHOP_DIRECTORY": str(tmp_path)}
        system.start("python", "-c", "while True: pass")
        worker = system.start_worker("-c", "1")
        for restarts in range(51):
            if restarts:
                worker.send_signal(signal.SIGHUP)
            wait_until(
                lambda n=restarts: (
                    notes(tmp_path / "signals").count("worker_ready") > n
                    or worker.poll() is not None
                )
            )
            assert worker.poll() is None, f"restart {restarts} failed"
            assert get(add.delay(restarts, 1)) == restarts + 1
