"""A Django project with django-celery-beat, django-celery-results and Sentry runs without Redis."""

import contextlib
import json
import shutil
import sqlite3
import subprocess
from pathlib import Path

import pytest

from tests.e2e.celery.systems import System
from tests.e2e.celery.tasks import notes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("django")


def test_django_project_runs_with_only_its_broker_url_changed(tmp_path):
    shutil.copytree(Path(__file__).with_name("shop"), tmp_path / "shop")

    def reminders():
        with contextlib.closing(sqlite3.connect(tmp_path / "shop.db", timeout=60)) as database:
            query = "SELECT result FROM django_celery_results_taskresult WHERE task_name = 'shop.tasks.remind'"
            return {json.loads(result) for (result,) in database.execute(query)}

    with System("anvilmq", tmp_path) as system:
        system.cwd, system.environment = (
            tmp_path,
            {"SHOP_DATA": str(tmp_path), "ANVILMQ_URL": system.broker.url},
        )
        system.environment |= {"PYTHONSAFEPATH": ""}
        system.start("anvilmq", "worker", "celery", "-A", "shop", "-c", "2")
        wait_until(system.worker_names)
        checkout = system.start("python", "-m", "shop.checkout", stdout=subprocess.PIPE)
        assert wait_until(checkout.poll, lambda code: code is not None) == 0
        outcomes = json.loads(checkout.communicate()[0].splitlines()[-1])
        system.start("celery", "-A", "shop", "beat", "--scheduler", "django")
        wait_until(lambda: reminders() == {"settings", "database"})

        assert (outcomes["total"], outcomes["error"]) == (350, "ValueError('card declined')")
        assert [
            [name.removeprefix("shop.tasks."), status] for name, status in outcomes["stored"]
        ] == [
            ["charge", "FAILURE"],
            ["price", "SUCCESS"],
            ["price", "SUCCESS"],
            ["total", "SUCCESS"],
        ]
        assert system.anvil.schedules_sync() == []
        (event,) = wait_until(lambda: notes(tmp_path / "sentry"))
        assert event["exception"]["values"][-1]["value"] == "card declined"
        assert (event["transaction"], event["contexts"]["trace"]["trace_id"]) == (
            "shop.tasks.charge",
            outcomes["trace"],
        )
