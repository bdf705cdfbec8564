"""`revoke` sends a list of tasks in a few requests, and leaves the state of a task that runs
elsewhere.
"""

import uuid
from unittest import mock

import pytest

from anvilmq._producer.client import Client
from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, released_path

pytestmark = pytest.mark.xdist_group("bridge")


@pytest.mark.parametrize("broker", ["current", "released"])
def test_a_list_of_tasks_is_revoked_in_a_few_requests(tmp_path, broker):
    settings = {"PYTHONPATH": released_path(tmp_path)} if broker == "released" else None
    with System("anvilmq", tmp_path, settings, result_backend="cache+memory://") as system:
        kept = tasks.add.delay(1, 1)
        results = [
            tasks.add.apply_async((1, 1), queue=queue)
            for queue in ("celery", "mail")
            for _ in range(40)
        ]
        results.append(tasks.add.apply_async((1, 1), countdown=3_600))
        foreign = system.anvil.ref("mail", "send").add_sync(
            "not a task", custom_id=str(uuid.uuid4())
        )
        ids = [*(result.id for result in results), foreign.info_sync().custom_id]
        with mock.patch.object(Client, "call", autospec=True, side_effect=Client.call) as call:
            system.app.control.revoke(ids)
        assert {result.state for result in results} == {"REVOKED"}
        assert (kept.state, foreign.info_sync().state) == ("PENDING", "waiting")
        assert [queue.counts["cancelled"] for queue in system.anvil.queues_sync()] == [41, 40]
        assert call.call_count < 10


def test_revoke_keeps_the_state_of_a_started_task_that_has_no_job(tmp_path):
    with System("anvilmq", tmp_path) as system:
        system.app.backend.store_result("elsewhere", None, "STARTED")
        system.app.control.revoke(["elsewhere", "unsent"])
        assert [system.app.AsyncResult(name).state for name in ("elsewhere", "unsent")] == [
            "STARTED",
            "REVOKED",
        ]
