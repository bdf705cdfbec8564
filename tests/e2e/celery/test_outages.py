"""Outages that outlast a running task."""

import contextlib
import sqlite3
import time

import pytest
from celery.exceptions import WorkerLostError

from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, get
from tests.e2e.celery.tasks import note, notes
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("outages"), pytest.mark.thorough]


def test_a_task_that_ends_during_a_broker_outage_completes_its_job(tmp_path, journal):
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "5s"}) as system:
        system.start_worker("-c", "1")
        result = tasks.hold.delay(journal)
        wait_until(lambda: notes(journal))
        with system.outage():
            time.sleep(6)
            note(journal, "open")
            assert get(result) == "finished"
        wait_until(
            lambda: system.anvil.queue("celery").jobs_sync(
                custom_id=result.id, states=["completed"]
            )
        )
        assert notes(journal) == ["started", "open"]


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_task_does_not_stay_pending_after_an_outage_of_the_result_backend(
    tmp_path, journal, pool
):
    backend = f"db+sqlite:///{tmp_path}/results.db?timeout=0.1"
    with System("anvilmq", tmp_path) as system:
        system.start_worker("-c", "1", "-P", pool, result_backend=backend)
        result = tasks.hold.delay(journal)
        wait_until(lambda: notes(journal))
        with contextlib.closing(sqlite3.connect(tmp_path / "results.db")) as database:
            database.execute("BEGIN EXCLUSIVE")
            note(journal, "open")
            wait_until(lambda: "task_not_recorded" in system.log)
        assert (type(get(result)), notes(journal)) == (WorkerLostError, ["started", "open"])
