"""No accepted task is lost, repeated without `acks_late` or left pending when the worker and the
broker are killed.
"""

import os
import random
import time
from collections import Counter

import celery
import pytest
from celery import chord
from celery.exceptions import ChordError, WorkerLostError

from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, get, kill
from tests.e2e.celery.tasks import notes
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("django"), pytest.mark.timeout(1_800)]

KILLS = int(os.environ.get("ANVILMQ_TEST_KILLS", "2"))


def test_kills_lose_no_task(tmp_path, journal):
    rng, results = random.Random(42), {}
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "3s"}) as system:
        # A worker of the previous release shares the queue, and the two are killed in turn.
        starters = [
            lambda: system.start_worker("-c", "2"),
            lambda: system.launch_released_worker("-c", "2", "-P", "threads"),
        ]
        workers = [start() for start in starters]
        for number in range(KILLS):
            started = len(notes(journal))
            for _ in range(12):
                task, value = rng.choice([tasks.record, tasks.late]), len(results)
                results[value] = (task.name, task.delay(journal, value, rng.uniform(0, 0.2)))
            wait_until(lambda started=started: len(notes(journal)) > started)
            time.sleep(rng.uniform(0, 0.3))
            if number % 2:
                system.broker.kill_all()
                system.broker.start()
            else:
                kill(workers[turn := number // 2 % 2])
                workers[turn] = starters[turn]()

        outcomes = {value: get(result) for value, (_, result) in results.items()}
        runs = Counter(entry["value"] for entry in notes(journal))
        for value, (name, _) in results.items():
            if name == "late":
                assert outcomes[value] == value
            elif isinstance(outcomes[value], WorkerLostError):
                assert runs[value] <= 1
            else:
                assert (outcomes[value], runs[value]) == (value, 1)
        lost = sum(isinstance(outcome, WorkerLostError) for outcome in outcomes.values())
        # Only a task that was running can fail. One that was merely prefetched runs later.
        assert lost <= 2 * KILLS
        print(f"{len(results)} tasks, {KILLS} kills, {lost} failed with WorkerLostError")


def test_released_and_current_workers_honour_each_others_marks(tmp_path, journal):
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "3s"}) as system:
        worker = system.start_worker("-P", "solo")
        for number, start in enumerate([system.launch_released_worker, system.start_worker]):
            result = tasks.hold.delay(path := f"{journal}.{number}")
            wait_until(lambda path=path: notes(path))
            kill(worker)
            worker = start("-P", "solo", "-n", name := f"next-{number}@test")
            assert (type(get(result)), notes(path)) == (WorkerLostError, ["started"])
            assert system.app.control.ping([name], timeout=30) == [{name: {"ok": "pong"}}]


@pytest.mark.parametrize("stop", ["kill", "terminate"])
def test_a_stopped_worker_repeats_only_tasks_with_late_acknowledgement(tmp_path, journal, stop):
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "3s"}) as system:
        worker = system.launch_worker("-c", "2", "-P", "threads", "--grace", "200ms")
        errors, late_journal = f"{journal}.errors", f"{journal}.late"
        body = chord([tasks.hold.s(journal).on_error(tasks.errback.s(errors))])(tasks.total.s())
        (early,) = body.parent.results
        late = tasks.hold_late.delay(late_journal)
        wait_until(lambda: notes(journal) and notes(late_journal))
        getattr(worker, stop)()
        worker.wait()
        system.start_worker("-c", "2", "-P", "threads")

        assert isinstance(get(early), WorkerLostError)
        assert isinstance(get(body), ChordError)
        assert (notes(journal), wait_until(lambda: notes(errors))) == (
            ["started"],
            ["WorkerLostError"],
        )
        assert (get(late), notes(late_journal)) == ("finished", ["started", "started"])


@pytest.mark.parametrize("how", ["process", "worker"])
def test_lost_task_leaves_a_failed_job_only_if_celery_does_not_retry_it(tmp_path, journal, how):
    with System("anvilmq", tmp_path, broker_transport_options={"lease": "3s"}) as system:
        worker = system.start_worker("-c", "1")
        result = tasks.lost_once.delay(journal, how)
        if how == "worker":
            wait_until(lambda: notes(journal))
            kill(worker)
            system.start_worker("-c", "1")
        outcome = get(result)
        queue = system.anvil.queue("celery")
        wait_until(lambda: not queue.jobs_sync(states=["active"]))
        failed = queue.jobs_sync(states=["failed"])
    if celery.VERSION >= (5, 7):
        assert (outcome, len(notes(journal)), len(failed)) == ("survived", 2, 0)
    else:
        assert (type(outcome), len(notes(journal)), len(failed)) == (WorkerLostError, 1, 1)
