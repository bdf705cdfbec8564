"""A running task's messages wait for a broker that is away for longer than their timeouts."""

import time

import pytest
from celery import chord, group, signature
from celery.exceptions import SoftTimeLimitExceeded, WorkerLostError
from kombu.exceptions import OperationalError

from tests.e2e.celery import tasks
from tests.e2e.celery.systems import System, get
from tests.e2e.celery.tasks import note, notes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("waiting")

OUTAGE_S = 33
"""Longer than the default timeout of an add."""
GRACE = {"ANVILMQ_RESTART_GRACE": "5m"}


def then(journal):
    return tasks.follow.si(journal)


CONTINUATIONS = {
    "retry": (lambda journal: signature("hold_and_retry_once", [journal]), 1),
    "chain": (lambda journal: tasks.hold.si(journal) | then(journal), 1),
    "link": (lambda journal: tasks.hold.si(journal).set(link=[then(journal)]), 1),
    "group": (lambda journal: tasks.hold.si(journal) | group(then(journal), then(journal)), 2),
    "chord": (
        lambda journal: (
            tasks.hold.si(journal) | chord([then(journal), then(journal)], then(journal))
        ),
        3,
    ),
    "header": (lambda journal: chord([tasks.hold.si(journal)], then(journal)), 1),
    "replace": (lambda journal: signature("hold_and_replace", [journal]), 2),
}
"""Each canvas, and the number of tasks that follow its first one."""


def start(directory, canvases):
    for name, (build, _) in canvases.items():
        build(str(directory / name)).apply_async()
    wait_until(lambda: all(notes(directory / name) for name in canvases))


def release(directory, canvases):
    for name in canvases:
        note(directory / name, "open")


def wait_for_each_task_once(directory, canvases):
    expected = {
        name: ["started", "open", *["followed"] * count] for name, (_, count) in canvases.items()
    }
    wait_until(lambda: {name: notes(directory / name) for name in canvases}, expected)


@pytest.mark.parametrize(
    "pool",
    [
        "prefork",
        *(pytest.param(pool, marks=pytest.mark.thorough) for pool in ("threads", "gevent")),
    ],
)
def test_every_message_of_a_task_outlasts_a_planned_restart(tmp_path, pool):
    canvases = CONTINUATIONS | {
        "delay": (lambda journal: signature("hold_and_delay", [journal]), 1)
    }
    with System("anvilmq", tmp_path, GRACE) as system:
        system.start_worker("-c", "9", "-P", pool)
        start(tmp_path, canvases)
        system.broker.stop()
        release(tmp_path, canvases)
        time.sleep(OUTAGE_S)
        system.broker.start()
        wait_for_each_task_once(tmp_path, canvases)
        assert "TLS" not in system.log


@pytest.mark.thorough
def test_messages_of_a_spawned_pool_outlast_a_planned_restart(tmp_path):
    canvases = {name: CONTINUATIONS[name] for name in ("retry", "chain")}
    canvases["delay"] = (lambda journal: signature("hold_and_delay", [journal]), 1)
    program = "import billiard; billiard.set_start_method('spawn'); import celery.__main__ as cli"
    with System("anvilmq", tmp_path, GRACE) as system:
        system.environment |= {"FORKED_BY_MULTIPROCESSING": "1", "TMPDIR": str(tmp_path)}
        arguments = ("-A", system.module, "worker", "--without-mingle", "-c", "3")
        worker = system.start("python", "-c", f"{program}; cli.main()", *arguments)
        start(tmp_path, canvases)
        system.broker.stop()
        release(tmp_path, canvases)
        time.sleep(OUTAGE_S)
        system.broker.start()
        wait_for_each_task_once(tmp_path, canvases)
        worker.terminate()
        assert worker.wait(120) == 0
        assert list(tmp_path.glob("anvilmq-celery-*")) == []


@pytest.mark.thorough
@pytest.mark.parametrize("is_planned", [True, False])
def test_error_callback_of_the_main_process_outlasts_an_outage(tmp_path, journal, is_planned):
    with System("anvilmq", tmp_path, GRACE) as system:
        system.start_worker("-c", "1", broker_transport_options={"timeout": "3s"})
        result = tasks.hold_and_crash.apply_async([journal], link_error=then(journal))
        wait_until(lambda: notes(journal))
        if is_planned:
            system.broker.stop()
        else:
            system.broker.kill_all()
        note(journal, "open")
        assert isinstance(get(result), WorkerLostError)
        time.sleep(OUTAGE_S + 3)
        system.broker.start()
        wait_until(lambda: notes(journal), ["started", "open", "followed"])


@pytest.mark.thorough
def test_planned_restart_postpones_the_soft_time_limit_of_a_waiting_task(tmp_path, journal):
    canvases = {name: CONTINUATIONS[name] for name in ("retry", "chain", "group")}
    busy_journal = str(tmp_path / "busy")
    with System("anvilmq", tmp_path, GRACE) as system:
        system.start_worker("-c", "5", task_soft_time_limit=30)
        hanging = tasks.delay_and_hang.delay(journal)
        busy = tasks.hold.delay(busy_journal)
        start(tmp_path, canvases)
        wait_until(lambda: notes(journal) and notes(busy_journal))
        system.broker.stop()
        release(tmp_path, canvases)
        note(journal, "open")
        wait_until(lambda: system.log.count("Soft time limit (30s) exceeded"), 5)
        assert isinstance(get(busy), SoftTimeLimitExceeded)
        system.broker.start()
        assert isinstance(get(hanging), SoftTimeLimitExceeded)
        wait_for_each_task_once(tmp_path, canvases)
        wait_until(lambda: notes(journal), ["started", "open", "followed"])


@pytest.mark.thorough
def test_other_messages_of_a_task_outlast_a_crash(tmp_path):
    canvases = {"delay": (lambda journal: signature("hold_and_delay", [journal]), 1)}
    with System("anvilmq", tmp_path) as system:
        system.start_worker("-c", "1")
        start(tmp_path, canvases)
        with system.outage():
            release(tmp_path, canvases)
            time.sleep(OUTAGE_S)
        wait_for_each_task_once(tmp_path, canvases)


@pytest.mark.thorough
def test_task_with_a_fallback_returns_within_the_time_limit_of_its_worker(tmp_path, journal):
    with System("anvilmq", tmp_path) as system:
        system.start_worker("-c", "1", task_time_limit=45)
        result = tasks.hold_and_try_to_delay.delay(journal)
        wait_until(lambda: notes(journal))
        with system.outage():
            note(journal, "open")
            assert get(result) == "not sent"


@pytest.mark.thorough
def test_task_with_a_time_limit_and_autoretry_publishes_after_a_crash(tmp_path, journal):
    """The changelog recommends `autoretry_for` to tasks that relied on the wait."""
    with System("anvilmq", tmp_path) as system:
        system.start_worker("-c", "1")
        result = tasks.hold_and_delay_with_retries.delay(journal)
        wait_until(lambda: notes(journal))
        with system.outage():
            note(journal, "open")
            time.sleep(OUTAGE_S)
        assert get(result) is None
        wait_until(lambda: notes(journal), ["started", "open", "started", "followed"])


@pytest.mark.thorough
def test_only_retries_and_successors_outlast_the_timeout_option(tmp_path, journal):
    with System("anvilmq", tmp_path) as system:
        system.start_worker("-c", "9", broker_transport_options={"timeout": "10s"})
        start(tmp_path, CONTINUATIONS)
        impatient = tasks.hold_and_delay.delay(journal)
        wait_until(lambda: notes(journal))
        with system.outage():
            release(tmp_path, CONTINUATIONS)
            note(journal, "open")
            time.sleep(OUTAGE_S)
            assert isinstance(get(impatient), OperationalError)
        wait_for_each_task_once(tmp_path, CONTINUATIONS)


@pytest.mark.thorough
def test_retry_of_a_worker_that_is_drained_with_the_broker_runs_on_another(tmp_path):
    canvases = {"retry": CONTINUATIONS["retry"]}
    with System("anvilmq", tmp_path, GRACE) as system:
        worker = system.start_worker("-c", "1")
        start(tmp_path, canvases)
        worker.terminate()
        system.broker.stop()
        release(tmp_path, canvases)
        time.sleep(10)
        system.broker.start()
        system.start_worker("-c", "1")
        wait_for_each_task_once(tmp_path, canvases)
        assert worker.wait(120) == 0


@pytest.mark.thorough
def test_end_of_the_shutdown_ends_the_wait(tmp_path):
    canvases = {"retry": CONTINUATIONS["retry"]}
    with System("anvilmq", tmp_path) as system:
        worker = system.launch_worker("--concurrency=1", "--grace=5s")
        start(tmp_path, canvases)
        with system.outage():
            release(tmp_path, canvases)
            worker.terminate()
            assert worker.wait(120) == 0
