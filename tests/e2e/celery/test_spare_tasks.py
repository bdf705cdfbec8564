"""A worker with short tasks fetches a spare task for each process, but does not start it early."""

import pytest

from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, get, kill
from tests.e2e.celery.tasks import note, notes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("spares")


@pytest.fixture
def system(tmp_path):
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "3s"}) as system:
        system.module = "tests.e2e.celery.spares"
        yield system


def block_worker(system, journal, **settings):
    """Occupy both processes of a worker, and return it with the three tasks that are queued."""
    # These run too long for the prefetching that depends on the broker's round trip.
    for _ in range(2):
        tasks.record.delay(f"{journal}.first", None, 0.3)
    for number in range(2):
        tasks.hold.delay(f"{journal}.{number}")
    queued = [tasks.record.delay(journal, number) for number in range(3)]
    worker = system.start_worker("-c", "2", **settings)
    wait_until(lambda: notes(f"{journal}.0") and notes(f"{journal}.1"))
    return worker, queued


def marks(system):
    """Return the `started` flag of each job that a worker holds."""
    jobs = system.anvil.queue("celery").jobs_sync(states=["active"])
    details = (system.anvil.ref(job.queue, job.name).handle(job.id).info_sync() for job in jobs)
    return sorted(job.payload["started"] for job in details)


@pytest.mark.parametrize("stop", ["kill", "terminate"])
def test_spare_tasks_of_a_stopped_worker_run_once_on_another(system, journal, stop):
    worker, queued = block_worker(system, journal)
    wait_until(lambda: marks(system), [False, False, True, True])
    kill(worker) if stop == "kill" else worker.terminate()
    system.start_worker("-P", "solo", "-n", "next@test")
    assert [get(result) for result in queued] == [0, 1, 2]
    assert sorted(entry["value"] for entry in notes(journal)) == [0, 1, 2]


def test_revoked_spare_task_does_not_run(system, journal):
    _, queued = block_worker(system, journal)
    wait_until(lambda: marks(system), [False, False, True, True])
    queued[0].revoke()
    wait_until(lambda: queued[0].state, "REVOKED")
    note(f"{journal}.0", "finish")
    assert [get(result) for result in queued[1:]] == [1, 2]
    assert [entry["value"] for entry in notes(journal)] == [1, 2]


def test_prefetch_multiplier_of_one_leaves_waiting_tasks_in_the_broker(system, journal):
    block_worker(system, journal, worker_prefetch_multiplier=1)
    assert marks(system) == [True, True]
