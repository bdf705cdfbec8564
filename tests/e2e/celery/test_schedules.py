"""`beat_schedule` becomes schedulers that fire when Celery's own schedules would."""

import json
import random
import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from unittest import mock
from zoneinfo import ZoneInfo

import pytest
from celery import Celery
from celery.beat import BeatLazyFunc, PersistentScheduler, ScheduleEntry, Scheduler
from celery.schedules import crontab

from anvilmq import Fail, Job, Release
from anvilmq.contrib.celery import _checks, _restoring, _schedules, _timing
from anvilmq_proto.v1.scheduler_service_pb2 import ListSchedulersRequest, ListSchedulersResponse
from tests.e2e.celery import tasks
from tests.e2e.celery.systems import APP, WAIT_S, System, released_path
from tests.e2e.celery.tasks import notes
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("redis")

START = datetime(2031, 1, 10, 12, 34, tzinfo=UTC)


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with System("anvilmq", tmp_path_factory.mktemp("schedules")) as system:
        yield system


def celery_times(fields, app, count):
    """Ask Celery for each next run. It cannot be asked about a time without replacing its clock."""
    moment = START
    for _ in range(count):
        local = moment.astimezone(app.timezone)
        last, delta, _ = crontab(
            **fields, app=app, nowfun=lambda local=local: local
        ).remaining_delta(local)
        yield (moment := (last + delta).astimezone(UTC))


@pytest.mark.parametrize("seed", range(40))
def test_generated_crontabs_fire_at_the_same_times(system, seed, monkeypatch):
    rng, app = random.Random(seed), Celery("shop", broker="anvilmq://", set_as_current=False)
    app.conf.timezone = rng.choice(["UTC", "Europe/Paris", "America/New_York", "Asia/Kolkata"])
    fields = {
        "minute": rng.choice(["0", "*/20", "5,35", "58-59"]),
        "hour": rng.choice(["22", "0", "9-11", "4,16"]),
        "day_of_month": rng.choice(["*", "1-7", "8-14,22-28", "13", "10-20", "*/2"]),
        "day_of_week": rng.choice(["*", "sat", "mon-fri", "sun,wed"]),
        "month_of_year": rng.choice(["*", "*", "*/3", "3,10-11"]),
    }
    app.conf.beat_schedule = {
        "entry": {"task": "remote", "schedule": (schedule := crontab(**fields, app=app))}
    }
    calls, fired, after = [], [], START
    monkeypatch.setattr(app, "send_task", lambda *_, **__: calls.append(None))
    while len(fired) < 8:
        for after in system.anvil.preview_sync(  # noqa: B020
            **_timing.timing(schedule), after=after, count=50
        ).ticks:
            calls.clear()
            _schedules.call(app, Job.stub(tick_at_ms=int(after.timestamp() * 1_000)), "entry")
            fired += [after] * len(calls)

    assert fired[:8] == list(celery_times(fields, app, 8)), fields


def test_the_first_saturday_needs_no_check_in_the_worker():
    schedule = crontab(
        minute=0, hour=22, day_of_month="1-7", day_of_week="sat", app=Celery(set_as_current=False)
    )
    assert _timing.timing(schedule) == {"cron": "0 22 * * 6#1", "time_zone": "UTC"}


def test_beat_stores_the_schedulers_and_workers_run_them_without_deleting_any(system, journal):
    entry = {"task": "record", "schedule": 0.5, "args": [journal], "kwargs": {"value": 7}}
    schedule = {
        "every moment": entry | {"options": {"queue": "mail", "expires": 600}},
        "old": entry | {"schedule": 9e6},
    }
    beat = system.run(
        "celery", "--quiet", "-A", APP, "beat", "-s", f"{journal}.beat", beat_schedule=schedule
    )
    assert (beat.returncode, beat.stdout.splitlines()[-1]) == (
        0,
        "AnvilMQ runs the 3 schedules, so `celery beat` can exit.",
    )

    del schedule["old"]
    system.start_worker("-P", "threads", beat_schedule=schedule)
    assert wait_until(lambda: notes(journal))[0]["value"] == 7
    cleanup, own, old = system.anvil.schedules_sync()
    assert (cleanup.name, cleanup.cron) == ("celery.shop:celery.backend_cleanup", "0 4 * * *")
    assert old.name == "celery.shop:old"
    assert (own.queue, own.every) == ("mail", timedelta(seconds=0.5))
    (job, *_) = wait_until(lambda: system.anvil.queue("mail").jobs_sync(states=["completed"]))
    assert (job.name, job.scheduler, job.result) == ("record", own.name, "7")
    assert system.app.AsyncResult(job.payload["id"]).result == 7


def app_with(main, **entries):
    app = Celery(main, broker="anvilmq://", set_as_current=False)
    app.conf.result_expires = None
    app.conf.beat_schedule = {
        name: {"task": "remote", "schedule": 9e6} | entry for name, entry in entries.items()
    }
    app.send_task = mock.Mock()
    return app


def payloads(system, main):
    request = ListSchedulersRequest(name_prefix=f"celery.{main}:")
    schedulers = system.anvil.client.call(ListSchedulersResponse, request).result().schedulers
    return {item.name.partition(":")[2]: json.loads(item.spec.job.data) for item in schedulers}


def test_workers_of_two_deployments_keep_each_others_entries(system):
    for names in ("ab", "ac", "ab", ""):
        _schedules.declare(
            system.anvil, app_with("rolling", **{name: {} for name in names}), ["celery"]
        )
    keeps_beat = app_with("rolling", a={})
    keeps_beat.conf.broker_transport_options = {"schedulers": False}
    _schedules.declare(system.anvil, keeps_beat, ["celery"])
    assert list(payloads(system, "rolling")) == ["a", "b", "c"]


def test_only_a_standalone_beat_with_a_schedule_deletes_and_the_others_stop_its_old_calls(
    system, caplog
):
    def hand_over(names, may_delete=True):
        _schedules.hand_over(
            system.anvil, app_with("pruned", **{name: {} for name in names}), may_delete=may_delete
        )
        return {name: "call" in payload for name, payload in payloads(system, "pruned").items()}

    assert hand_over("ab") == {"a": True, "b": True}
    assert hand_over("a", may_delete=False) == {"a": True, "b": False}
    assert hand_over("") == {"a": False, "b": False}
    assert hand_over("c") == {"c": True}
    assert "scheduler_deleted: celery.pruned:a" in caplog.text


def service(main, name, *entries):
    """Return an app that has its own queue and task."""
    app = app_with(main, **{entry: {"task": f"{name}.sweep"} for entry in entries})
    app.conf.task_default_queue = name
    return app


def test_beat_keeps_the_schedulers_of_another_app_with_its_name(system, caplog):
    for name in ("billing", "search"):
        _schedules.hand_over(system.anvil, service("config", name, name), may_delete=True)
    stored = payloads(system, "config")
    assert {name: "call" in payload for name, payload in stored.items()} == {
        "billing": True,
        "search": True,
    }
    assert "run: anvilmq schedule rm celery.config:billing" in caplog.text


def test_an_entry_whose_name_another_app_has_taken_stays_in_beat(system, caplog):
    _schedules.declare(system.anvil, service("taken", "billing", "sweep"))
    search = service("taken", "search", "sweep")
    assert _schedules.declare(system.anvil, search) == []
    assert _schedules.hand_over(system.anvil, search, may_delete=True) == ([], ["sweep"])
    assert not _schedules.runs_in_workers(system.anvil, search, "sweep")
    (scheduler,) = system.anvil.schedules_sync(prefix="celery.taken:")
    assert scheduler.queue == "billing"
    assert "scheduler_name_taken" in caplog.text


def test_beat_still_retires_an_entry_after_its_app_moves_to_another_queue(system):
    _schedules.hand_over(system.anvil, service("moved", "billing", "a", "b"), may_delete=True)
    moved = service("moved", "billing", "a")
    moved.conf.task_default_queue = "invoices"
    _schedules.hand_over(system.anvil, moved, may_delete=True)
    (scheduler,) = system.anvil.schedules_sync(prefix="celery.moved:")
    assert (scheduler.name, scheduler.queue) == ("celery.moved:a", "invoices")


def test_a_stored_call_keeps_its_arguments_route_and_weekdays(system):
    arguments = {"args": (Decimal("1.10"),), "kwargs": {"at": START}, "options": {"countdown": 5}}
    beat = app_with(
        "stored",
        entry={"schedule": crontab(0, 0, day_of_month="13", day_of_week="fri"), **arguments},
    )
    beat.conf.task_routes = {"remote": {"queue": "mail", "priority": 4}}
    _schedules.hand_over(system.anvil, beat, may_delete=True)
    worker, stored = app_with("stored"), payloads(system, "stored")["entry"]["call"]
    for month in (5, 6):  # Only the second is a Friday.
        tick_at_ms = int(datetime(2031, month, 13, tzinfo=UTC).timestamp() * 1_000)
        _schedules.call(worker, Job.stub(tick_at_ms=tick_at_ms), "entry", stored)
    options = {"producer": None, "countdown": 5, "queue": "mail", "priority": 4}
    (call,) = worker.send_task.call_args_list
    assert call.args == ("remote", [Decimal("1.10")], {"at": START})
    assert call.kwargs.items() >= options.items()


def test_beat_leaves_an_entry_that_it_cannot_store_to_workers_that_have_it(system):
    app = app_with("lazy", entry={"args": [BeatLazyFunc(dict)]})
    assert (_schedules.hand_over(system.anvil, app, may_delete=True), payloads(system, "lazy")) == (
        ([], ["entry"]),
        {},
    )
    _schedules.declare(system.anvil, app, ["celery"])
    assert _schedules.hand_over(system.anvil, app, may_delete=True) == (["entry"], [])


def test_a_job_waits_for_a_worker_that_has_its_entry_and_then_fails_in_the_log(system, journal):
    with pytest.raises(Release, match="does not have the entry 'new'"):
        _schedules.call(app_with("old"), Job.stub(starts=29), "new")
    with pytest.raises(Fail, match="anvilmq schedule rm"):
        _schedules.call(app_with("old"), Job.stub(starts=30), "new")
    system.start_worker(
        "-P", "solo", "-Q", "disabled", broker_transport_options={"schedulers": False}
    )
    system.anvil.ref("disabled", "record").add_sync({"beat_schedule": "new"})
    wait_until(lambda: "task_not_called: record" in system.log, timeout=60)


def test_a_worker_of_the_previous_release_runs_the_stored_jobs(tmp_path, journal):
    with System("anvilmq", tmp_path) as system:
        schedule = {"often": {"task": "record", "schedule": 0.3, "args": [journal, 7]}}
        _schedules.hand_over(
            system.anvil,
            tasks.create_app(system.settings | {"beat_schedule": schedule}),
            may_delete=True,
        )
        assert "call" in payloads(system, "shop")["often"]
        # It keeps this payload when the worker stores its own.
        job = system.anvil.trigger_sync("celery.shop:often")
        system.environment["PYTHONPATH"] = released_path(tmp_path)
        system.start_worker("-P", "solo", beat_schedule=schedule)
        assert job.result_sync(timeout="2m") == "7"


def test_a_crontab_fires_in_the_time_zone_that_celery_takes_from_its_nowfun(system, caplog):
    schedule = crontab(minute=0, hour=8, nowfun=lambda: datetime.now(ZoneInfo("Asia/Tokyo")))
    app = app_with("zoned", entry={"schedule": schedule})
    _schedules.declare(system.anvil, app)
    (scheduler,) = system.anvil.schedules_sync(prefix="celery.zoned:")
    last, delta, _ = Scheduler(app).schedule["entry"].schedule.remaining_delta(schedule.now())
    assert (scheduler.next_tick_at.hour, caplog.text) == ((last + delta).astimezone(UTC).hour, "")


@pytest.mark.parametrize(
    ("option", "entry"),
    [
        ("relative", {"schedule": 9e6, "relative": True}),
        ("last_run_at", {"last_run_at": START}),
        ("nowfun", {"schedule": crontab(0, 8, nowfun=lambda: START)}),
    ],
)
def test_an_option_that_is_not_translated_is_reported(system, caplog, option, entry):
    assert _schedules.declare(system.anvil, app_with("reported", entry=entry)) == [
        "celery.reported:entry"
    ]
    assert f"schedule_option_ignored: {option} of 'entry'" in caplog.text


def test_a_run_passes_through_the_method_that_sentry_wraps_and_keeps_its_error():
    app = Celery(broker="anvilmq://", set_as_current=False)
    app.conf.beat_schedule = {"entry": {"task": "add", "schedule": 60, "args": [1]}}
    wrapped = mock.patch.object(
        Scheduler, "apply_entry", autospec=True, side_effect=Scheduler.apply_entry
    )
    with wrapped as apply_entry, pytest.raises(Fail, match="missing 1 required"):
        _schedules.call(app, Job.stub(), "entry")
    apply_entry.assert_called_once()


def test_beat_stays_if_an_entry_has_its_own_rules():
    class Holidays(crontab):
        pass

    app = Celery(broker="anvilmq://", set_as_current=False)
    app.conf.beat_schedule = {"holidays": {"task": "add", "schedule": Holidays()}}
    assert _schedules.reason_to_keep_beat(app) == "no scheduler can express the entry 'holidays'"


@pytest.mark.parametrize(
    ("settings", "queue", "count"),
    [
        ({}, "celery", 1),
        ({}, "mail", 0),
        ({"beat_scheduler": "redbeat.RedBeatScheduler"}, "celery", 0),
        ({"broker_write_url": "memory://"}, "celery", 0),
    ],
)
def test_workers_store_one_scheduler_unless_the_entry_runs_elsewhere(
    system, settings, queue, count
):
    app = Celery("shared", broker="anvilmq://", set_as_current=False)
    app.conf.update(
        settings, result_expires=None, beat_schedule={"entry": {"task": "add", "schedule": 9e6}}
    )
    for _ in range(2):
        _schedules.declare(system.anvil, app, [queue])
    assert len(system.anvil.prune_schedules_sync(prefix="celery.shared:", keep=[])) == count


class TenantPersistentScheduler(PersistentScheduler):
    def apply_entry(self, entry, producer=None):
        for tenant in ("north", "south"):
            self.app.send_task(entry.task, [*entry.args, tenant])


class InheritedPersistentScheduler(TenantPersistentScheduler):
    pass


class OwnEntryPersistentScheduler(PersistentScheduler):
    Entry = type("Entry", (ScheduleEntry,), {})


class ProbedPersistentScheduler(PersistentScheduler):
    def tick(self, *args, **options):
        return super().tick(*args, **options)


@pytest.mark.parametrize(
    ("scheduler", "keeps_beat"),
    [
        ("celery.beat:PersistentScheduler", False),
        ("celery.beat.PersistentScheduler", False),
        (f"{__name__}:ProbedPersistentScheduler", False),
        ("removed:OldPersistentScheduler", False),
        (f"{__name__}:TenantPersistentScheduler", True),
        (f"{__name__}:InheritedPersistentScheduler", True),
        (f"{__name__}:OwnEntryPersistentScheduler", True),
        # Version 0.5 left these to beat.
        ("celery.beat:Scheduler", True),
        (PersistentScheduler, True),
    ],
)
def test_a_scheduler_class_keeps_beat_if_it_changes_what_is_sent(scheduler, keeps_beat):
    app = app_with("classes", entry={})
    app.conf.beat_scheduler = scheduler
    warning = "beat_schedule needs `celery beat` to keep running, because the app has its own beat scheduler."
    assert list(_checks.warnings(app, True)) == [warning] * keeps_beat


def test_an_entry_for_another_scheduler_class_keeps_beat(system):
    app = app_with("foreign", entry={"tenant_schemas": ["north"]})
    assert _schedules.declare(system.anvil, app) == []
    assert "tenant_schemas" in _schedules.reason_to_keep_beat(app)


@pytest.mark.thorough
def test_beat_runs_a_class_for_tenants_and_exits_with_one_that_changes_nothing(tmp_path, journal):
    schedule = {"bill": {"task": "record", "schedule": 0.5, "args": [journal]}}
    with System("anvilmq", tmp_path, beat_schedule=schedule) as system:
        system.environment["PYTHONPATH"] = "."
        beat = ("celery", "-A", APP, "beat", "-s", f"{journal}.beat")
        assert (
            system.start(*beat, beat_scheduler=f"{__name__}:ProbedPersistentScheduler").wait(WAIT_S)
            == 0
        )
        assert "bill" in payloads(system, "shop")
        system.settings["beat_scheduler"] = f"{__name__}:TenantPersistentScheduler"
        system.start(*beat)
        system.start_worker("-P", "solo")
        wait_until(lambda: {run["value"] for run in notes(journal)} >= {"north", "south"})
        assert payloads(system, "shop") == {}


def test_a_worker_restores_only_the_entries_of_a_worker_that_has_gone(system):
    def store(name, worker):
        _schedules.declare(
            system.anvil, app_with("restored", **{name: {"schedule": 8e6}}), worker=worker
        )

    def check(times):
        stopped = mock.Mock(wait=mock.Mock(side_effect=[False] * times + [True]))
        _restoring.watch(system.anvil, app, ["celery"], "new", stopped)
        schedulers = system.anvil.schedules_sync(prefix="celery.restored:")
        return {item.name.partition(":")[2]: item.every.total_seconds() for item in schedulers}

    app = app_with("restored", beat={}, connected={}, deleted={}, embedded={}, gone={}, released={})
    _schedules.hand_over(
        system.anvil, app_with("restored", embedded={"schedule": 8e6}), may_delete=False
    )
    stored_by_beat = app_with("restored", beat={"schedule": 8e6})
    with mock.patch.object(_schedules, "_retire"):
        _schedules.hand_over(system.anvil, stored_by_beat, may_delete=True)
    system.start_worker("-P", "solo", "-n", "connected@test", beat_schedule={})
    wait_until(lambda: "connected@test" in system.worker_names())
    for name, worker in {
        "connected": "connected@test",
        "gone": "old",
        "released": "",
        "foreign": "old",
    }.items():
        store(name, worker)

    unchanged = dict.fromkeys(["beat", "connected", "embedded", "foreign", "gone", "released"], 8e6)
    assert check(1) == unchanged
    assert check(2) == unchanged | {"embedded": 9e6, "gone": 9e6, "released": 9e6}


@pytest.mark.thorough
def test_a_released_deployment_without_beat_upgrades_with_no_missed_or_repeated_tick(
    tmp_path, journal
):
    def ticks(seconds):
        jobs = system.anvil.queue("celery").jobs_sync(states=["completed"], limit=10_000)
        return sorted(
            job._job.tick_at_ms // 1_000
            for job in jobs
            if job.scheduler == f"celery.shop:every-{seconds}"
        )

    def unfinished():
        states = ["waiting", "active", "failed"]
        return len(system.anvil.queue("celery").jobs_sync(states=states, limit=10_000))

    def wait_for_ticks():
        count = len(notes(journal))
        wait_until(lambda: len(notes(journal)) >= count + 2)

    released = {"PYTHONPATH": released_path(tmp_path)}
    schedule = {
        f"every-{n}": {"task": "record", "schedule": n, "args": [journal, n]} for n in (1, 5)
    }
    with System("anvilmq", tmp_path, released, beat_schedule=schedule) as system:
        with mock.patch.dict(system.environment, released):
            old = system.start_worker("-c", "1", "-n", "old@test")
        wait_until(lambda: ticks(5))
        # The payload names the worker that stored it.
        marker = payloads(system, "shop")["every-1"]["in_workers"]
        assert isinstance(marker, str)
        stopped_at = time.time()
        system.broker.stop()
        del system.broker.settings["PYTHONPATH"]
        system.broker.start()
        started_at = time.time()
        wait_for_ticks()
        system.start_worker("-c", "1", "-n", "new@test")
        wait_until(lambda: "new@test" in system.worker_names())
        wait_for_ticks()
        old.terminate()
        assert old.wait(WAIT_S) == 0
        replaced_at = time.time()
        wait_until(lambda: ticks(5)[-1] > replaced_at)
        system.anvil.prune_schedules_sync(prefix="celery.shop:", keep=[])
        # A slow machine builds up a backlog, so the time limit applies to each job.
        while count := unfinished():
            wait_until(lambda count=count: unfinished() < count)
        for seconds in (1, 5):
            fired = ticks(seconds)
            missed = set(range(fired[0], fired[-1], seconds)) - set(fired)
            # Like beat, the broker makes one call for all of the ticks that pass while it restarts.
            assert [
                tick for tick in missed if not stopped_at - 1 < tick < started_at - seconds + 1
            ] == []
            assert (
                len(fired)
                == len(set(fired))
                == [run["value"] for run in notes(journal)].count(seconds)
            )
